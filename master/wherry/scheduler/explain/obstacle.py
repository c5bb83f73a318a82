"""Details of why a plugin rejects a node, each with a change that would help. Pure.

Only the plugins decide. `obstacles` looks up the facts behind a rejection. Where several parts of
the pod could be the cause, it runs the plugin again on each part.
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
from wherry.scheduler.explain import change
from wherry.scheduler.explain.change import Change, amount_text, requirement_text, taint_text
from wherry.scheduler.framework import Cluster, Rejection, is_about
from wherry.scheduler.plugins.inter_pod_affinity import NOT_APART, NOT_NEAR
from wherry.scheduler.plugins.node_ports import NodePorts
from wherry.scheduler.plugins.pod_topology_spread import PodTopologySpread
from wherry.scheduler.plugins.taint_toleration import untolerated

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
    change: Change | None = None


def obstacles(
    pod: PodInfo, info: NodeInfo, cluster: Cluster, rejection: Rejection
) -> Sequence[Obstacle]:
    """Return the obstacles behind a rejection; for an unknown plugin, the plugin's own reasons."""
    describe = _DESCRIBE.get(rejection.plugin)
    found = describe(pod, info, cluster, rejection) if describe is not None else ()
    return found or [Obstacle(rejection.plugin, reason) for reason in rejection.reasons]


def _cordoned(_pod: PodInfo, info: NodeInfo, _cluster: Cluster, no: Rejection) -> list[Obstacle]:
    return [Obstacle(no.plugin, "node is cordoned", "", change.uncordon(info.name))]


def _tainted(pod: PodInfo, info: NodeInfo, _cluster: Cluster, no: Rejection) -> list[Obstacle]:
    found = []
    for taint in info.hard_taints:
        if untolerated(pod.pod.spec.tolerations, (taint,)) is None:
            continue
        if taint.key == change.CORDONED:
            found.append(Obstacle(no.plugin, "node is cordoned", "", change.uncordon(info.name)))
            continue
        state = taint.key in change.NODE_STATES
        end = change.recover(info.name, taint) if state else change.tolerate(taint)
        found.append(Obstacle(no.plugin, f"untolerated taint {taint_text(taint)}", "", end))
    return found


def _crowded(pod: PodInfo, info: NodeInfo, _cluster: Cluster, no: Rejection) -> list[Obstacle]:
    found = []
    for reason in no.reasons:
        name = reason.removeprefix("Insufficient ")
        if name == reason:
            number = f"{len(info.pods)} of at most {info.allocatable.pods} run there"
            fewer = change.one_pod_fewer(info.name, len(info.pods))
            found.append(Obstacle(no.plugin, "too many pods", number, fewer))
            continue
        asked, capacity = pod.requests.of(name), info.allocatable.of(name)
        free = max(0, capacity - info.requested(name))
        number = (
            f"requests {amount_text(name, asked)}, "
            f"{amount_text(name, free)} of {amount_text(name, capacity)} free"
        )
        less = change.request_less(name, asked, asked - free)
        found.append(Obstacle(no.plugin, f"insufficient {name}", number, less))
    return found


def _port_taken(pod: PodInfo, info: NodeInfo, cluster: Cluster, no: Rejection) -> list[Obstacle]:
    found = []
    numbers = {port.port for port in pod.ports}
    for number in sorted(numbers):
        alone = pod.pod
        for other in numbers - {number}:
            alone = change.without_port(alone, other)
        fits = NodePorts().pre_filter(PodInfo.of(alone), cluster)
        if fits is None or fits(info) is None:
            continue
        holder = next(p.key for p in info.pods.values() if number in {o.port for o in p.ports})
        what = f"host port {number} is taken"
        found.append(Obstacle(no.plugin, what, f"by pod {holder}", change.other_port(number)))
    return found


# -- labels ------------------------------------------------------------------------------


def _unlike(pod: PodInfo, info: NodeInfo, cluster: Cluster, no: Rejection) -> list[Obstacle]:
    """Return an Obstacle for each label that the node lacks for the pod's node affinity.

    `nodeSelector` counts, and the required `nodeAffinity` term with the fewest unmet requirements.
    """
    spec = pod.pod.spec
    labels = info.node.metadata.labels if info.node is not None else {}
    pairs = spec.node_selector.items()
    wanted = [LabelSelectorRequirement(key=k, operator="In", values=[v]) for k, v in pairs]
    missing = _unmet(wanted, labels)
    affinity = spec.affinity.node_affinity if spec.affinity is not None else None
    if affinity is not None and affinity.required is not None:
        terms = affinity.required.node_selector_terms
        here = {"metadata.name": info.name}
        possible = [term for term in terms if not _unmet(term.match_fields, here)]
        if not possible:
            return [Obstacle(no.plugin, ELSEWHERE)]
        unmet = [_unmet(term.match_expressions, labels) for term in possible]
        nearest = min(unmet, key=len)
        missing += nearest
    return [
        Obstacle(
            no.plugin,
            f"node label {requirement_text(each)} is missing",
            _values(each.key, cluster),
            _relabel(each, info.name, cluster) if each in wanted else change.label(info.name, each),
        )
        for each in missing
    ]


