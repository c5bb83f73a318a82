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
from wherry.kinds.usage import add, pod_total

_NO_PODS = "no pods returned by selector while calculating replica count"
Amounts = Mapping[str, int]
"""Amounts of a resource by pod name, in thousandths of its unit."""


@dataclass(frozen=True, slots=True)
class Sample:
    """A pod's usage in thousandths of a unit, averaged over the `window_s` seconds before `at`."""

    amount: int
    at: float
    window_s: float


@dataclass(frozen=True, slots=True)
class Tolerance:
    """The fractions by which usage may be below or above its target without causing a rescale."""

    down: float
    up: float

    def covers(self, ratio: float) -> bool:
        """Tell whether `ratio`, usage divided by target, is within the tolerance around 1."""
        return 1.0 - self.down <= ratio <= 1.0 + self.up


@dataclass(frozen=True, slots=True)
class StartUp:
    """How long after a pod's start the autoscaler ignores its CPU usage as start-up load.

    For `cpu_initialization_s` after its start, a pod counts only while it is ready, and only with a
    sample that began after it became ready. Later, an unready pod is ignored only if its readiness
    last changed within `readiness_delay_s` of its start, which means that it never was ready.
    """

    cpu_initialization_s: float = 300.0
    readiness_delay_s: float = 30.0


@dataclass(frozen=True, slots=True)
class Proposal:
    """The replica count that one metric asks for, with the usage that the count follows from.

    `average` is the usage per pod in thousandths of a unit, or the total if the target is a
    `value`. `percent` is the share of the request, set only if the target is a utilization.
    """

    replicas: int
    average: int
    percent: int | None = None


def samples(metric: ResourceMetric, metrics: Iterable[PodMetrics]) -> dict[str, Sample]:
    """Return the usage of the metric's resource by pod name, omitting pods that lack data.

    If the metric names a container, only that container counts.
    """
    found = {}
    for pod in metrics:
        containers = [c for c in pod.containers if metric.container in ("", c.name)]
        if containers and all(metric.name in c.usage for c in containers):
            amount = sum(thousandths(c.usage[metric.name]) for c in containers)
            at, window_s = parse_time(pod.timestamp), parse_duration(pod.window)
            found[pod.metadata.name] = Sample(amount, at, window_s)
    return found


def thousandths(quantity: str | float) -> int:
    """Convert a Kubernetes quantity to milli-units, rounded up: "0.5" gives 500."""
    return math.ceil(parse_quantity(str(quantity)) * 1000)


def propose(
    metric: ResourceMetric,
    used: Mapping[str, Sample],
    pods: Sequence[Pod],
    *,
    current: int,
    tolerance: Tolerance,
    start_up: StartUp,
    now: float,
) -> Proposal | str:
    """Return the replicas that a metric asks for, or why they cannot be computed.

    Args:
        metric: The metric, with its target.
        used: Usage of pods; see `samples`.
        pods: All pods of the workload.
        current: Replicas that the workload should have now.
        tolerance: The deviation from the target that causes no change.
        start_up: How long the CPU usage of a starting pod is ignored.
        now: The current time, in epoch seconds.
    """
    if not pods:
        return _NO_PODS
    known, starting, missing = _sorted_out(metric, used, pods, start_up, now)
    if not known and used.keys() - {pod.metadata.name for pod in pods}:
        return "no metrics returned matched known pods"
    if not known:
        return "did not receive metrics for targeted pods (pods might be unready)"
    target = _target_of(metric, pods)
    if isinstance(target, str):
        return target
    if target.requests is not None and not any(target.requests[name] for name in known):
        return "no metrics returned matched known pods"
    usage = target.compare(known)
    guessed = dict(known)
    if usage.ratio < 1.0:
        guessed |= {name: target.full(name) for name in missing}
    elif usage.ratio > 1.0:
        guessed |= dict.fromkeys(missing | starting, 0)
    if len(guessed) == len(known):
        wanted = current if tolerance.covers(usage.ratio) else math.ceil(usage.ratio * len(known))
    else:
        again = target.compare(guessed).ratio
        wanted = math.ceil(again * len(guessed))
        # Neither the guesses nor the number of pods may turn the direction.
        turned = (again - 1) * (usage.ratio - 1) < 0 or (wanted - current) * (again - 1) < 0
        wanted = current if turned or tolerance.covers(again) else wanted
    return Proposal(wanted, usage.average, usage.percent)


