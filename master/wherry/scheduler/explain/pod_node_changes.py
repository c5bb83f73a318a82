"""Changes to a pod or a node that `wherry why` may propose for an unschedulable pod. Pure.

A change is made on a copy of the object, so that the plugins can be asked whether it is enough
(`wherry.scheduler.explain.minimal_change_search`).
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from msgspec.structs import replace

from wherry.api import Json
from wherry.api.objects import LabelSelectorRequirement, ResourceRequirements, Taint, Toleration
from wherry.api.selectors import format_requirement
from wherry.scheduler.cache.resource import CPU, EPHEMERAL, MEMORY, parse_amount
from wherry.scheduler.views import Affinity, Node, Pod, TopologySpreadConstraint

SPELLING: Final = 1.0
TOLERATION: Final = 1.5
OTHER_PORT: Final = 2.0
UNCORDON: Final = 2.0
LABEL: Final = 2.5
ANOTHER_NODE: Final = 3.0
RELAX: Final = 3.5
RECOVERY: Final = 4.0
"""What changes cost, by how much a user gives up or has to do. To request less costs 1 to 4, by the
share of the request that has to go."""

CORDONED: Final = "node.kubernetes.io/unschedulable"
NODE_STATES: Final = {
    "node.kubernetes.io/not-ready": "is Ready",
    "node.kubernetes.io/unreachable": "answers again",
    "node.kubernetes.io/out-of-service": "is back in service",
    "node.kubernetes.io/network-unavailable": "has a network",
    "node.kubernetes.io/memory-pressure": "has free memory",
    "node.kubernetes.io/disk-pressure": "has free disk space",
    "node.kubernetes.io/pid-pressure": "has free process IDs",
}
"""Taints that report a node's state, each with its remedy. Tolerating them does not help."""
_CONTROL_PLANE: Final = frozenset(
    ("node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master")
)
_PASSING_TAINT: Final = re.compile(
    r"uninitialized|not-ready|unregistered|ToBeDeleted|disrupt|terminat|shutdown", re.IGNORECASE
)
"""Taints of a node that a controller prepares or removes. A pod that tolerated one would fail."""
_OWNED_LABELS: Final = ("kubernetes.io", "k8s.io")
"""Labels of these domains state facts about a node, so no proposal changes them."""


_REQUIRED: Final = "requiredDuringSchedulingIgnoredDuringExecution"
_PREFERRED: Final = "preferredDuringSchedulingIgnoredDuringExecution"
_CROWDED: Final = "one failure may then take several replicas down"


def _same_pod(pod: Pod) -> Pod:
    return pod


def _same_node(node: Node) -> Node:
    return node


@dataclass(frozen=True, slots=True)
class ProposedChange:
    """A proposed change to a pod or a node that could make the pod schedulable.

    Attributes:
        text: Such as `lower the CPU request from 1.5 to 1`.
        cost: See the constants of this module.
        pod: Returns the pod with the change.
        node: Returns the node with the change.
        patch: Returns the strategic merge patch for a pod's spec; empty if it has no one patch.
        node_patch: The patch for the Node.
        command: The arguments of the kubectl command that sends `node_patch`.
        caution: Which protection the change weakens.
        adds_node: The change is tried on an existing node, and asks for a new one like it.
        shared: Returns the change that makes room for this many such pods, if that differs.
    """

    text: str
    cost: float
    pod: Callable[[Pod], Pod] = _same_pod
    node: Callable[[Node], Node] = _same_node
    patch: Callable[[Json], Json] = lambda _: {}
    node_patch: Json | None = None
    command: tuple[str, ...] = ()
    caution: str = ""
    adds_node: bool = False
    shared: "Callable[[int], ProposedChange] | None" = None

    @property
    def is_pod_change(self) -> bool:
        """Tell whether the change is to the pod rather than to a node."""
        return self.pod is not _same_pod


def _with_spec(pod: Pod, **fields: object) -> Pod:
    return replace(pod, spec=replace(pod.spec, **fields))


