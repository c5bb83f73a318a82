"""The scheduler's views of objects, beyond the shared ones in `wherry.api.objects`. Pure.

`matchLabelKeys` and `mismatchLabelKeys` are missing on purpose: the API server adds what they
mean to the selectors when it creates a pod.
"""

import msgspec

from wherry.api import objects
from wherry.api.objects import LabelSelector, ObjectMeta, View, pod


class PodAffinityTerm(View, frozen=True, kw_only=True):
    """A selector of pods, and the node label that defines their topology domain."""

    topology_key: str = ""
    label_selector: LabelSelector | None = None
    namespaces: list[str] = []
    namespace_selector: LabelSelector | None = None


class WeightedPodAffinityTerm(View, frozen=True, kw_only=True):
    """A preferred pod affinity term, with a weight of 1 to 100."""

    weight: int = 1
    pod_affinity_term: PodAffinityTerm = PodAffinityTerm()


class PodAffinity(View, frozen=True, kw_only=True):
    """`.spec.affinity.podAffinity` and `.podAntiAffinity`."""

    required: list[PodAffinityTerm] = msgspec.field(
        name="requiredDuringSchedulingIgnoredDuringExecution", default_factory=list
    )
    preferred: list[WeightedPodAffinityTerm] = msgspec.field(
        name="preferredDuringSchedulingIgnoredDuringExecution", default_factory=list
    )


class Affinity(objects.Affinity, frozen=True, kw_only=True):
    """A pod's `.spec.affinity`, with inter-pod affinity and anti-affinity."""

    pod_affinity: PodAffinity | None = None
    pod_anti_affinity: PodAffinity | None = None


class TopologySpreadConstraint(View, frozen=True, kw_only=True):
    """Entry of `.spec.topologySpreadConstraints`."""

    topology_key: str = ""
    max_skew: int = 1
    when_unsatisfiable: str = "DoNotSchedule"
    label_selector: LabelSelector | None = None
    min_domains: int | None = None
    node_affinity_policy: str | None = None
    node_taints_policy: str | None = None


class SchedulingGate(View, frozen=True, kw_only=True):
    """Entry of `.spec.schedulingGates`."""

    name: str = ""


class ImageSource(View, frozen=True, kw_only=True):
    """The `.image` source of a pod's volume: an OCI image that is mounted as a volume."""

    reference: str = ""


class Volume(pod.Volume, frozen=True, kw_only=True):
    """Entry of `.spec.volumes`."""

    image: ImageSource | None = None


class PodSpec(objects.PodSpec, frozen=True, kw_only=True):
    """`.spec` of a Pod."""

    affinity: Affinity | None = None
    topology_spread_constraints: list[TopologySpreadConstraint] = []
    scheduling_gates: list[SchedulingGate] = []
    preemption_policy: str | None = None
    volumes: tuple[Volume, ...] = ()


class ContainerStatus(objects.ContainerStatus, frozen=True, kw_only=True):
    """Entry of `.status.containerStatuses`."""

    resources: objects.ResourceRequirements | None = None
    allocated_resources: dict[str, str | int | float] | None = None


class PodStatus(objects.PodStatus, frozen=True, kw_only=True):
    """`.status` of a Pod."""

    nominated_node_name: str = ""
    container_statuses: list[ContainerStatus] = []  # type: ignore[assignment]  # only read
    init_container_statuses: list[ContainerStatus] = []  # type: ignore[assignment]  # only read


class Pod(objects.Pod, frozen=True, kw_only=True):
    """A Pod with the fields that the scheduler reads."""

    spec: PodSpec = PodSpec()
    status: PodStatus = PodStatus()


class ContainerImage(View, frozen=True, kw_only=True):
    """Entry of a Node's `.status.images`."""

    names: list[str] = []
    size_bytes: int = 0


class NodeStatus(objects.NodeStatus, frozen=True, kw_only=True):
    """`.status` of a Node."""

    images: list[ContainerImage] = []


class Node(objects.Node, frozen=True, kw_only=True):
    """A Node with the fields that the scheduler reads, including `.status.images`."""

    status: NodeStatus = NodeStatus()


class MetadataOnlyObject(View, frozen=True, kw_only=True):
    """An object of which the scheduler reads only the metadata, such as a Namespace."""

    metadata: ObjectMeta = ObjectMeta()


class BudgetSpec(View, frozen=True, kw_only=True):
    """`.spec` of a PodDisruptionBudget."""

    selector: LabelSelector | None = None


class BudgetStatus(View, frozen=True, kw_only=True):
    """`.status` of a PodDisruptionBudget."""

    disruptions_allowed: int = 0
    disrupted_pods: dict[str, str] = {}


class PodDisruptionBudget(View, frozen=True, kw_only=True):
    """A PodDisruptionBudget with the fields that preemption reads."""

    metadata: ObjectMeta = ObjectMeta()
    spec: BudgetSpec = BudgetSpec()
    status: BudgetStatus = BudgetStatus()
