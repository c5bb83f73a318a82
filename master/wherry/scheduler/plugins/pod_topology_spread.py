"""PodTopologySpread: equal numbers of alike pods in each domain, such as each zone.

A *domain* is all nodes with one value of a constraint's topology key. A new pod may make a
domain at most `maxSkew` fuller than the emptiest one. An example with maxSkew 1:

    zones      a  b  c
    pods       2  1  1
    with it    3  2  2     a is 3 - 1 = 2 above the emptiest: rejected; b and c fit

Pods without constraints are spread softly over nodes and zones, if a controller or a Service
tells which pods are alike.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

import msgspec

from wherry.scheduler.cache.node_info import NodeInfo, PodGroupKey, PodInfo
from wherry.scheduler.cache.node_set import (
    NodeSet,
    Partition,
    merge_partitions,
    partition,
    weighted_sum,
)
from wherry.scheduler.framework import (
    MAX_NODE_SCORE,
    ClusterEvent,
    ClusterView,
    NodeFilter,
    Rejection,
)
from wherry.scheduler.plugins.node_affinity import required_node_predicate
from wherry.scheduler.plugins.taint_toleration import find_untolerated_taint
from wherry.scheduler.views import TopologySpreadConstraint

HOSTNAME: Final = "kubernetes.io/hostname"
ZONE: Final = "topology.kubernetes.io/zone"
SKEWED: Final = "node(s) didn't match pod topology spread constraints"
NO_LABEL: Final = f"{SKEWED} (missing required label)"
SYSTEM_DEFAULTS: Final = (
    TopologySpreadConstraint(
        topology_key=HOSTNAME, max_skew=3, when_unsatisfiable="ScheduleAnyway"
    ),
    TopologySpreadConstraint(topology_key=ZONE, max_skew=5, when_unsatisfiable="ScheduleAnyway"),
)
_FEW_GROUPS: Final = 4
_SPREADING_OWNERS: Final = frozenset(("ReplicaSet", "ReplicationController", "StatefulSet"))


class SpreadConstraint(msgspec.Struct):
    """A topology spread constraint, resolved for one pod.

    Attributes:
        key: The topology key.
        max_skew: How many more matching pods a domain may have than the emptiest one.
        selects: Tells whether pods of a group count.
        min_domains: With fewer domains the emptiest one counts as empty.
        affinity: Only nodes that the pod's node affinity allows count.
        taints: Only nodes whose taints the pod tolerates count.
        controller_uid: Only pods of this controller count, "" for all.
    """

    key: str
    max_skew: int
    selects: Callable[[PodGroupKey], bool]
    min_domains: int = 1
    affinity: bool = True
    taints: bool = False
    controller_uid: str = ""


@dataclass(frozen=True, slots=True)
class PodTopologySpread:
    """The plugin for topology spread: DoNotSchedule filters, ScheduleAnyway scores.

    Attributes:
        name: See `FilterPlugin`.
        local: See `ScorePlugin`.
        defaults: Constraints for pods without any; the selector comes from owner and Services.
        wakes: See `FilterPlugin`.
    """

    name: str = "PodTopologySpread"
    local: bool = False
    defaults: Sequence[TopologySpreadConstraint] = SYSTEM_DEFAULTS
    wakes: ClusterEvent = (
        ClusterEvent.NODE_ADDED
        | ClusterEvent.NODE_GONE
        | ClusterEvent.NODE_LABEL
        | ClusterEvent.NODE_TAINT
        | ClusterEvent.POD_GONE
        | ClusterEvent.POD_ADDED
    )

    def pre_filter(self, pod: PodInfo, cluster: ClusterView) -> NodeFilter | None:
        """Reject nodes that lack a `topologyKey` label, or where the pod exceeds `maxSkew`."""
        constraints = self._effective_constraints(pod, cluster, "DoNotSchedule")
        if not constraints:
            return None
        keys = [constraint.key for constraint in constraints]
        limits = [
            (cluster.topology_domains(c.key), *_domain_counts_and_limit(c, keys, pod, cluster))
            for c in constraints
        ]
        skewed = Rejection(self.name, (SKEWED,))
        no_label = Rejection(self.name, (NO_LABEL,), resolvable=False)

        def filter_node(info: NodeInfo) -> Rejection | None:
            for domains, counts, most in limits:
                domain = domains.get(info.name)
                if domain is None:
                    return no_label
                if counts.get(domain, 0) > most:
                    return skewed
            return None

        return filter_node

    def score(
        self, pod: PodInfo, nodes: Iterable[NodeInfo], cluster: ClusterView
    ) -> Sequence[int] | None:
        """Score nodes higher the fewer matching pods their topology domains have.

        Nodes that miss a topology key get 0, except under Kubernetes' default constraints: a
        node without a zone still takes part in the spreading over nodes.
        """
        constraints = self._effective_constraints(pod, cluster, "ScheduleAnyway")
        if not constraints:
            return None
        keys = self._required_topology_keys(pod, constraints)
        names = [info.name for info in nodes]
        sums = {
            name: 0.0
            for name in names
            if all(name in cluster.topology_domains(key) for key in keys)
        }
        for constraint in constraints:
            for name, cost in _costs_by_node(constraint, keys, pod, sums.keys(), cluster).items():
                sums[name] += cost
        scores = dict(zip(sums, _costs_to_scores(tuple(sums.values())), strict=True))
        return [scores.get(name, 0) for name in names]

    def score_sets(
        self, pod: PodInfo, nodes: NodeSet, cluster: ClusterView
    ) -> Partition[int] | None:
        """Score as `score` does, once for all nodes with equal counts of matching pods."""
        constraints = self._effective_constraints(pod, cluster, "ScheduleAnyway")
        if not constraints:
            return None
        keys = self._required_topology_keys(pod, constraints)
        scored = nodes
        for key in keys:
            scored &= cluster.nodes_with_label(key)
        sums = _partition_by_cost(constraints[0], keys, pod, scored, cluster)
        for constraint in constraints[1:]:
            sums = weighted_sum(sums, _partition_by_cost(constraint, keys, pod, scored, cluster))
        scores = merge_partitions(zip(_costs_to_scores(tuple(sums)), sums.values(), strict=True))
        return (
            scores if scored == nodes else merge_partitions([*scores.items(), (0, nodes ^ scored)])
        )

    def hard_constraint_selects(self, pod: PodInfo, other: PodInfo, cluster: ClusterView) -> bool:
        """Tell whether an own or default DoNotSchedule constraint of `pod` selects `other`."""
        group = other.group
        return pod.group.namespace == group.namespace and any(
            constraint.controller_uid in ("", group.controller_uid)
            and constraint.selects(group._replace(deleting=False))
            for constraint in self._effective_constraints(pod, cluster, "DoNotSchedule")
        )

    def _required_topology_keys(
        self, pod: PodInfo, constraints: Sequence[SpreadConstraint]
    ) -> list[str]:
        """Return the labels without which a node is not scored."""
        own = pod.pod.spec.topology_spread_constraints or self.defaults != SYSTEM_DEFAULTS
        return [constraint.key for constraint in constraints] if own else []

    def _effective_constraints(
        self, pod: PodInfo, cluster: ClusterView, when: str
    ) -> list[SpreadConstraint]:
        """Return the pod's own or default constraints whose `whenUnsatisfiable` is `when`."""
        if pod.pod.spec.topology_spread_constraints:
            return _pod_constraints(pod, when)
        defaults = [c for c in self.defaults if c.when_unsatisfiable == when]
        return _default_constraints(defaults, pod, cluster) if defaults else []


