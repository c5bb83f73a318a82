"""InterPodAffinity: pods that must or should be near other pods, or apart from them.

A rule compares *domains*: all nodes with one value of the term's topology key. For each term
the plugin finds the groups of pods that it selects, and then the domains that they are in; a
node is judged by its own values alone.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from wherry.scheduler.affinity import AffinityTerm
from wherry.scheduler.cache.node_info import NodeInfo, PodInfo
from wherry.scheduler.framework import (
    MAX_NODE_SCORE,
    ClusterEvent,
    ClusterView,
    NodeFilter,
    Rejection,
    term_selects_pod,
)

NOT_NEAR: Final = "node(s) didn't match pod affinity rules"
NOT_APART: Final = "node(s) didn't match pod anti-affinity rules"
NOT_WANTED: Final = "node(s) didn't satisfy existing pods anti-affinity rules"

Domains = Mapping[str, set[str]]
"""Topology domains: the label values for each topology key."""


@dataclass(frozen=True, slots=True)
class InterPodAffinity:
    """The plugin that filters and scores nodes by pod affinity and anti-affinity.

    The terms of the incoming pod count, and those of the pods that are placed already.

    Attributes:
        name: See `FilterPlugin`.
        local: See `ScorePlugin`.
        hard_weight: Weight of the required affinity of placed pods, in scores.
        ignore_preferred: Skip scoring if the incoming pod has no preferred terms of its own.
        wakes: See `FilterPlugin`.
    """

    name: str = "InterPodAffinity"
    local: bool = False
    hard_weight: int = 1
    ignore_preferred: bool = False
    wakes: ClusterEvent = (
        ClusterEvent.NODE_GONE
        | ClusterEvent.NODE_LABEL
        | ClusterEvent.POD_ADDED
        | ClusterEvent.POD_GONE
    )

    def pre_filter(self, pod: PodInfo, cluster: ClusterView) -> NodeFilter | None:
        """Reject nodes in topology domains that required pod (anti-)affinity rules out."""
        if not (pod.terms.near or pod.terms.apart or cluster.anti_affinity_terms):
            return None
        near = None if not pod.terms.near else _required_affinity_domains(pod, cluster)
        apart = _occupied_domains(
            ((t, _matching_pod_counts((t,), cluster)) for t in pod.terms.apart), cluster
        )
        unwanted = _occupied_domains(
            (
                (t, (on,))
                for t, on in cluster.anti_affinity_terms.items()
                if term_selects_pod(t, pod, cluster)
            ),
            cluster,
        )
        if near is None and not apart and not unwanted:
            return None
        not_near = Rejection(self.name, (NOT_NEAR,), resolvable=False)
        not_apart = Rejection(self.name, (NOT_APART,))
        not_wanted = Rejection(self.name, (NOT_WANTED,))

        def filter_node(info: NodeInfo) -> Rejection | None:
            labels = info.node.metadata.labels if info.node is not None else {}
            if near and not all(labels.get(key) in values for key, values in near):
                return not_near
            if apart and any(labels.get(key) in values for key, values in apart.items()):
                return not_apart
            if unwanted and any(labels.get(key) in values for key, values in unwanted.items()):
                return not_wanted
            return None

        return filter_node

    def score(
        self, pod: PodInfo, nodes: Iterable[NodeInfo], cluster: ClusterView
    ) -> Sequence[int] | None:
        """Sum the weights of the preferred terms that a node meets: the pod's and other pods'."""
        if not pod.terms.wishes and (self.ignore_preferred or not cluster.scored_affinity_terms):
            return None
        sums: dict[str, dict[str, int]] = defaultdict(lambda: defaultdict(int))
        for term, weight, _ in pod.terms.wishes:
            _add_term_weights(sums, term, weight, _matching_pod_counts((term,), cluster), cluster)
        for (term, weight, required), on in cluster.scored_affinity_terms.items():
            if term_selects_pod(term, pod, cluster):
                _add_term_weights(
                    sums, term, self.hard_weight if required else weight, (on,), cluster
                )
        if not sums:
            return None
        infos = list(nodes)
        raw = [0] * len(infos)
        for key, values in sums.items():
            domains = cluster.topology_domains(key)
            raw = [
                total + (values.get(domains[info.name], 0) if info.name in domains else 0)
                for total, info in zip(raw, infos, strict=True)
            ]
        least = min(raw, default=0)
        most = max(raw, default=0)
        if least == most:
            return None
        return [MAX_NODE_SCORE * (value - least) // (most - least) for value in raw]


def _required_affinity_domains(pod: PodInfo, cluster: ClusterView) -> list[tuple[str, set[str]]]:
    """Return (topology key, allowed values) for each required pod affinity term of `pod`.

    A placed pod counts only if all terms select it. If there is no such pod and the terms select
    `pod` itself, then `pod` is the first of its group, and every existing value is allowed.
    """
    terms = pod.terms.near
    selected = list(_matching_pod_counts(terms, cluster))
    found = [
        (term.topology_key, _topology_values(term.topology_key, selected, cluster))
        for term in terms
    ]
    if not any(values for _, values in found) and all(
        term_selects_pod(t, pod, cluster) for t in terms
    ):
        return [
            (t.topology_key, set(cluster.topology_domains(t.topology_key).values())) for t in terms
        ]
    return found


def _matching_pod_counts(
    terms: Sequence[AffinityTerm], cluster: ClusterView
) -> Iterator[Mapping[str, int]]:
    """Yield the pod counts by node name of each pod group that all `terms` select."""
    for namespace in cluster.namespaces:
        labels = cluster.namespace_labels(namespace)
        if all(term.covers_namespace(namespace, labels) for term in terms):
            for group, on in cluster.pod_counts_by_group(namespace).items():
                if all(term.selects_pod(dict(group.labels)) for term in terms):
                    yield on


def _topology_values(
    key: str, where: Iterable[Mapping[str, int]], cluster: ClusterView
) -> set[str]:
    domains = cluster.topology_domains(key)
    return {domains[node] for on in where for node in on if node in domains}


def _occupied_domains(
    found: Iterable[tuple[AffinityTerm, Iterable[Mapping[str, int]]]], cluster: ClusterView
) -> Domains:
    """Return, for each topology key, the domains (such as zones) that run a matching pod."""
    result: dict[str, set[str]] = {}
    for term, where in found:
        values = _topology_values(term.topology_key, where, cluster)
        if values:
            result.setdefault(term.topology_key, set()).update(values)
    return result


def _add_term_weights(
    sums: Mapping[str, dict[str, int]],
    term: AffinityTerm,
    weight: int,
    where: Iterable[Mapping[str, int]],
    cluster: ClusterView,
) -> None:
    domains = cluster.topology_domains(term.topology_key)
    for on in where:
        for node, count in on.items():
            if node in domains:
                sums[term.topology_key][domains[node]] += weight * count
