"""Calculates the replica count that one metric of an autoscaler asks for. Pure.

    wanted = ceil(pods that count * usage / target)

A pod counts if its usage is known and means something: a container that starts uses much CPU and
serves nothing. Others are left out at first. If the result would change the number of replicas,
the calculation is repeated with guesses for them that hold against the change: no usage where more
replicas are asked for, all of the request or target where fewer are. So what is not known never
causes a change, and may prevent one.

Example: target 50 %, three pods use 100 % and two have just started. Alone, the three ask for
6 replicas. With the two at 0 %, all five use 60 % on average: 6 again, which is the answer.
With four that have just started it is 42 %, which asks for fewer: nothing is changed.

Source: kubernetes `pkg/controller/podautoscaler/replica_calculator.go`.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from wherry.api.conditions import find
from wherry.api.duration import parse_duration
from wherry.api.objects import Pod
from wherry.api.quantity import parse_quantity
from wherry.api.times import parse_time
from wherry.controllers.autoscaler.views import MetricTarget, PodMetrics, ResourceMetric
from wherry.controllers.views import to_dict
from wherry.kinds.quota_usage import add_usage, pod_total

_NO_PODS = "no pods returned by selector while calculating replica count"
Amounts = Mapping[str, int]
"""Amounts of a resource by pod name, in thousandths of its unit."""


@dataclass(frozen=True, slots=True)
class UsageSample:
    """A pod's usage in thousandths of a unit, averaged over the `window_s` seconds before `at`."""

    amount: int
    at: float
    window_s: float


@dataclass(frozen=True, slots=True)
class Tolerance:
    """The fractions by which usage may be below or above its target without causing a rescale."""

    down: float
    up: float

    def is_within_tolerance(self, ratio: float) -> bool:
        """Tell whether `ratio`, usage divided by target, is within the tolerance around 1."""
        return 1.0 - self.down <= ratio <= 1.0 + self.up


@dataclass(frozen=True, slots=True)
class CpuStartupPeriod:
    """How long after a pod's start the autoscaler ignores its CPU usage as start-up load.

    For `cpu_initialization_s` after its start, a pod counts only while it is ready, and only with a
    sample that began after it became ready. Later, an unready pod is ignored only if its readiness
    last changed within `readiness_delay_s` of its start, which means that it never was ready.
    """

    cpu_initialization_s: float = 300.0
    readiness_delay_s: float = 30.0


@dataclass(frozen=True, slots=True)
class ReplicaProposal:
    """The replica count that one metric asks for, with the usage that the count follows from.

    `average` is the usage per pod in thousandths of a unit, or the total if the target is a
    `value`. `percent` is the share of the request, set only if the target is a utilization.
    """

    replicas: int
    average: int
    percent: int | None = None


def usage_samples_by_pod(
    metric: ResourceMetric, metrics: Iterable[PodMetrics]
) -> dict[str, UsageSample]:
    """Return the usage of the metric's resource by pod name, omitting pods that lack data.

    If the metric names a container, only that container counts.
    """
    found = {}
    for pod in metrics:
        containers = [c for c in pod.containers if metric.container in ("", c.name)]
        if containers and all(metric.name in c.usage for c in containers):
            amount = sum(to_milli_units(c.usage[metric.name]) for c in containers)
            at = parse_time(pod.timestamp)
            window_s = parse_duration(pod.window)
            found[pod.metadata.name] = UsageSample(amount, at, window_s)
    return found


def to_milli_units(quantity: str | float) -> int:
    """Convert a Kubernetes quantity to milli-units, rounded up: "0.5" gives 500."""
    return math.ceil(parse_quantity(str(quantity)) * 1000)


def propose_replicas(
    metric: ResourceMetric,
    used: Mapping[str, UsageSample],
    pods: Sequence[Pod],
    *,
    current: int,
    tolerance: Tolerance,
    start_up: CpuStartupPeriod,
    now: float,
) -> ReplicaProposal | str:
    """Return the replicas that a metric asks for, or why they cannot be computed.

    Args:
        metric: The metric, with its target.
        used: Usage of pods; see `usage_samples_by_pod`.
        pods: All pods of the workload.
        current: Replicas that the workload should have now.
        tolerance: The deviation from the target that causes no change.
        start_up: How long the CPU usage of a starting pod is ignored.
        now: The current time, in epoch seconds.
    """
    if not pods:
        return _NO_PODS
    known, starting, missing = _classify_pods(metric, used, pods, start_up, now)
    if not known and used.keys() - {pod.metadata.name for pod in pods}:
        return "no metrics returned matched known pods"
    if not known:
        return "did not receive metrics for targeted pods (pods might be unready)"
    target = _usage_target(metric, pods)
    if isinstance(target, str):
        return target
    if target.requests is not None and not any(target.requests[name] for name in known):
        return "no metrics returned matched known pods"
    usage = target.usage_ratio(known)
    guessed = dict(known)
    if usage.ratio < 1.0:
        guessed |= {name: target.assumed_usage(name) for name in missing}
    elif usage.ratio > 1.0:
        guessed |= dict.fromkeys(missing | starting, 0)
    if len(guessed) == len(known):
        wanted = (
            current
            if tolerance.is_within_tolerance(usage.ratio)
            else math.ceil(usage.ratio * len(known))
        )
    else:
        again = target.usage_ratio(guessed).ratio
        wanted = math.ceil(again * len(guessed))
        # Neither the guesses nor the number of pods may turn the direction.
        turned = (again - 1) * (usage.ratio - 1) < 0 or (wanted - current) * (again - 1) < 0
        wanted = current if turned or tolerance.is_within_tolerance(again) else wanted
    return ReplicaProposal(wanted, usage.average, usage.percent)


