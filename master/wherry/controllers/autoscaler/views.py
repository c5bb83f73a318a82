"""The HorizontalPodAutoscaler controller's views: autoscaler, Scale and PodMetrics. Pure."""

from typing import Any

from wherry.api.objects import ObjectMeta, View


class TargetRef(View, frozen=True):
    """An autoscaler's `.spec.scaleTargetRef`, or the `describedObject` of a metric."""

    api_version: str = ""
    kind: str = ""
    name: str = ""

    @property
    def group(self) -> str:
        """Return the API group, "" for the core group."""
        return self.api_version.rpartition("/")[0]


class MetricTarget(View, frozen=True):
    """A metric's target: a percentage of the request, or a quantity."""

    type: str = ""
    average_utilization: int | None = None
    average_value: str | None = None
    value: str | None = None

    @property
    def is_average_value(self) -> bool:
        """Tell whether the target is `averageValue`, not `value`; with both, `type` decides."""
        return self.value is None or (self.type != "Value" and self.average_value is not None)


class ResourceMetric(View, frozen=True):
    """A Resource or ContainerResource metric; `container` is "" for the usage of whole pods."""

    name: str = ""
    container: str = ""
    target: MetricTarget = MetricTarget()


class MetricIdentifier(View, frozen=True):
    """The name of a custom or external metric, with an optional LabelSelector."""

    name: str = ""
    selector: dict[str, Any] | None = None


class CustomMetricSource(View, frozen=True):
    """A metric of type Pods, Object or External."""

    metric: MetricIdentifier = MetricIdentifier()
    target: MetricTarget = MetricTarget()
    described_object: TargetRef = TargetRef()


class MetricSpec(View, frozen=True):
    """An entry of an autoscaler's `.spec.metrics`; only the field that `type` names is set."""

    type: str = ""
    resource: ResourceMetric = ResourceMetric()
    container_resource: ResourceMetric = ResourceMetric()
    pods: CustomMetricSource = CustomMetricSource()
    object: CustomMetricSource = CustomMetricSource()
    external: CustomMetricSource = CustomMetricSource()


class ScalingPolicy(View, frozen=True):
    """A `behavior` policy: replicas change by at most `value` pods or percent per period."""

    type: str = ""
    value: int = 0
    period_seconds: int = 0


class ScalingRules(View, frozen=True):
    """An autoscaler's `.spec.behavior.scaleUp` or `.spec.behavior.scaleDown`."""

    stabilization_window_seconds: int | None = None
    select_policy: str = "Max"
    policies: list[ScalingPolicy] = []
    tolerance: str | None = None


class Behavior(View, frozen=True):
    """A HorizontalPodAutoscaler's `.spec.behavior`: the rules for scaling up and down."""

    scale_up: ScalingRules = ScalingRules()
    scale_down: ScalingRules = ScalingRules()


class AutoscalerSpec(View, frozen=True):
    """`.spec` of a HorizontalPodAutoscaler."""

    scale_target_ref: TargetRef = TargetRef()
    min_replicas: int = 1
    max_replicas: int = 0
    metrics: list[MetricSpec] = []
    behavior: Behavior | None = None


class HorizontalPodAutoscaler(View, frozen=True):
    """A HorizontalPodAutoscaler, with its status as an undecoded JSON object."""

    metadata: ObjectMeta = ObjectMeta()
    spec: AutoscalerSpec = AutoscalerSpec()
    status: dict[str, Any] = {}


class ScaleSpec(View, frozen=True):
    """`.spec` of a Scale."""

    replicas: int = 0


class ScaleStatus(View, frozen=True):
    """`.status` of a Scale; `selector` is text, as in a list request."""

    replicas: int = 0
    selector: str = ""


class Scale(View, frozen=True):
    """The `scale` subresource of a workload."""

    spec: ScaleSpec = ScaleSpec()
    status: ScaleStatus = ScaleStatus()


class MetricValue(View, frozen=True):
    """One value from the custom or external metrics API; the latter has no `describedObject`."""

    value: str | float = ""
    described_object: TargetRef = TargetRef()


class ContainerUsage(View, frozen=True):
    """Entry of a PodMetrics' `.containers`; `usage` has quantities by resource."""

    name: str = ""
    usage: dict[str, str] = {}


class PodMetrics(View, frozen=True):
    """A pod's usage from metrics.k8s.io, measured over the `window` that ends at `timestamp`."""

    metadata: ObjectMeta = ObjectMeta()
    timestamp: str = ""
    window: str = "0s"
    containers: list[ContainerUsage] = []