# -- of the pod --------------------------------------------------------------------------


def propose_toleration(taint: Taint) -> ProposedChange:
    """Propose to add a toleration for `taint` to the pod."""

    def apply_to_pod(pod: Pod) -> Pod:
        new = Toleration(key=taint.key, operator="Exists", effect=taint.effect)
        return _with_spec(pod, tolerations=[*pod.spec.tolerations, new])

    if _PASSING_TAINT.search(taint.key):
        text = f"wait for the controller of the taint {taint.key} to finish with the node"
        if taint.key.endswith("/uninitialized"):
            text = (
                f"start or repair the cloud controller manager, which removes the taint {taint.key}"
            )
        return ProposedChange(text, RECOVERY, node=partial(_without_taint, taint=taint))
    cost = RECOVERY if taint.key in _CONTROL_PLANE else TOLERATION
    new = {"key": taint.key, "operator": "Exists", "effect": taint.effect}
    return ProposedChange(
        f"add a toleration for taint {taint_text(taint)}",
        cost,
        pod=apply_to_pod,
        patch=lambda spec: {"tolerations": [*spec.get("tolerations", ()), new]},
        caution="the taint may reserve that node for other pods",
    )


def taint_text(taint: Taint) -> str:
    """Return `key=value:effect`, as kubectl writes it."""
    return f"{taint.key}{'=' if taint.value else ''}{taint.value}:{taint.effect}"