def _costs_by_node(
    constraint: SpreadConstraint,
    keys: Sequence[str],
    pod: PodInfo,
    names: Collection[str],
    cluster: ClusterView,
) -> dict[str, float]:
    """Return a cost by node name that grows with the matching pods in the node's domain.

    Nodes without the topology key are left out. As upstream, for `kubernetes.io/hostname` each node
    is a domain of its own, whatever the label's value.
    """
    domains = cluster.topology_domains(constraint.key)
    labelled = [name for name in names if name in domains]
    if constraint.key == HOSTNAME:
        size = len(names)
        where = _matching_pod_groups(constraint, pod, cluster).values()
        counts = {name: sum(on.get(name, 0) for on in where) for name in labelled}
    else:
        size = len({domains.get(name) for name in names})
        found = _count_pods_by_domain(
            constraint, _eligible_nodes(constraint, keys, pod, cluster), pod, cluster
        )
        counts = {name: found.get(domains[name], 0) for name in labelled}
    weight = math.log(size + 2)
    least = constraint.max_skew - 1
    return {name: least + count * weight for name, count in counts.items()}


def _partition_by_cost(
    constraint: SpreadConstraint,
    keys: Sequence[str],
    pod: PodInfo,
    nodes: NodeSet,
    cluster: ClusterView,
) -> Partition[float]:
    """Group `nodes` by the spread cost that `_costs_by_node` gives; 0 without the topology key."""
    labelled = nodes & cluster.nodes_with_label(constraint.key)
    if nodes and not labelled:  # a cluster without zones
        return {0.0: nodes}
    if constraint.key == HOSTNAME:
        size = nodes.bit_count()
        counts = _partition_by_pod_count(
            _matching_pod_groups(constraint, pod, cluster), labelled, cluster
        )
    else:
        found = _count_pods_by_domain(
            constraint, _eligible_nodes(constraint, keys, pod, cluster), pod, cluster
        )
        domains = cluster.nodes_by_label_value(constraint.key).items()
        counts = [
            (found.get(name, 0), part) for name, domain in domains if (part := domain & nodes)
        ]
        size = len(counts) + (labelled != nodes)
    weight = math.log(size + 2)
    least = constraint.max_skew - 1
    costs = {} if labelled == nodes else {0.0: nodes ^ labelled}
    for count, part in counts:
        if part:
            cost = least + count * weight
            costs[cost] = costs.get(cost, 0) | part
    return costs


