"""Details of why a plugin rejects a node, each with a change that would help. Pure.

Only the plugins decide. `find_obstacles` looks up the facts behind a rejection. Where several parts
of the pod could be the cause, it runs the plugin again on each part.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Final

from msgspec.structs import replace

from wherry.api.objects import LabelSelectorRequirement
from wherry.api.selectors import LabelSelector, selector_from
from wherry.scheduler.affinity import AffinityTerm
from wherry.scheduler.cache.node_info import NodeInfo, PodInfo
from wherry.scheduler.explain import pod_node_changes
from wherry.scheduler.explain.pod_node_changes import (
    ProposedChange,
    amount_text,
    requirement_text,
    taint_text,
)
from wherry.scheduler.framework import ClusterView, Rejection, term_selects_pod
from wherry.scheduler.plugins.inter_pod_affinity import NOT_APART, NOT_NEAR
from wherry.scheduler.plugins.node_ports import NodePorts
from wherry.scheduler.plugins.pod_topology_spread import PodTopologySpread
from wherry.scheduler.plugins.taint_toleration import find_untolerated_taint

MAX_VALUES: Final = 3
"""The most values of a label that are listed, to help with a misspelt value."""
ELSEWHERE: Final = "pod is meant for another node"
"""The obstacle for a DaemonSet's pod on all nodes but its own."""


@dataclass(frozen=True, slots=True)
class Obstacle:
    """One reason for which a node cannot take a pod.

    Attributes:
        plugin: Which plugin says so.
        what: The reason, in equal words for all nodes that have it.
        number: Details for this node, such as requested and free amounts; may be "".
        change: The change of the pod or node that removes the obstacle; None if there is none.
    """

    plugin: str
    what: str
    number: str = ""
    change: ProposedChange | None = None


def find_obstacles(
    pod: PodInfo, info: NodeInfo, cluster: ClusterView, rejection: Rejection
) -> Sequence[Obstacle]:
    """Return the obstacles behind a rejection; for an unknown plugin, the plugin's own reasons."""
    describe = _DESCRIBE.get(rejection.plugin)
    found = describe(pod, info, cluster, rejection) if describe is not None else ()
    return found or [Obstacle(rejection.plugin, reason) for reason in rejection.reasons]


def _cordon_obstacles(
    _pod: PodInfo, info: NodeInfo, _cluster: ClusterView, no: Rejection
) -> list[Obstacle]:
    return [
        Obstacle(no.plugin, "node is cordoned", "", pod_node_changes.propose_uncordon(info.name))
    ]


def _taint_obstacles(
    pod: PodInfo, info: NodeInfo, _cluster: ClusterView, no: Rejection
) -> list[Obstacle]:
    found = []
    for taint in info.hard_taints:
        if find_untolerated_taint(pod.pod.spec.tolerations, (taint,)) is None:
            continue
        if taint.key == pod_node_changes.CORDONED:
            found.append(
                Obstacle(
                    no.plugin, "node is cordoned", "", pod_node_changes.propose_uncordon(info.name)
                )
            )
            continue
        state = taint.key in pod_node_changes.NODE_STATES
        end = (
            pod_node_changes.propose_node_recovery(info.name, taint)
            if state
            else pod_node_changes.propose_toleration(taint)
        )
        found.append(Obstacle(no.plugin, f"untolerated taint {taint_text(taint)}", "", end))
    return found


def _resource_obstacles(
    pod: PodInfo, info: NodeInfo, _cluster: ClusterView, no: Rejection
) -> list[Obstacle]:
    found = []
    for reason in no.reasons:
        name = reason.removeprefix("Insufficient ")
        if name == reason:
            number = f"{len(info.pods)} of at most {info.allocatable.pods} run there"
            fewer = pod_node_changes.propose_one_pod_fewer(info.name, len(info.pods))
            found.append(Obstacle(no.plugin, "too many pods", number, fewer))
            continue
        asked = pod.requests.amount_for(name)
        capacity = info.allocatable.amount_for(name)
        free = max(0, capacity - info.requested(name))
        number = (
            f"requests {amount_text(name, asked)}, "
            f"{amount_text(name, free)} of {amount_text(name, capacity)} free"
        )
        less = pod_node_changes.propose_lower_request(name, asked, asked - free)
        found.append(Obstacle(no.plugin, f"insufficient {name}", number, less))
    return found


