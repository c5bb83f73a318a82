"""Combines an autoscaler's metrics: the largest proposal, or why there is none. Pure.

Metrics that cannot be read do not stop the others, except from scaling down: the workload may be
needed for what is not known. Texts, and the order in which they are nested, are upstream's.

Metrics of type Pods, Object and External come from APIs that adapters serve
(`custom.metrics.k8s.io`, `external.metrics.k8s.io`).
Source: kubernetes `pkg/controller/podautoscaler/horizontal.go`, `metrics/client.go`.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from functools import partial

from wherry.api import Json
from wherry.controllers.autoscaler.metrics_adapters import Reading
from wherry.controllers.autoscaler.replica_calculator import (
    ReplicaProposal,
    UsageSample,
    usage_samples_by_pod,
)
from wherry.controllers.autoscaler.views import (
    CustomMetricSource,
    MetricSpec,
    MetricTarget,
    PodMetrics,
    ResourceMetric,
)
from wherry.controllers.views import to_dict
from wherry.kinds.schema.scalar import canonical_quantity

Propose = Callable[[ResourceMetric, dict[str, UsageSample]], ReplicaProposal | str]
"""`replica_calculator.propose_replicas`, bound to the pods of one workload."""
ProposeTotal = Callable[[MetricTarget, int], ReplicaProposal | str]
"""`replica_calculator.propose_replicas_for_total`, bound to the pods of one workload."""
Answer = tuple[ReplicaProposal, str, Json]
"""A proposal, with the metric's name for messages and its entry in `.status.currentMetrics`."""


@dataclass(frozen=True, slots=True)
class MetricFailure:
    """Why a metric gives no proposal: a reason with its message, and a longer summary."""

    reason: str
    message: str
    summary: str


@dataclass(frozen=True, slots=True)
class CombinedProposal:
    """The combined proposal of all metrics.

    Attributes:
        replicas: The largest proposal; None if failed metrics forbid scaling.
        metric: The name of the metric with the largest proposal.
        statuses: For `.status.currentMetrics`, one for each metric.
        failures: One for each metric that gave no proposal.
    """

    replicas: int | None
    metric: str
    statuses: Sequence[Json]
    failures: Sequence[MetricFailure]

    @property
    def failure_summary(self) -> str:
        """Return a message with the number of failed metrics and the first one's error."""
        count = f"{len(self.failures)} invalid out of {len(self.statuses)}"
        return f"invalid metrics ({count}), first error is: {self.failures[0].summary}"


def combine_proposals(
    metrics: Sequence[MetricSpec],
    usage: Sequence[PodMetrics] | str,
    readings: Mapping[int, Reading],
    propose: Propose,
    propose_total: ProposeTotal,
    *,
    current: int,
    namespace: str,
) -> CombinedProposal:
    """Compute each metric's proposal, and combine the proposals.

    Args:
        metrics: The autoscaler's `.spec.metrics`.
        usage: The usage of the workload's pods, or the error message of reading it.
        readings: What adapters have answered, by the index of the metric.
        propose: Calculates from a value for each pod.
        propose_total: Calculates from one value.
        current: The workload's present `.spec.replicas`.
        namespace: The autoscaler's namespace.
    """
    most = 0
    name = ""
    statuses: list[Json] = []
    failures = []
    for index, metric in enumerate(metrics):
        answer = _evaluate_metric(
            metric, usage, readings.get(index, ()), propose, propose_total, namespace
        )
        if isinstance(answer, MetricFailure):
            failures.append(answer)
            statuses.append({"type": ""})
            continue
        proposal, called, status = answer
        statuses.append(status)
        if not most or proposal.replicas > most:
            most = proposal.replicas
            name = called
    useless = len(failures) == len(metrics) or (failures and most < current)
    return CombinedProposal(None if useless else most, name, statuses, failures)


def _evaluate_metric(
    metric: MetricSpec,
    usage: Sequence[PodMetrics] | str,
    reading: Reading,
    propose: Propose,
    propose_total: ProposeTotal,
    namespace: str,
) -> Answer | MetricFailure:
    match metric.type:
        case "Resource":
            of = metric.resource
            fail = partial(
                _metric_failure, "FailedGetResourceMetric", f"{of.name} resource metric value"
            )
            return _evaluate_resource_metric(metric.type, of, usage, propose, fail)
        case "ContainerResource":
            of = metric.container_resource
            value = f"{of.container} container metric value"
            fail = partial(_metric_failure, "FailedGetContainerResourceMetric", value)
            return _evaluate_resource_metric(metric.type, of, usage, propose, fail)
        case "Pods":
            return _evaluate_pods_metric(metric.pods, reading, propose)
        case "Object":
            return _evaluate_object_metric(metric.object, reading, propose_total, namespace)
        case _:
            return _evaluate_external_metric(metric.external, reading, propose_total, namespace)


def _metric_failure(reason: str, value: str, why: str, about: str = "") -> MetricFailure:
    return MetricFailure(reason, why, f"failed to get {value}: {about}{why}")


