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
from wherry.controllers.autoscaler.adapters import Reading
from wherry.controllers.autoscaler.replica_calculator import Proposal, Sample, samples
from wherry.controllers.autoscaler.views import (
    Metric,
    MetricTarget,
    OtherMetric,
    PodMetrics,
    ResourceMetric,
)
from wherry.controllers.views import to_dict
from wherry.kinds.schema.scalar import quantity

Propose = Callable[[ResourceMetric, dict[str, Sample]], Proposal | str]
"""`replica_calculator.propose`, bound to the pods of one workload."""
ProposeTotal = Callable[[MetricTarget, int], Proposal | str]
"""`replica_calculator.propose_total`, bound to the pods of one workload."""
Answer = tuple[Proposal, str, Json]
"""A proposal, with the metric's name for messages and its entry in `.status.currentMetrics`."""


@dataclass(frozen=True, slots=True)
class Failure:
    """Why a metric gives no proposal: a reason with its message, and a longer summary."""

    reason: str
    message: str
    summary: str


@dataclass(frozen=True, slots=True)
class Asked:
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
    failures: Sequence[Failure]

    @property
    def summary(self) -> str:
        """Return a message with the number of failed metrics and the first one's error."""
        count = f"{len(self.failures)} invalid out of {len(self.statuses)}"
        return f"invalid metrics ({count}), first error is: {self.failures[0].summary}"


def ask(
    metrics: Sequence[Metric],
    usage: Sequence[PodMetrics] | str,
    readings: Mapping[int, Reading],
    propose: Propose,
    propose_total: ProposeTotal,
    *,
    current: int,
    namespace: str,
) -> Asked:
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
    most, name = 0, ""
    statuses: list[Json] = []
    failures = []
    for index, metric in enumerate(metrics):
        answer = _answer(metric, usage, readings.get(index, ()), propose, propose_total, namespace)
        if isinstance(answer, Failure):
            failures.append(answer)
            statuses.append({"type": ""})
            continue
        proposal, called, status = answer
        statuses.append(status)
        if not most or proposal.replicas > most:
            most, name = proposal.replicas, called
    useless = len(failures) == len(metrics) or (failures and most < current)
    return Asked(None if useless else most, name, statuses, failures)


def _answer(
    metric: Metric,
    usage: Sequence[PodMetrics] | str,
    reading: Reading,
    propose: Propose,
    propose_total: ProposeTotal,
    namespace: str,
) -> Answer | Failure:
    match metric.type:
        case "Resource":
            of = metric.resource
            fail = partial(_failure, "FailedGetResourceMetric", f"{of.name} resource metric value")
            return _resource(metric.type, of, usage, propose, fail)
        case "ContainerResource":
            of = metric.container_resource
            value = f"{of.container} container metric value"
            fail = partial(_failure, "FailedGetContainerResourceMetric", value)
            return _resource(metric.type, of, usage, propose, fail)
        case "Pods":
            return _pods(metric.pods, reading, propose)
        case "Object":
            return _object(metric.object, reading, propose_total, namespace)
        case _:
            return _external(metric.external, reading, propose_total, namespace)


def _failure(reason: str, value: str, why: str, about: str = "") -> Failure:
    return Failure(reason, why, f"failed to get {value}: {about}{why}")


def _resource(
    type_: str,
    metric: ResourceMetric,
    usage: Sequence[PodMetrics] | str,
    propose: Propose,
    fail: Callable[[str], Failure],
) -> Answer | Failure:
    name, relative = metric.name, metric.target.average_value is None
    if not isinstance(usage, str) and not usage:
        usage = "no metrics returned from resource metrics API"
    if isinstance(usage, str):
        proposal: Proposal | str = f"unable to get metrics for resource {name}: {usage}"
    else:
        proposal = propose(metric, samples(metric, usage))
    if isinstance(proposal, str):
        return fail(f"failed to get {name} {'utilization' if relative else 'usage'}: {proposal}")
    current: Json = {"averageValue": _amount(name, proposal.average)}
    if proposal.percent is not None:
        current["averageUtilization"] = proposal.percent
    status: Json = {"name": name, "current": current}
    if metric.container:
        status["container"] = metric.container
    field = f"{type_[0].lower()}{type_[1:]}"
    of = "container resource" if metric.container and relative else "resource"
    called = f"{name} {of}" + (" utilization (percentage of request)" if relative else "")
    return proposal, called, {"type": type_, field: status}


def _amount(resource: str, thousandths: int) -> str:
    """Format `thousandths` of a unit as a quantity; memory gets Ki, Mi, ...

    as in metrics-server.
    """
    if resource == "memory":
        return quantity(f"{Decimal(thousandths) / 1_024_000:f}Ki")
    return quantity(f"{thousandths}m")


def _pods(metric: OtherMetric, reading: Reading, propose: Propose) -> Answer | Failure:
    name = metric.metric.name
    if isinstance(reading, str):
        proposal: Proposal | str = f"unable to get metric {name}: {reading}"
    else:
        used = {pod: Sample(amount, 0.0, 0.0) for pod, amount in reading}
        proposal = propose(ResourceMetric(target=metric.target), used)
    if isinstance(proposal, str):
        return _failure("FailedGetPodsMetric", "pods metric value", proposal)
    return proposal, f"pods metric {name}", _status("Pods", metric, proposal)


def _object(
    metric: OtherMetric, reading: Reading, propose: ProposeTotal, namespace: str
) -> Answer | Failure:
    name, of = metric.metric.name, metric.described_object
    proposal: Proposal | str
    if isinstance(reading, str):
        # The order is upstream's, too: its message names the object before it says what is wrong.
        proposal = f"unable to get metric {name}: {of.kind} on {namespace} {of.name}/{reading}"
    else:
        proposal = propose(metric.target, reading[0][1])
    if isinstance(proposal, str):
        about = f"failed to get {name} object metric: " if metric.target.per_pod else ""
        return _failure("FailedGetObjectMetric", "object metric value", proposal, about)
    return proposal, f"{of.kind} metric {name}", _status("Object", metric, proposal)


def _external(
    metric: OtherMetric, reading: Reading, propose: ProposeTotal, namespace: str
) -> Answer | Failure:
    name, selector = metric.metric.name, _as_go_prints(metric.metric.selector)
    proposal: Proposal | str
    if isinstance(reading, str):
        proposal = f"unable to get external metric {namespace}/{name}/{selector}: {reading}"
    else:
        proposal = propose(metric.target, sum(amount for _, amount in reading))
    if isinstance(proposal, str):
        about = f"{name} external metric" if metric.target.per_pod else f"external metric {name}"
        value = f"{name} external metric value"
        return _failure("FailedGetExternalMetric", value, proposal, f"failed to get {about}: ")
    return proposal, f"external metric {name}({selector})", _status("External", metric, proposal)


def _status(type_: str, metric: OtherMetric, proposal: Proposal) -> Json:
    field = "averageValue" if metric.target.per_pod else "value"
    status = {"metric": to_dict(metric.metric), "current": {field: _amount("", proposal.average)}}
    if type_ == "Object":
        status["describedObject"] = to_dict(metric.described_object)
    return {"type": type_, type_.lower(): status}


def _as_go_prints(selector: Json | None) -> str:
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
