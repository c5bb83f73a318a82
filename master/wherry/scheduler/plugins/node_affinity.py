"""NodeAffinity: nodeSelector, required and preferred node affinity."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from wherry.api.objects import Node, NodeSelector
from wherry.api.objects import NodeAffinity as NodeAffinityView
from wherry.scheduler.cache.node_info import NodeInfo, PodInfo
from wherry.scheduler.framework import (
    NODE_LOCAL,
    ClusterEvent,
    ClusterView,
    NodeFilter,
    Rejection,
)
from wherry.scheduler.plugins.normalize import normalize_scores

NodeTest = Callable[[Node], bool]
REASON = "node(s) didn't match Pod's node affinity/selector"
ENFORCED = "node(s) didn't match scheduler-enforced node affinity"


@dataclass(frozen=True, slots=True)
class NodeAffinity:
    """The plugin that filters and scores nodes by `nodeSelector` and node affinity.

    `added` is the profile's `addedAffinity`, which applies to every pod.
    """

    name: str = "NodeAffinity"
    local: bool = False
    added: NodeAffinityView | None = None
    wakes: ClusterEvent = NODE_LOCAL

    def pre_filter(self, pod: PodInfo, cluster: ClusterView) -> NodeFilter | None:  # noqa: ARG002
        """Return a filter for the pod's nodeSelector and required node affinity.

        It rejects a node that lacks a label of the selector, or meets none of the required terms.
        """
        enforced = (
            compile_node_selector(self.added.required)
            if self.added and self.added.required
            else None
        )
        matches = required_node_predicate(pod)
        if matches is None and enforced is None:
            return None
        not_enforced = Rejection(self.name, (ENFORCED,), resolvable=False)
        rejection = Rejection(self.name, (REASON,), resolvable=False)

        def filter_node(info: NodeInfo) -> Rejection | None:
            if enforced is not None and not (info.node and enforced(info.node)):
                return not_enforced
            return None if matches is None or (info.node and matches(info.node)) else rejection

        return filter_node

    def score(
        self,
        pod: PodInfo,
        nodes: Iterable[NodeInfo],
        cluster: ClusterView,  # noqa: ARG002
    ) -> Sequence[int] | None:
        """Add the weights of the preferred terms that a node meets."""
        spec = pod.pod.spec
        affinity = spec.affinity.node_affinity if spec.affinity is not None else None
        wishes = [w for a in (self.added, affinity) if a is not None for w in a.preferred]
        if not wishes:
            return None
        terms = [(wish.preference.compiled(), wish.weight) for wish in wishes]
        return normalize_scores(
            [
                sum(
                    weight for matches, weight in terms if info.node and matches(info.node.metadata)
                )
                for info in nodes
            ]
        )


def required_node_predicate(pod: PodInfo) -> NodeTest | None:
    """Return a predicate for the pod's `nodeSelector` and required node affinity, or None.

    None means that the pod has neither, so every node is allowed.
    """
    spec = pod.pod.spec
    affinity = spec.affinity.node_affinity if spec.affinity is not None else None
    required = affinity.required if affinity is not None else None
    if not spec.node_selector and required is None:
        return None
    labels = spec.node_selector.items()
    allows = compile_node_selector(required)

    def matches(node: Node) -> bool:
        if not labels <= node.metadata.labels.items():
            return False
        return allows(node)

    return matches


def compile_node_selector(required: NodeSelector | None) -> NodeTest:
    """Compile a NodeSelector, whose terms are ORed, into a predicate; None allows all nodes."""
    if required is None:
        return lambda _: True
    terms = [term.compiled() for term in required.node_selector_terms]
    return lambda node: any(term(node.metadata) for term in terms)