def _partition_by_pod_count(
    groups: Mapping[PodGroupKey, Mapping[str, int]], nodes: NodeSet, cluster: ClusterView
) -> list[tuple[int, NodeSet]]:
    """Return (count, node bitmap) pairs that group `nodes` by their pods of `groups`."""
    if len(groups) <= _FEW_GROUPS:
        parts = {0: nodes}
        for group in groups:
            parts = weighted_sum(parts, cluster.nodes_by_pod_count(group))
        return list(parts.items())
    counts: dict[int, int] = {}  # each pod of a StatefulSet has its own labels, and so its group
    for on in groups.values():
        for name, count in on.items():
            if (position := cluster.positions.get(name)) is not None:
                counts[position] = counts.get(position, 0) + count
    parts = weighted_sum({0: nodes}, partition(counts.items()))
    return [*parts.items(), (0, nodes - sum(parts.values()))]


@lru_cache(maxsize=256)  # the replicas of a workload meet the same few costs
def _costs_to_scores(costs: tuple[float, ...]) -> Sequence[int]:
    """Turn spread costs into node scores; the lowest cost gets MAX_NODE_SCORE."""
    whole = [int(cost + 0.5) for cost in costs]
    least = min(whole, default=0)
    most = max(whole, default=0)
    return [MAX_NODE_SCORE * (most + least - n) // most if most else MAX_NODE_SCORE for n in whole]


def _pod_constraints(pod: PodInfo, when: str) -> list[SpreadConstraint]:
    return [
        SpreadConstraint(
            constraint.topology_key,
            constraint.max_skew,
            _pod_group_predicate(constraint),
            constraint.min_domains or 1,
            affinity=constraint.node_affinity_policy != "Ignore",
            taints=constraint.node_taints_policy == "Honor",
        )
        for constraint in pod.pod.spec.topology_spread_constraints
        if constraint.when_unsatisfiable == when
    ]


def _pod_group_predicate(constraint: TopologySpreadConstraint) -> Callable[[PodGroupKey], bool]:
    """Return a function that tells whether a constraint counts a group of pods.

    As in kube-scheduler, a constraint with an empty selector counts no pod.
    """
    if constraint.label_selector is None or not (selector := constraint.label_selector.compiled()):
        return lambda _: False
    return lambda group: not group.deleting and selector.matches(dict(group.labels))


def _default_constraints(
    defaults: Sequence[TopologySpreadConstraint], pod: PodInfo, cluster: ClusterView
) -> list[SpreadConstraint]:
    """Return a pod's default constraints, which spread the pods of its controller and Services."""
    controller = pod.pod.metadata.controller
    owner = (
        controller.uid if controller is not None and controller.kind in _SPREADING_OWNERS else ""
    )
    services = cluster.matching_services(pod.group.namespace, pod.pod.metadata.labels)
    if not owner and not services:
        return []
    wanted = {item for service in services for item in (service.spec.selector or {}).items()}

    def selects(group: PodGroupKey) -> bool:
        return not group.deleting and wanted <= group.labels

    return [
        SpreadConstraint(
            constraint.topology_key,
            constraint.max_skew,
            selects,
            constraint.min_domains or 1,
            affinity=constraint.node_affinity_policy != "Ignore",
            taints=constraint.node_taints_policy == "Honor",
            controller_uid=owner,
        )
        for constraint in defaults
    ]


def _domain_counts_and_limit(
    constraint: SpreadConstraint, keys: Sequence[str], pod: PodInfo, cluster: ClusterView
) -> tuple[Mapping[str, int], int]:
    """Return matching pods by domain, and the most a domain may have to accept `pod`."""
    eligible = _eligible_nodes(constraint, keys, pod, cluster)
    counts = _count_pods_by_domain(constraint, eligible, pod, cluster)
    existing: Collection[str] = cluster.nodes_by_label_value(constraint.key)
    if eligible is not None:
        domains = cluster.topology_domains(constraint.key)
        existing = {domains[name] for name in eligible if name in domains}
    enough = len(existing) >= constraint.min_domains
    least = min(counts.values()) if enough and len(counts) == len(existing) > 0 else 0
    return counts, constraint.max_skew + least - constraint.selects(pod.group)


def _matching_pod_groups(
    constraint: SpreadConstraint, pod: PodInfo, cluster: ClusterView
) -> dict[PodGroupKey, Mapping[str, int]]:
    """Return the pod groups that `constraint` selects, each with pod counts by node name."""
    groups = cluster.pod_counts_by_group(pod.group.namespace, constraint.controller_uid)
    return {group: on for group, on in groups.items() if constraint.selects(group)}


def _count_pods_by_domain(
    constraint: SpreadConstraint,
    eligible: Collection[str] | None,
    pod: PodInfo,
    cluster: ClusterView,
) -> Mapping[str, int]:
    """Count by domain the pods that `constraint` selects on `eligible` nodes (None: all)."""
    selected = _matching_pod_groups(constraint, pod, cluster)
    if eligible is None and len(selected) == 1:
        return cluster.pod_counts_by_domain(next(iter(selected)), constraint.key)
    counts: dict[str, int] = defaultdict(int)
    domains = cluster.topology_domains(constraint.key)
    for group, on in selected.items():
        if eligible is None:
            for domain, count in cluster.pod_counts_by_domain(group, constraint.key).items():
                counts[domain] += count
        else:
            for name, count in on.items():
                if name in domains and name in eligible:
                    counts[domains[name]] += count
    return counts


def _eligible_nodes(
    constraint: SpreadConstraint, keys: Sequence[str], pod: PodInfo, cluster: ClusterView
) -> set[str] | None:
    """Return the names of the nodes that count for a spread constraint; None for all nodes.

    A node needs the other topology `keys`, and must pass `nodeAffinityPolicy` and
    `nodeTaintsPolicy`. None is the usual result: most pods have one constraint and no node
    affinity.
    """
    others = [cluster.topology_domains(key) for key in keys if key != constraint.key]
    allows = required_node_predicate(pod) if constraint.affinity else None
    tolerations = pod.pod.spec.tolerations
    if not others and allows is None and not constraint.taints:
        return None
    return {
        info.name
        for info in cluster.nodes
        if info.node is not None
        and all(info.name in other for other in others)
        and (allows is None or allows(info.node))
        and not (constraint.taints and find_untolerated_taint(tolerations, info.hard_taints))
    }