def _host_port_obstacles(
    pod: PodInfo, info: NodeInfo, cluster: ClusterView, no: Rejection
) -> list[Obstacle]:
    found = []
    numbers = {port.port for port in pod.ports}
    for number in sorted(numbers):
        alone = pod.pod
        for other in numbers - {number}:
            alone = pod_node_changes.without_port(alone, other)
        fits = NodePorts().pre_filter(PodInfo.from_pod(alone), cluster)
        if fits is None or fits(info) is None:
            continue
        holder = next(p.key for p in info.pods.values() if number in {o.port for o in p.ports})
        what = f"host port {number} is taken"
        found.append(
            Obstacle(
                no.plugin,
                what,
                f"by pod {holder}",
                pod_node_changes.propose_other_host_port(number),
            )
        )
    return found


# -- labels ------------------------------------------------------------------------------


def _node_affinity_obstacles(
    pod: PodInfo, info: NodeInfo, cluster: ClusterView, no: Rejection
) -> list[Obstacle]:
    """Return an Obstacle for each label that the node lacks for the pod's node affinity.

    `nodeSelector` counts, and the required `nodeAffinity` term with the fewest unmet requirements.
    """
    spec = pod.pod.spec
    labels = info.node.metadata.labels if info.node is not None else {}
    pairs = spec.node_selector.items()
    wanted = [LabelSelectorRequirement(key=k, operator="In", values=[v]) for k, v in pairs]
    missing = _unmet_requirements(wanted, labels)
    affinity = spec.affinity.node_affinity if spec.affinity is not None else None
    if affinity is not None and affinity.required is not None:
        terms = affinity.required.node_selector_terms
        here = {"metadata.name": info.name}
        possible = [term for term in terms if not _unmet_requirements(term.match_fields, here)]
        if not possible:
            return [Obstacle(no.plugin, ELSEWHERE)]
        unmet = [_unmet_requirements(term.match_expressions, labels) for term in possible]
        nearest = min(unmet, key=len)
        missing += nearest
    return [
        Obstacle(
            no.plugin,
            f"node label {requirement_text(each)} is missing",
            _describe_label_values(each.key, cluster),
            _propose_label_change(each, info.name, cluster)
            if each in wanted
            else pod_node_changes.propose_node_label(info.name, each),
        )
        for each in missing
    ]


def _propose_label_change(
    wanted: LabelSelectorRequirement, node: str, cluster: ClusterView
) -> ProposedChange:
    """Propose a similar existing label value for `nodeSelector`, or else to label `node`.

    A value that some node has is not misspelt, however close `node-2` is to `node-5`.
    """
    (value,) = wanted.values
    existing = set(cluster.topology_domains(wanted.key).values())
    close = [] if value in existing else get_close_matches(value, existing, 1)
    return (
        pod_node_changes.propose_selector_correction(wanted, close[0])
        if close
        else pod_node_changes.propose_node_label(node, wanted)
    )


def _unmet_requirements(
    requirements: Sequence[LabelSelectorRequirement], labels: Mapping[str, str]
) -> list[LabelSelectorRequirement]:
    return [
        each
        for each in requirements
        if not selector_from({}, ((each.key, each.operator, each.values),)).matches(labels)
    ]


def _describe_label_values(key: str, cluster: ClusterView) -> str:
    """Return a sentence that lists the first few values of the label `key` on the nodes."""
    values = sorted(set(cluster.topology_domains(key).values()))
    if not values:
        return f"no node has the label {key}"
    more = ", ..." if len(values) > MAX_VALUES else ""
    return f"nodes have {key}={', '.join(values[:MAX_VALUES])}{more}"


# -- relations to other pods -------------------------------------------------------------