def propose_lower_request(name: str, requested: int, lacking: int) -> ProposedChange:
    """Propose to lower the pod's request for the resource `name`.

    The request is now `requested`. It is lowered by `lacking`, which is rounded up first.
    """
    step = max(1, _display_unit(name, lacking)[0] // 100)
    less = min(requested, -(-lacking // step) * step)

    def apply_to_pod(pod: Pod) -> Pod:
        overhead = parse_amount(name, str(pod.spec.overhead.get(name, 0)))
        rest = max(0, requested - less - overhead)
        own = pod.spec.resources or ResourceRequirements()
        requests = {**own.requests, name: f"{rest}m" if name == CPU else str(rest)}
        return _with_spec(pod, resources=replace(own, requests=requests))

    def build_patch(spec: Json) -> Json:
        def container_request(container: Json) -> int:
            own = container.get("resources", {})
            return parse_amount(
                name, str((own.get("limits", {}) | own.get("requests", {})).get(name, 0))
            )

        largest = max(spec["containers"], key=container_request)
        is_whole = sum(map(container_request, spec["containers"])) == requested
        if (
            name not in (CPU, MEMORY, EPHEMERAL)
            or not is_whole
            or container_request(largest) <= less
        ):
            return {}
        requests = {name: _format_rounded_down(name, container_request(largest) - less)}
        return {"containers": [{"name": largest["name"], "resources": {"requests": requests}}]}

    def split_among_pods(count: int) -> ProposedChange:
        return propose_lower_request(name, requested, requested - (requested - lacking) // count)

    what = "CPU" if name == CPU else name
    text = (
        f"lower the {what} request from {amount_text(name, requested)} to "
        f"{_format_rounded_down(name, requested - less)}"
    )
    if less == requested:
        text = f"remove the {what} request"
    caution = f"the pod is then guaranteed less {what} than its author asked for"
    return ProposedChange(
        text,
        1 + 3 * less / requested,
        pod=apply_to_pod,
        patch=build_patch,
        caution=caution,
        shared=split_among_pods,
    )


def _format_rounded_down(name: str, value: int) -> str:
    """Return a quantity that is not above `value`, without a fraction of a byte."""
    size, suffix = _display_unit(name, value)
    if size > 1 << 20 and value % size:
        size, suffix = _display_unit(name, size - 1)
    return amount_text(name, value) if name == CPU else f"{value // size}{suffix}"


_UNITS: Final = ((1 << 40, "Ti"), (1 << 30, "Gi"), (1 << 20, "Mi"), (1 << 10, "Ki"))


def _display_unit(name: str, value: int) -> tuple[int, str]:
    """Return (size, suffix) of the unit for showing `value` of the resource `name`."""
    if name == CPU:
        return 1000, ""
    if name in (MEMORY, EPHEMERAL) or name.startswith("hugepages-"):
        return next((unit for unit in _UNITS if value >= unit[0]), (1, ""))
    return 1, ""


def amount_text(name: str, value: int) -> str:
    """Return an amount of a resource as a short quantity: `0.5`, `1.25Gi`."""
    size, suffix = _display_unit(name, value)
    digits = 3 if name == CPU else 2
    number = f"{value / size:.{digits}f}"
    return number.rstrip("0").rstrip(".") + suffix


def propose_other_host_port(number: int) -> ProposedChange:
    """Propose that the pod stops using the host port `number`."""
    return ProposedChange(
        f"use a hostPort other than {number}", OTHER_PORT, pod=partial(without_port, number=number)
    )


def without_port(pod: Pod, number: int) -> Pod:
    """Return a copy of `pod` without the container ports that use the host port `number`."""
    containers = [
        replace(c, ports=[p for p in c.ports if (p.host_port or p.container_port) != number])
        for c in pod.spec.containers
    ]
    return _with_spec(pod, containers=containers)


def propose_selector_correction(
    requirement: LabelSelectorRequirement, value: str
) -> ProposedChange:
    """Propose to replace a misspelt value in the pod's `nodeSelector` with `value`."""

    def apply_to_pod(pod: Pod) -> Pod:
        return _with_spec(pod, node_selector={**pod.spec.node_selector, requirement.key: value})

    text = f"change nodeSelector {requirement_text(requirement)} to {value}"
    return ProposedChange(
        text, SPELLING, pod=apply_to_pod, patch=lambda _: {"nodeSelector": {requirement.key: value}}
    )


def propose_dropping_requirement(requirement: LabelSelectorRequirement) -> ProposedChange:
    """Propose to drop `requirement` from the pod's `nodeSelector` or node affinity."""

    def apply_to_pod(pod: Pod) -> Pod:
        spec = pod.spec
        selector = {k: v for k, v in spec.node_selector.items() if k != requirement.key}
        if spec.node_selector != selector or spec.affinity is None:
            return _with_spec(pod, node_selector=selector)
        return _with_spec(pod, affinity=replace(spec.affinity, node_affinity=None))

    def build_patch(spec: Json) -> Json:
        is_selector = requirement.key in spec.get("nodeSelector", ())
        return {"nodeSelector": {requirement.key: None}} if is_selector else {}

    text = f"stop requiring the node label {requirement_text(requirement)}"
    caution = "the pod may then run on nodes that its author ruled out"
    return ProposedChange(text, RELAX, pod=apply_to_pod, patch=build_patch, caution=caution)


def requirement_text(requirement: LabelSelectorRequirement) -> str:
    """Format a label requirement in the selector syntax of `kubectl get -l`."""
    single = requirement.operator == "In" and len(requirement.values) == 1
    operator = "Equals" if single else requirement.operator
    return format_requirement(requirement.key, operator, requirement.values, ", ")


def propose_schedule_anyway(constraint: TopologySpreadConstraint) -> ProposedChange:
    """Propose to make a topology spread constraint `ScheduleAnyway`."""

    def apply_to_pod(pod: Pod) -> Pod:
        others = [c for c in pod.spec.topology_spread_constraints if c != constraint]
        return _with_spec(pod, topology_spread_constraints=others)

    def build_patch(spec: Json) -> Json:
        soft = {"topologyKey": constraint.topology_key, "whenUnsatisfiable": "ScheduleAnyway"}
        keys = [each["topologyKey"] for each in spec.get("topologySpreadConstraints", ())]
        return (
            {"topologySpreadConstraints": [soft]}
            if keys.count(constraint.topology_key) == 1
            else {}
        )

    text = f"set whenUnsatisfiable to ScheduleAnyway in the constraint on {constraint.topology_key}"
    return ProposedChange(text, RELAX, pod=apply_to_pod, patch=build_patch, caution=_CROWDED)


def propose_preferred_affinity(field: str) -> ProposedChange:
    """Propose to make `podAffinity` or `podAntiAffinity` preferred instead of required."""

    def apply_to_pod(pod: Pod) -> Pod:
        affinity = pod.spec.affinity or Affinity()
        if field == "podAffinity":
            return _with_spec(pod, affinity=replace(affinity, pod_affinity=None))
        return _with_spec(pod, affinity=replace(affinity, pod_anti_affinity=None))

    def build_patch(spec: Json) -> Json:
        own = spec.get("affinity", {}).get(field, {})
        terms = [{"weight": 100, "podAffinityTerm": each} for each in own.get(_REQUIRED, ())]
        moved = {_REQUIRED: None, _PREFERRED: [*own.get(_PREFERRED, ()), *terms]}
        return {"affinity": {field: moved}} if terms else {}

    caution = (
        _CROWDED if field == "podAntiAffinity" else "the pod may then run apart from those pods"
    )
    return ProposedChange(
        f"make {field} preferred instead of required",
        RELAX,
        pod=apply_to_pod,
        patch=build_patch,
        caution=caution,
    )


# -- of a node ---------------------------------------------------------------------------


def propose_uncordon(name: str) -> ProposedChange:
    """Propose to uncordon the node `name`."""

    def apply_to_node(node: Node) -> Node:
        taints = [taint for taint in node.spec.taints if taint.key != CORDONED]
        return replace(node, spec=replace(node.spec, unschedulable=False, taints=taints))

    return ProposedChange(
        f"uncordon node {name}",
        UNCORDON,
        node=apply_to_node,
        node_patch={"spec": {"unschedulable": None}},
        command=("uncordon", f"node/{name}"),
        caution="the node may be cordoned for maintenance",
    )


def propose_node_recovery(name: str, taint: Taint) -> ProposedChange:
    """Propose to wait until the node `name` recovers from the condition that `taint` reports."""
    text = f"wait until node {name} {NODE_STATES[taint.key]}"
    return ProposedChange(text, RECOVERY, node=partial(_without_taint, taint=taint))


def _without_taint(node: Node, taint: Taint) -> Node:
    taints = [other for other in node.spec.taints if other != taint]
    return replace(node, spec=replace(node.spec, taints=taints))


def propose_one_pod_fewer(name: str, pods: int) -> ProposedChange:
    """Propose to take one pod off the node `name`, which has reached its pod limit."""

    def apply_to_node(node: Node) -> Node:
        allocatable = {**node.status.allocatable, "pods": str(pods + 1)}
        return replace(node, status=replace(node.status, allocatable=allocatable))

    return ProposedChange(f"remove one pod from node {name}", ANOTHER_NODE, node=apply_to_node)


def propose_node_label(name: str, requirement: LabelSelectorRequirement) -> ProposedChange:
    """Propose a node like `name` that meets `requirement`.

    There is no command: a label may stand for a node's group or hardware, and other pods rely on
    it. Propose to drop the requirement instead if its operator is neither In nor Exists, or if the
    label is under `kubernetes.io` or `k8s.io` and so states a fact about the node.
    """
    domain, _, _ = requirement.key.rpartition("/")
    if requirement.operator not in ("In", "Exists") or domain.endswith(_OWNED_LABELS):
        return propose_dropping_requirement(requirement)
    value = requirement.values[0] if requirement.values else "true"

    def apply_to_node(node: Node) -> Node:
        labels = {**node.metadata.labels, requirement.key: value}
        return replace(node, metadata=replace(node.metadata, labels=labels))

    pair = f"{requirement.key}={value}"
    return ProposedChange(
        f"provide a node like {name} with the label {pair}",
        LABEL,
        node=apply_to_node,
        adds_node=True,
    )