def _relabel(wanted: LabelSelectorRequirement, node: str, cluster: Cluster) -> Change:
    """Propose a similar existing label value for `nodeSelector`, or else to label `node`."""
    (value,) = wanted.values
    close = get_close_matches(value, set(cluster.domains(wanted.key).values()) - {value}, 1)
    return change.correct(wanted, close[0]) if close else change.label(node, wanted)


def _unmet(
    requirements: Sequence[LabelSelectorRequirement], labels: Mapping[str, str]
) -> list[LabelSelectorRequirement]:
    return [
        each
        for each in requirements
        if not selector_from({}, ((each.key, each.operator, each.values),)).matches(labels)
    ]


def _values(key: str, cluster: Cluster) -> str:
    """Return a sentence that lists the first few values of the label `key` on the nodes."""
    values = sorted(set(cluster.domains(key).values()))
    if not values:
        return f"no node has the label {key}"
    more = ", ..." if len(values) > MAX_VALUES else ""
    return f"nodes have {key}={', '.join(values[:MAX_VALUES])}{more}"


# -- relations to other pods -------------------------------------------------------------


def _skewed(pod: PodInfo, info: NodeInfo, cluster: Cluster, no: Rejection) -> list[Obstacle]:
    found = []
    for constraint in pod.pod.spec.topology_spread_constraints:
        spec = replace(pod.pod.spec, topology_spread_constraints=[constraint])
        alone = PodInfo.of(replace(pod.pod, spec=spec))
        fits = PodTopologySpread().pre_filter(alone, cluster)
        if fits is None or fits(info) is None:
            continue
        key, domain = constraint.topology_key, cluster.domains(constraint.topology_key)
        what, number = f"node label {key} is missing", "a spread constraint names it"
        if info.name in domain:
            what = f"too many matching pods in the same {key}"
            number = f"maxSkew is {constraint.max_skew}, the node is in {domain[info.name]}"
        found.append(Obstacle(no.plugin, what, number, change.spread_softly(constraint)))
    return found


def _related(pod: PodInfo, info: NodeInfo, cluster: Cluster, no: Rejection) -> list[Obstacle]:
    (reason,) = no.reasons
    if reason == NOT_NEAR:
        wanted = ", ".join(_term_text(term) for term in pod.terms.near)
        what = f"no pod matches its podAffinity ({wanted})"
        return [Obstacle(no.plugin, what, "", change.prefer("podAffinity"))]
    if reason == NOT_APART:
        for term in pod.terms.apart:
            there = [
                p for p in _beside(term.topology_key, info, cluster) if is_about(term, p, cluster)
            ]
            if there:
                what = f"podAntiAffinity keeps it away from pods {_term_text(term)}"
                relaxed = change.prefer("podAntiAffinity")
                return [Obstacle(no.plugin, what, f"such as {there[0].key}", relaxed)]
        return []
    for key in sorted({term.topology_key for term in cluster.keeping_apart}):
        for other in _beside(key, info, cluster):
            terms = [term for term in other.terms.apart if term.topology_key == key]
            if any(is_about(term, pod, cluster) for term in terms):
                return [Obstacle(no.plugin, "podAntiAffinity of a pod there", f"of {other.key}")]
    return []


def _beside(key: str, info: NodeInfo, cluster: Cluster) -> Iterator[PodInfo]:
    """Yield the pods on all nodes that share the node `info`'s value of the label `key`."""
    domains = cluster.domains(key)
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
    Mapping[str, Callable[[PodInfo, NodeInfo, Cluster, Rejection], Sequence[Obstacle]]]
] = {
    "NodeUnschedulable": _cordoned,
    "TaintToleration": _tainted,
    "NodeAffinity": _unlike,
    "NodePorts": _port_taken,
    "NodeResourcesFit": _crowded,
    "PodTopologySpread": _skewed,
    "InterPodAffinity": _related,
}
