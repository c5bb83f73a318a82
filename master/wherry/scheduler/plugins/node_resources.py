"""NodeResourcesFit and NodeResourcesBalancedAllocation: free resources, and their balance."""

import math
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import pairwise
from typing import Final

from wherry.scheduler.cache.node_info import NodeInfo, PodInfo
from wherry.scheduler.cache.resource import CPU, EPHEMERAL, MEMORY
from wherry.scheduler.framework import (
    MAX_NODE_SCORE,
    NODE_LOCAL,
    ClusterEvent,
    ClusterView,
    NodeFilter,
    Rejection,
)


@dataclass(frozen=True, slots=True)
class NodeResourcesFit:
    """Filter on the pods' requests; score nodes by the share that would be allocated.

    Attributes:
        name: See `FilterPlugin`.
        strategy: Turns (used, capacity) of one resource into a score.
        weights: The resources that are scored.
        ignored: Extended resources, and groups of them (`example.com`), that the filter ignores.
        wakes: See `FilterPlugin`.
    """

    name: str = "NodeResourcesFit"
    local: bool = True
    strategy: "Strategy" = field(default_factory=lambda: least_allocated)
    weights: Mapping[str, int] = field(default_factory=lambda: _EVEN)
    ignored: frozenset[str] = frozenset()
    wakes: ClusterEvent = NODE_LOCAL

    def pre_filter(self, pod: PodInfo, cluster: ClusterView) -> NodeFilter | None:
        """Return a filter that rejects a node without room for the pod's requests.

        The rejection names each resource that is short.
        """
        asked = pod.requests
        cpu = asked.cpu_millicores
        memory = asked.memory_bytes

        def filter_node(info: NodeInfo) -> Rejection | None:
            have = info.allocatable
            if (
                len(info.pods) < have.pods
                and not (cpu and info.cpu_millicores + cpu > have.cpu_millicores)
                and not (memory and info.memory_bytes + memory > have.memory_bytes)
                and not asked.ephemeral_bytes
                and not asked.extended
            ):
                return None
            return self._insufficient_resources(pod, info, cluster.claimable.classes_by_resource)

        return filter_node

    def _insufficient_resources(
        self, pod: PodInfo, info: NodeInfo, by_dra: Container[str]
    ) -> Rejection | None:
        """Name each lacking resource; if a request exceeds allocatable, preemption cannot help.

        Where a node has none of a resource in `by_dra`, DynamicResources looks for devices instead.
        """
        full = len(info.pods) >= info.allocatable.pods
        lacks = ["Too many pods"] if full else []
        resolvable = True
        extended = [
            name
            for name in pod.requests.extended
            if name not in self.ignored and name.partition("/")[0] not in self.ignored
            if name in info.allocatable.extended or name not in by_dra
        ]
        for name in (CPU, MEMORY, EPHEMERAL, *extended):
            asked = pod.requests.amount_for(name)
            capacity = info.allocatable.amount_for(name)
            if asked and asked > capacity - info.requested(name):
                lacks.append(f"Insufficient {name}")
                resolvable = resolvable and asked <= capacity
        return Rejection(self.name, tuple(lacks), resolvable=resolvable) if lacks else None

    def score(
        self,
        pod: PodInfo,
        nodes: Iterable[NodeInfo],
        cluster: ClusterView,  # noqa: ARG002
    ) -> Sequence[int] | None:
        """Score each node by the weighted mean of its resources' scores, with the pod added.

        With RequestedToCapacityRatio, the mean leaves out scores of 0 and is rounded to nearest.
        """
        if self.strategy is least_allocated and self.weights == _EVEN:
            return _fast_least_allocated_scores(pod, nodes)
        return [self._score_node(pod, info) for info in nodes]

    def _score_node(self, pod: PodInfo, info: NodeInfo) -> int:
        total = weights = 0
        shaped = self.strategy not in (least_allocated, most_allocated)
        for name, weight in self.weights.items():
            capacity = info.allocatable.amount_for(name)
            if capacity and (name in (CPU, MEMORY, EPHEMERAL) or pod.requests.amount_for(name)):
                score = self.strategy(_requested_with_pod(name, pod, info), capacity)
                total += weight * score
                weights += weight if score or not shaped else 0
        return (total + (weights // 2 if shaped else 0)) // weights if weights else 0


def _requested_with_pod(name: str, pod: PodInfo, info: NodeInfo) -> int:
    if name == CPU:
        return info.scored_millicores + pod.scored_millicores
    if name == MEMORY:
        return info.scored_bytes + pod.scored_bytes
    return info.requested(name) + pod.requests.amount_for(name)


def _fast_least_allocated_scores(pod: PodInfo, nodes: Iterable[NodeInfo]) -> list[int]:
    """Score by LeastAllocated on CPU and memory; a fast path for the default settings."""
    cpu = pod.scored_millicores
    memory = pod.scored_bytes
    return [
        (
            max(0, millicores - info.scored_millicores - cpu) * MAX_NODE_SCORE // millicores
            + max(0, size - info.scored_bytes - memory) * MAX_NODE_SCORE // size
        )
        // 2
        if (millicores := info.allocatable.cpu_millicores)
        and (size := info.allocatable.memory_bytes)
        else 0
        for info in nodes
    ]


_EVEN: Final[Mapping[str, int]] = {CPU: 1, MEMORY: 1}
Strategy = Callable[[int, int], int]


def least_allocated(used: int, capacity: int) -> int:
    """Score by the resource's free share, which spreads pods."""
    return max(0, capacity - used) * MAX_NODE_SCORE // capacity


def most_allocated(used: int, capacity: int) -> int:
    """Score by the resource's used share, which packs pods."""
    return min(used, capacity) * MAX_NODE_SCORE // capacity


def requested_to_capacity_ratio(shape: Sequence[tuple[int, int]]) -> Strategy:
    """Return a scoring function that interpolates linearly between the points of `shape`.

    Args:
        shape: (utilization 0..100, score 0..10), by rising utilization.
    """

    def score(used: int, capacity: int) -> int:
        percent = min(100, used * 100 // capacity)
        if percent <= shape[0][0]:
            return shape[0][1] * 10
        for (left, low), (right, high) in pairwise(shape):
            if percent <= right:
                return low * 10 + int((high - low) * 10 * (percent - left) / (right - left))
        return shape[-1][1] * 10

    return score


@dataclass(frozen=True, slots=True)
class NodeResourcesBalancedAllocation:
    """Score nodes highest whose resources the pod would bring closer to equal shares.

    A node with half of its cpu and a tenth of its memory in use gains from a pod that needs much
    memory, and loses from one that needs much cpu.
    """

    name: str = "NodeResourcesBalancedAllocation"
    local: bool = True
    resources: Sequence[str] = (CPU, MEMORY)

    def score(
        self,
        pod: PodInfo,
        nodes: Iterable[NodeInfo],
        cluster: ClusterView,  # noqa: ARG002
    ) -> Sequence[int] | None:
        """Score each node by how the pod changes the balance of its resources' utilization.

        No change scores 75, a better balance up to 100. Return None if the pod requests none of the
        resources.
        """
        asked = tuple(map(pod.requests.amount_for, names := self.resources))
        if not any(asked):
            return None
        if names == (CPU, MEMORY):
            return [
                _balance_score(
                    asked,
                    (n.cpu_millicores, n.memory_bytes),
                    (n.allocatable.cpu_millicores, n.allocatable.memory_bytes),
                )
                for n in nodes
            ]
        names = [n for n in names if n in (CPU, MEMORY, EPHEMERAL) or pod.requests.amount_for(n)]
        asked = tuple(map(pod.requests.amount_for, names))
        return [
            _balance_score(
                asked, tuple(map(n.requested, names)), tuple(map(n.allocatable.amount_for, names))
            )
            for n in nodes
        ]


@lru_cache(maxsize=1024)  # many nodes are of one size, and equally full
def _balance_score(pod_requests: Sequence[int], used: Sequence[int], sizes: Sequence[int]) -> int:
    """Score by how much a pod raises a node's balance: 100 minus the deviation of used shares."""
    amounts = list(zip(pod_requests, used, sizes, strict=True))
    before = _deviation([min(has / size, 1.0) for _, has, size in amounts if size])
    after = _deviation([min((has + more) / size, 1.0) for more, has, size in amounts if size])
    gain = int((1 - after) * MAX_NODE_SCORE) - int((1 - before) * MAX_NODE_SCORE)
    return MAX_NODE_SCORE // 2 + (MAX_NODE_SCORE // 2 + gain) // 2


def _deviation(shares: Sequence[float]) -> float:
    """Return the standard deviation."""
    if len(shares) == 2:  # the usual case, without rounding errors
        return abs(shares[0] - shares[1]) / 2
    count = max(1, len(shares))
    mean = sum(shares) / count
    return math.sqrt(sum((share - mean) ** 2 for share in shares) / count)
