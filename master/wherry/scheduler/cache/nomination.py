"""Tracks preempting pods and their `nominatedNodeName` while their victims terminate. Pure.

When a pod of equal or lower priority is scheduled, a nominated pod counts as running on its node.
"""

from collections.abc import Collection, Iterable, Sequence

from wherry.scheduler.cache.node_info import PodInfo


class Nominations:
    """Nominated pods by uid, with their nodes and victims."""

    def __init__(self) -> None:
        self._nodes: dict[str, tuple[PodInfo, str]] = {}
        self._victims: dict[str, frozenset[str]] = {}

    def add(self, pod: PodInfo, node: str, victims: Iterable[str] = ()) -> None:
        """Nominate `pod` to `node`; `victims` are the uids of the pods that it preempts."""
        self._nodes[pod.uid] = (pod, node)
        known = frozenset(victims)
        if known:
            self._victims[pod.uid] = known

    def remove(self, uid: str) -> None:
        """Remove a pod's nomination: the pod is bound or deleted, or needs another node."""
        self._nodes.pop(uid, None)
        self._victims.pop(uid, None)

    @property
    def uids(self) -> Collection[str]:
        """Return the uids of all nominated pods."""
        return self._nodes.keys()

    def node_of(self, uid: str) -> str:
        """Return the name of the node that the pod `uid` is nominated to, "" for none."""
        return self._nodes[uid][1] if uid in self._nodes else ""

    def pods_on_node(self, node: str) -> Sequence[PodInfo]:
        """Return the pods that are nominated to a node."""
        return [pod for pod, kept in self._nodes.values() if kept == node]

    def victims_of(self, uid: str) -> frozenset[str]:
        """Return the uids of the pods that were evicted for a pod."""
        return self._victims.get(uid, frozenset())

    def equal_or_higher_priority(self, pod: PodInfo) -> Sequence[tuple[PodInfo, str]]:
        """Return (pod, node) of the other nominated pods with at least `pod`'s priority."""
        return [
            (other, node)
            for other, node in self._nodes.values()
            if other.uid != pod.uid and other.priority >= pod.priority
        ]

    def lower_priority_on_node(self, pod: PodInfo, node: str) -> Sequence[PodInfo]:
        """Return the pods nominated to `node` that have a lower priority than `pod`."""
        return [
            other
            for other, kept in self._nodes.values()
            if kept == node and other.priority < pod.priority
        ]