def _evaluate_resource_metric(
    type_: str,
    metric: ResourceMetric,
    usage: Sequence[PodMetrics] | str,
    propose: Propose,
    fail: Callable[[str], MetricFailure],
) -> Answer | MetricFailure:
    name = metric.name
    relative = metric.target.average_value is None
    if not isinstance(usage, str) and not usage:
        usage = "no metrics returned from resource metrics API"
    if isinstance(usage, str):
        proposal: ReplicaProposal | str = f"unable to get metrics for resource {name}: {usage}"
    else:
        proposal = propose(metric, usage_samples_by_pod(metric, usage))
    if isinstance(proposal, str):
        return fail(f"failed to get {name} {'utilization' if relative else 'usage'}: {proposal}")
    current: Json = {"averageValue": _format_quantity(name, proposal.average)}
    if proposal.percent is not None:
        current["averageUtilization"] = proposal.percent
    status: Json = {"name": name, "current": current}
    if metric.container:
        status["container"] = metric.container
    field = f"{type_[0].lower()}{type_[1:]}"
    of = "container resource" if metric.container and relative else "resource"
    called = f"{name} {of}" + (" utilization (percentage of request)" if relative else "")
    return proposal, called, {"type": type_, field: status}


def _format_quantity(resource: str, thousandths: int) -> str:
    """Format `thousandths` of a unit as a quantity; memory gets Ki, Mi, ...

    as in metrics-server.
    """
    if resource == "memory":
        return canonical_quantity(f"{Decimal(thousandths) / 1_024_000:f}Ki")
    return canonical_quantity(f"{thousandths}m")


def _evaluate_pods_metric(
    metric: CustomMetricSource, reading: Reading, propose: Propose
) -> Answer | MetricFailure:
    name = metric.metric.name
    if isinstance(reading, str):
        proposal: ReplicaProposal | str = f"unable to get metric {name}: {reading}"
    else:
        used = {pod: UsageSample(amount, 0.0, 0.0) for pod, amount in reading}
        proposal = propose(ResourceMetric(target=metric.target), used)
    if isinstance(proposal, str):
        return _metric_failure("FailedGetPodsMetric", "pods metric value", proposal)
    return proposal, f"pods metric {name}", _metric_status("Pods", metric, proposal)


def _evaluate_object_metric(
    metric: CustomMetricSource, reading: Reading, propose: ProposeTotal, namespace: str
) -> Answer | MetricFailure:
    name = metric.metric.name
    of = metric.described_object
    proposal: ReplicaProposal | str
    if isinstance(reading, str):
        # The order is upstream's, too: its message names the object before it says what is wrong.
        proposal = f"unable to get metric {name}: {of.kind} on {namespace} {of.name}/{reading}"
    else:
        proposal = propose(metric.target, reading[0][1])
    if isinstance(proposal, str):
        about = f"failed to get {name} object metric: " if metric.target.is_average_value else ""
        return _metric_failure("FailedGetObjectMetric", "object metric value", proposal, about)
    return proposal, f"{of.kind} metric {name}", _metric_status("Object", metric, proposal)


def _evaluate_external_metric(
    metric: CustomMetricSource, reading: Reading, propose: ProposeTotal, namespace: str
) -> Answer | MetricFailure:
    name = metric.metric.name
    selector = _format_go_selector(metric.metric.selector)
    proposal: ReplicaProposal | str
    if isinstance(reading, str):
        proposal = f"unable to get external metric {namespace}/{name}/{selector}: {reading}"
    else:
        proposal = propose(metric.target, sum(amount for _, amount in reading))
    if isinstance(proposal, str):
        about = (
            f"{name} external metric"
            if metric.target.is_average_value
            else f"external metric {name}"
        )
        value = f"{name} external metric value"
        return _metric_failure(
            "FailedGetExternalMetric", value, proposal, f"failed to get {about}: "
        )
    return (
        proposal,
        f"external metric {name}({selector})",
        _metric_status("External", metric, proposal),
    )


def _metric_status(type_: str, metric: CustomMetricSource, proposal: ReplicaProposal) -> Json:
    field = "averageValue" if metric.target.is_average_value else "value"
    status = {
        "metric": to_dict(metric.metric),
        "current": {field: _format_quantity("", proposal.average)},
    }
    if type_ == "Object":
        status["describedObject"] = to_dict(metric.described_object)
    return {"type": type_, type_.lower(): status}


def _format_go_selector(selector: Json | None) -> str:
    if selector is None:
        return "nil"
    labels = "".join(f"{k}: {v}," for k, v in sorted(selector.get("matchLabels", {}).items()))
    expressions = "".join(
        f"LabelSelectorRequirement{{Key:{each['key']},Operator:{each['operator']},"
        f"Values:[{' '.join(each.get('values', ()))}],}},"
        for each in selector.get("matchExpressions", ())
    )
    return (
        f"&LabelSelector{{MatchLabels:map[string]string{{{labels}}},"
        f"MatchExpressions:[]LabelSelectorRequirement{{{expressions}}},}}"
    )