def propose_replicas_for_total(
    target: MetricTarget,
    total: int,
    *,
    pods: Sequence[Pod],
    current: int,
    existing: int,
    tolerance: Tolerance,
) -> ReplicaProposal | str:
    """Return the replicas for a metric of the whole workload, such as the length of a queue.

    90 messages with `averageValue: 30` ask for 3 replicas; with `value: 30`, for three times the
    pods that are ready. `current` and `existing` are the replicas of the scale's spec and status.
    """
    if target.is_average_value:
        each = to_milli_units(target.average_value or "")
        near = existing and tolerance.is_within_tolerance(total / (each * existing))
        wanted = existing if near else math.ceil(total / each)
        return ReplicaProposal(wanted, math.ceil(total / max(existing, 1)))
    ratio = total / to_milli_units(target.value or "")
    if tolerance.is_within_tolerance(ratio):
        return ReplicaProposal(current, total)
    if not pods:
        return f"unable to calculate ready pods: {_NO_PODS}"
    ready = sum(pod.ready and pod.status.phase == "Running" for pod in pods)
    return ReplicaProposal(math.ceil(ratio * ready), total)


def _classify_pods(
    metric: ResourceMetric,
    used: Mapping[str, UsageSample],
    pods: Sequence[Pod],
    start_up: CpuStartupPeriod,
    now: float,
) -> tuple[dict[str, int], set[str], set[str]]:
    """Classify `pods`: return usable usage by name, starting pods' names, and unmeasured ones."""
    known: dict[str, int] = {}
    starting = set()
    missing = set()
    for pod in pods:
        name = pod.metadata.name
        if pod.metadata.deleting or pod.status.phase == "Failed":
            continue
        if pod.status.phase == "Pending":
            starting.add(name)
        elif name not in used:
            missing.add(name)
        elif metric.name == "cpu" and _is_starting_up(pod, used[name], start_up, now):
            starting.add(name)
        else:
            known[name] = used[name].amount
    return known, starting, missing


def _is_starting_up(pod: Pod, sample: UsageSample, start_up: CpuStartupPeriod, now: float) -> bool:
    """Tell whether a pod's CPU usage still reflects its start-up."""
    ready = find(pod.status.conditions, "Ready")
    if ready is None or pod.status.start_time is None:
        return True
    started = parse_time(pod.status.start_time)
    changed = parse_time(ready.last_transition_time) if ready.last_transition_time else 0.0
    if now < started + start_up.cpu_initialization_s:
        return ready.status == "False" or sample.at < changed + sample.window_s
    return ready.status == "False" and changed < started + start_up.readiness_delay_s


class _UsageRatio(NamedTuple):
    """The ratio of usage to target, with the values that a `ReplicaProposal` reports."""

    ratio: float
    average: int
    percent: int | None


@dataclass(frozen=True, slots=True)
class _UsageTarget:
    """A metric's target: a percentage of the pods' `requests`, or else an amount per pod."""

    target: int
    requests: Amounts | None = None

    def usage_ratio(self, used: Amounts) -> _UsageRatio:
        """Compare the pods' usage with the target; at least one pod must have a request."""
        total = sum(used.values())
        average = total // len(used)
        if self.requests is None:
            return _UsageRatio(average / self.target, average, None)
        percent = total * 100 // sum(self.requests[name] for name in used)
        return _UsageRatio(percent / self.target, average, percent)

    def assumed_usage(self, pod: str) -> int:
        """Return the usage assumed for an unmeasured `pod` when scaling down.

        That is the target amount, or for a percentage target at least 100 % of the pod's request.
        """
        if self.requests is None:
            return self.target
        return self.requests[pod] * max(100, self.target) // 100


def _usage_target(metric: ResourceMetric, pods: Sequence[Pod]) -> _UsageTarget | str:
    target = metric.target
    if target.average_value is not None:
        return _UsageTarget(to_milli_units(target.average_value))
    requests: dict[str, int] = {}
    for pod in pods:
        request = _pod_request_milli(pod, metric)
        if isinstance(request, str):
            return request
        requests[pod.metadata.name] = request
    return _UsageTarget(target.average_utilization or 0, requests)


def _pod_request_milli(pod: Pod, metric: ResourceMetric) -> int | str:
    """Return the pod's or container's request for the metric's resource, in milli-units.

    Return an error message if the request is missing.
    """
    resource = metric.name
    name = pod.metadata.name
    of_pod = pod.spec.resources.requests if pod.spec.resources is not None else {}
    if of_pod and not metric.container:
        requests = add_usage(pod_total(to_dict(pod.spec), "requests"), to_dict(pod.spec.overhead))
        if resource not in requests:
            return f"missing pod-level request for {resource} in Pod {name}"
        return to_milli_units(requests[resource])
    sidecars = [c for c in pod.spec.init_containers if c.restart_policy == "Always"]
    running = [c for c in (*pod.spec.containers, *sidecars) if metric.container in ("", c.name)]
    for container in running:
        if resource not in container.resources.requests:
            return f"missing request for {resource} in container {container.name} of Pod {name}"
    if metric.container and not running:
        return f"container {metric.container} not found in Pod {name}"
    return sum(to_milli_units(c.resources.requests[resource]) for c in running)