def propose_total(
    target: MetricTarget,
    total: int,
    *,
    pods: Sequence[Pod],
    current: int,
    existing: int,
    tolerance: Tolerance,
) -> Proposal | str:
    """Return the replicas for a metric of the whole workload, such as the length of a queue.

    90 messages with `averageValue: 30` ask for 3 replicas; with `value: 30`, for three times the pods
    that are ready. `current` and `existing` are the replicas of the scale's spec and status.
    """
    if target.per_pod:
        each = thousandths(target.average_value or "")
        near = existing and tolerance.covers(total / (each * existing))
        wanted = existing if near else math.ceil(total / each)
        return Proposal(wanted, math.ceil(total / max(existing, 1)))
    ratio = total / thousandths(target.value or "")
    if tolerance.covers(ratio):
        return Proposal(current, total)
    if not pods:
        return f"unable to calculate ready pods: {_NO_PODS}"
    ready = sum(pod.ready and pod.status.phase == "Running" for pod in pods)
    return Proposal(math.ceil(ratio * ready), total)


def _sorted_out(
    metric: ResourceMetric,
    used: Mapping[str, Sample],
    pods: Sequence[Pod],
    start_up: StartUp,
    now: float,
) -> tuple[dict[str, int], set[str], set[str]]:
    """Classify `pods`: return usable usage by name, starting pods' names, and unmeasured ones."""
    known: dict[str, int] = {}
    starting, missing = set(), set()
    for pod in pods:
        name = pod.metadata.name
        if pod.metadata.deleting or pod.status.phase == "Failed":
            continue
        if pod.status.phase == "Pending":
            starting.add(name)
        elif name not in used:
            missing.add(name)
        elif metric.name == "cpu" and _starts(pod, used[name], start_up, now):
            starting.add(name)
        else:
            known[name] = used[name].amount
    return known, starting, missing


def _starts(pod: Pod, sample: Sample, start_up: StartUp, now: float) -> bool:
    """Tell whether a pod's CPU usage still reflects its start-up."""
    ready = find(pod.status.conditions, "Ready")
    if ready is None or pod.status.start_time is None:
        return True
    started = parse_time(pod.status.start_time)
    changed = parse_time(ready.last_transition_time) if ready.last_transition_time else 0.0
    if now < started + start_up.cpu_initialization_s:
        return ready.status == "False" or sample.at < changed + sample.window_s
    return ready.status == "False" and changed < started + start_up.readiness_delay_s


class _Usage(NamedTuple):
    """The ratio of usage to target, with the values that a `Proposal` reports."""

    ratio: float
    average: int
    percent: int | None


@dataclass(frozen=True, slots=True)
class _Target:
    """A metric's target: a percentage of the pods' `requests`, or else an amount per pod."""

    target: int
    requests: Amounts | None = None

    def compare(self, used: Amounts) -> _Usage:
        """Compare the pods' usage with the target; at least one pod must have a request."""
        total = sum(used.values())
        average = total // len(used)
        if self.requests is None:
            return _Usage(average / self.target, average, None)
        percent = total * 100 // sum(self.requests[name] for name in used)
        return _Usage(percent / self.target, average, percent)

    def full(self, pod: str) -> int:
        """Return the usage assumed for an unmeasured `pod` when scaling down.

        That is the target amount, or for a percentage target at least 100 % of the pod's request.
        """
        if self.requests is None:
            return self.target
        return self.requests[pod] * max(100, self.target) // 100


def _target_of(metric: ResourceMetric, pods: Sequence[Pod]) -> _Target | str:
    target = metric.target
    if target.average_value is not None:
        return _Target(thousandths(target.average_value))
    requests: dict[str, int] = {}
    for pod in pods:
        request = _request(pod, metric)
        if isinstance(request, str):
            return request
        requests[pod.metadata.name] = request
    return _Target(target.average_utilization or 0, requests)


def _request(pod: Pod, metric: ResourceMetric) -> int | str:
    """Return the pod's or container's request for the metric's resource, in milli-units.

    Return an error message if the request is missing.
    """
    resource, name = metric.name, pod.metadata.name
    of_pod = pod.spec.resources.requests if pod.spec.resources is not None else {}
    if of_pod and not metric.container:
        requests = add(pod_total(to_dict(pod.spec), "requests"), to_dict(pod.spec.overhead))
        if resource not in requests:
            return f"missing pod-level request for {resource} in Pod {name}"
        return thousandths(requests[resource])
    sidecars = [c for c in pod.spec.init_containers if c.restart_policy == "Always"]
    running = [c for c in (*pod.spec.containers, *sidecars) if metric.container in ("", c.name)]
    for container in running:
        if resource not in container.resources.requests:
            return f"missing request for {resource} in container {container.name} of Pod {name}"
    if metric.container and not running:
        return f"container {metric.container} not found in Pod {name}"
    return sum(thousandths(c.resources.requests[resource]) for c in running)
