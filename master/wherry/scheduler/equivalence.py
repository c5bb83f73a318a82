"""An equivalence cache: filter and score results shared by pods with equal demands. Pure.

Most plugins judge a node by itself (`local`): whether it has room, and how much would be left.
Pods that ask for the same get the same answers from them, until the node changes. So a class
of equal pods keeps one number for each node, and only nodes that have changed since its last
pod are looked at again:

    nodes        n0   n1        n2   n3
    1st pod      153  rejected  153  149     all four are computed; n0 is taken
    2nd pod      151  rejected  153  149     n0 is computed again; n2 is taken

Plugins that compare nodes or look at pods elsewhere are asked for each pod.
"""

from typing import Final

import msgspec

from wherry.scheduler.cache.node_info import PodInfo
from wherry.scheduler.cache.node_set import NodeSet, Partition
from wherry.scheduler.framework import ClusterView

_MAX_CLASSES: Final = 100


class EquivalenceClass:
    """The cached results of the local plugins for a class of equivalent pods.

    Attributes:
        judged: The nodes that have not changed since the plugins saw them.
        fitting: The nodes where the pods fit; valid for those in `judged`.
        sums: The nodes of `fitting` by the weighted sum of their scores.
    """

    def __init__(self) -> None:
        self.judged: NodeSet = 0
        self.fitting: NodeSet = 0
        self.sums: dict[int, NodeSet] = {}
        self._revision = 0
        self._positions_generation = 0

    def invalidate_changed_nodes(self, cluster: ClusterView) -> None:
        """Invalidate the cached results of the nodes that have changed since the last call."""
        if self._positions_generation != cluster.positions_generation:  # positions have changed
            self.judged = 0
            self._positions_generation = cluster.positions_generation
        if self.judged:
            self.judged &= ~cluster.changed_since(self._revision)
        self._revision = cluster.revision

    def store_results(self, nodes: NodeSet, sums: Partition[int]) -> None:
        """Store new results for `nodes`; a node without a sum does not fit the pods."""
        others = ~nodes
        self.judged |= nodes
        self.fitting &= others
        self.sums = {total: kept for total, old in self.sums.items() if (kept := old & others)}
        for total, new in sums.items():
            self.sums[total] = self.sums.get(total, 0) | new
            self.fitting |= new


class EquivalenceCache:
    """An LRU cache of the equivalence classes of recently scheduled pods, for one profile."""

    def __init__(self) -> None:
        self._classes: dict[bytes, EquivalenceClass] = {}

    def class_for_pod(self, pod: PodInfo) -> EquivalenceClass:
        """Return the equivalence class of `pod`; a new class may evict the least recently used."""
        key = _equivalence_key(pod)
        found = self._classes.pop(key, None) or EquivalenceClass()
        self._classes[key] = found  # the latest is last
        if len(self._classes) > _MAX_CLASSES:
            del self._classes[next(iter(self._classes))]
        return found


def _equivalence_key(pod: PodInfo) -> bytes:
    """Return a pod's equivalence key: JSON of the fields that node-local plugins read."""
    spec = pod.pod.spec
    affinity = spec.affinity.node_affinity if spec.affinity is not None else None
    return msgspec.json.encode(
        (
            pod.requests,
            pod.scored_millicores,
            pod.scored_bytes,
            pod.ports,
            spec.tolerations,
            spec.node_selector,
            affinity,
            spec.node_name,
        )
    )
