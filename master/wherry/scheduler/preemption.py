"""DefaultPreemption: which pods must go so that one of higher priority can run. Pure.

On each node where preemption could help, the removal of all pods of lower priority is simulated. If
the new pod then fits, they are put back one by one, the most important first, as long as the new
pod still fits. The pods that cannot be put back are the victims:

    node of 4 cpu    a: priority 5, 2 cpu    b: priority 1, 1 cpu    c: priority 1, 1 cpu
    new pod          priority 9, 2 cpu       a comes back; b and c are victims

The node whose victims matter least wins (`_candidate_sort_key`).
Source: kubernetes `pkg/scheduler/framework/preemption`.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from wherry.scheduler.cache.cache import SchedulerCache
from wherry.scheduler.cache.node_info import NodeInfo, PodInfo
from wherry.scheduler.core import filter_for_preemption
from wherry.scheduler.framework import DEFAULT_CANDIDATE_LIMITS, NodeFilter, Profile, Rejection
from wherry.scheduler.views import PodDisruptionBudget

_LOWEST_PRIORITY: Final = -(2**31)
_NO_VICTIMS: Final = ("No preemption victims found for incoming pod",)


@dataclass(frozen=True, slots=True)
class Preemption:
    """A plan to evict `victims`, the most important first, from `node`.

    `violations` counts the victims whose eviction violates a PodDisruptionBudget.
    """

    node: str
    victims: tuple[PodInfo, ...]
    violations: int = 0


@dataclass(frozen=True, slots=True)
class PreemptionFailure:
    """The result that preemption helps on no node; `reasons` says why, by node name."""

    reasons: Mapping[str, Sequence[str]]

    @property
    def message(self) -> str:
        """Return the preemption part of the FailedScheduling message: nodes by reason."""
        counts = Counter(reason for reasons in self.reasons.values() for reason in reasons)
        histogram = ", ".join(sorted(f"{count} {reason}" for reason, count in counts.items()))
        return f"0/{len(self.reasons)} nodes are available: {histogram}."


def preempt(
    pod: PodInfo,
    cache: SchedulerCache,
    profile: Profile,
    rejections: Mapping[str, Rejection],
    budgets: Iterable[PodDisruptionBudget],
) -> Preemption | PreemptionFailure:
    """Choose a node and victims for a pod that fits nowhere.

    Args:
        pod: The pod.
        cache: The cluster; it changes during the search, and is as before afterwards.
        profile: The plugins.
        rejections: Why each node rejected the pod.
        budgets: PodDisruptionBudgets, which are respected where there is a choice.
    """
    percentage, absolute = profile.preemption or DEFAULT_CANDIDATE_LIMITS
    enough = max(absolute, len(rejections) * percentage // 100)
    found: list[Preemption] = []
    reasons: dict[str, Sequence[str]] = {}
    all_budgets = tuple(budgets)  # each node reads them again
    rejects = filter_for_preemption(pod, cache, profile)
    for name, rejection in rejections.items():
        info = cache.node(name)
        if info is None or not rejection.resolvable:
            reasons[name] = ("Preemption is not helpful for scheduling",)
            continue
        candidate = _select_victims_on_node(pod, info, cache, rejects, all_budgets)
        if isinstance(candidate, Preemption):
            found.append(candidate)
            if len(found) >= enough and any(not c.violations for c in found):
                break
        else:
            reasons[name] = candidate
    if not found:
        return PreemptionFailure(reasons)
    # Of equal candidates `min` returns the first, so the one whose victims started last wins a tie.
    youngest_first = sorted(found, key=_earliest_victim_start, reverse=True)
    return min(youngest_first, key=_candidate_sort_key)


def are_victims_terminating(pod: PodInfo, info: NodeInfo | None, victims: Iterable[str]) -> bool:
    """Tell whether pods preempted for `pod` are still terminating on its nominated node.

    Args:
        pod: The pod.
        info: The pod's nominated node.
        victims: The uids of the victims that this scheduler chose for the pod. A scheduler that
            was the leader before may have chosen others. Those are recognised by their condition
            `DisruptionTarget`.
    """
    pods_on_node = info.pods if info is not None else {}
    if any(uid in pods_on_node for uid in victims):
        return True
    return any(
        other.priority < pod.priority and _is_terminating_by_preemption(other)
        for other in pods_on_node.values()
    )


def _is_terminating_by_preemption(info: PodInfo) -> bool:
    if not info.pod.metadata.deleting:
        return False
    return any(
        condition.type == "DisruptionTarget" and condition.reason == "PreemptionByScheduler"
        for condition in info.pod.status.conditions
    )


def _select_victims_on_node(
    pod: PodInfo,
    info: NodeInfo,
    cache: SchedulerCache,
    rejects: NodeFilter,
    budgets: Sequence[PodDisruptionBudget],
) -> Preemption | Sequence[str]:
    """Return the fewest victims on one node, or why none would help."""
    lower = sorted(
        (p for p in info.pods.values() if p.priority < pod.priority), key=_importance_key
    )
    if not lower:
        return _NO_VICTIMS
    for other in lower:
        cache.remove_pod(other.uid)
    victims: list[PodInfo] = []
    try:
        rejection = rejects(info)
        if rejection is not None:
            return rejection.reasons
        protected, free = _split_by_pdb_violation(lower, budgets)
        for other in (*protected, *free):
            cache.set_pod(other, info.name)
            if rejects(info) is not None:
                cache.remove_pod(other.uid)
                victims.append(other)
    finally:
        for other in lower:
            cache.set_pod(other, info.name)
    if not victims:
        # The pod fits here without any eviction, although the scheduler rejected this node. The
        # scheduler requires a fit both with and without the nominated pods, and this search checks
        # only with them. So a filter, such as a spread constraint, failed in the check without
        # them. The pod will fit as soon as the nominated pods are bound.
        return _NO_VICTIMS
    broken = {p.uid for p in protected} & {v.uid for v in victims}
    return Preemption(info.name, tuple(sorted(victims, key=_importance_key)), len(broken))


def _split_by_pdb_violation(
    pods: Sequence[PodInfo], budgets: Sequence[PodDisruptionBudget]
) -> tuple[list[PodInfo], list[PodInfo]]:
    """Split `pods` into those whose eviction violates a PodDisruptionBudget, and the rest.

    Each pod uses up the allowed disruptions in the order given.
    """
    protected: list[PodInfo] = []
    free: list[PodInfo] = []
    selectors = [
        budget.spec.selector.compiled() if budget.spec.selector is not None else None
        for budget in budgets
    ]
    allowed = [budget.status.disruptions_allowed for budget in budgets]
    for pod in pods:
        meta = pod.pod.metadata
        broken = False
        for index, (budget, selector) in enumerate(zip(budgets, selectors, strict=True)):
            if (
                selector
                and budget.metadata.namespace == meta.namespace
                and meta.name not in budget.status.disrupted_pods
                and selector.matches(meta.labels)
            ):
                allowed[index] -= 1
                broken = broken or allowed[index] < 0
        (protected if broken else free).append(pod)
    return protected, free


def _importance_key(pod: PodInfo) -> tuple[int, str]:
    """Return a sort key that puts higher priority first, then the earlier `startTime`."""
    return -pod.priority, _start_time(pod)


def _start_time(pod: PodInfo) -> str:
    return pod.pod.status.start_time or "~"  # after every date


def _candidate_sort_key(candidate: Preemption) -> tuple[int, int, int, int]:
    """Return a preemption's sort key; the lowest wins.

    The key is (budget violations, highest victim priority, sum of priorities, victim count).
    """
    priorities = [victim.priority for victim in candidate.victims]
    # Shifted to be non-negative, or more victims of negative priority would give a lower sum.
    total = sum(priority - _LOWEST_PRIORITY for priority in priorities)
    return candidate.violations, max(priorities), total, len(priorities)


def _earliest_victim_start(candidate: Preemption) -> str:
    """Return the earliest `startTime` among the victims of the highest priority."""
    highest = candidate.victims[0].priority
    return min(_start_time(v) for v in candidate.victims if v.priority == highest)