def _topology_spread_obstacles(
    pod: PodInfo, info: NodeInfo, cluster: ClusterView, no: Rejection
) -> list[Obstacle]:
    found = []
    for constraint in pod.pod.spec.topology_spread_constraints:
        spec = replace(pod.pod.spec, topology_spread_constraints=[constraint])
        alone = PodInfo.from_pod(replace(pod.pod, spec=spec))
        fits = PodTopologySpread().pre_filter(alone, cluster)
        if fits is None or fits(info) is None:
            continue
        key = constraint.topology_key
        domain = cluster.topology_domains(constraint.topology_key)
        what = f"node label {key} is missing"
        number = "a spread constraint names it"
        if info.name in domain:
            what = f"too many matching pods in the same {key}"
            number = f"maxSkew is {constraint.max_skew}, the node is in {domain[info.name]}"
        found.append(
            Obstacle(no.plugin, what, number, pod_node_changes.propose_schedule_anyway(constraint))
        )
    return found


def _pod_affinity_obstacles(
    pod: PodInfo, info: NodeInfo, cluster: ClusterView, no: Rejection
) -> list[Obstacle]:
    (reason,) = no.reasons
    if reason == NOT_NEAR:
        wanted = ", ".join(_term_text(term) for term in pod.terms.near)
        what = f"no pod matches its podAffinity ({wanted})"
        return [
            Obstacle(
                no.plugin, what, "", pod_node_changes.propose_preferred_affinity("podAffinity")
            )
        ]
    if reason == NOT_APART:
        for term in pod.terms.apart:
            there = [
                p
                for p in _pods_in_same_domain(term.topology_key, info, cluster)
                if term_selects_pod(term, p, cluster)
            ]
            if there:
                what = f"podAntiAffinity keeps it away from pods {_term_text(term)}"
                relaxed = pod_node_changes.propose_preferred_affinity("podAntiAffinity")
                return [Obstacle(no.plugin, what, f"such as {there[0].key}", relaxed)]
        return []
    for key in sorted({term.topology_key for term in cluster.anti_affinity_terms}):
        for other in _pods_in_same_domain(key, info, cluster):
            terms = [term for term in other.terms.apart if term.topology_key == key]
            if any(term_selects_pod(term, pod, cluster) for term in terms):
                return [Obstacle(no.plugin, "podAntiAffinity of a pod there", f"of {other.key}")]
    return []


def _pods_in_same_domain(key: str, info: NodeInfo, cluster: ClusterView) -> Iterator[PodInfo]:
    """Yield the pods on all nodes that share the node `info`'s value of the label `key`."""
    domains = cluster.topology_domains(key)
    mine = domains.get(info.name)
    for node in cluster.nodes if mine is not None else ():
        if domains.get(node.name) == mine:
            yield from node.pods.values()


def _term_text(term: AffinityTerm) -> str:
    return f"{selector_text(term.selector)} by {term.topology_key}"


_WORDS: Final = {"in": "In", "notin": "NotIn", "exists": "Exists", "!exists": "DoesNotExist"}


def selector_text(selector: LabelSelector | None) -> str:
    """Format a label selector in the syntax of `kubectl get -l`; "none" for None."""
    if selector is None:
        return "none"
    parts = [
        requirement_text(
            LabelSelectorRequirement(key=r.key, operator=_WORDS[r.op], values=sorted(r.values))
        )
        for r in selector.requirements
    ]
    return ",".join(parts) or "of any kind"


_DESCRIBE: Final[
    Mapping[str, Callable[[PodInfo, NodeInfo, ClusterView, Rejection], Sequence[Obstacle]]]
] = {
    "NodeUnschedulable": _cordon_obstacles,
    "TaintToleration": _taint_obstacles,
    "NodeAffinity": _node_affinity_obstacles,
    "NodePorts": _host_port_obstacles,
    "NodeResourcesFit": _resource_obstacles,
    "PodTopologySpread": _topology_spread_obstacles,
    "InterPodAffinity": _pod_affinity_obstacles,
}
