"""Decides on which nodes a DaemonSet's pods belong, and builds those pods. Pure.

Each pod names its node in a node affinity on the field `metadata.name`; the scheduler binds it
there once the node has room. The pod tolerates the taints for node problems, so that neither an
unreachable node nor resource pressure evicts it. Source: kubernetes
`pkg/controller/daemon/util/daemonset_util.go`.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from wherry.api import Json
from wherry.api.kinds import DAEMON_SET
from wherry.api.objects import (
    Node,
    Pod,
    PodSpec,
    Taint,
    Toleration,
)
from wherry.controllers.views import DaemonSet
from wherry.controllers.workload.revision_history import POD_REVISION
from wherry.controllers.workload.template import new_pod

NAME_FIELD: Final = "metadata.name"
_REQUIRED: Final = "requiredDuringSchedulingIgnoredDuringExecution"
_TOLERATED: Final = (
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
)
_TOLERATED_ON_HOST_NETWORK: Final = ("node.kubernetes.io/network-unavailable", "NoSchedule")


def daemon_tolerations(spec: Mapping[str, Any]) -> list[Json]:
    """Return the tolerations of the pod `spec`, plus the standard tolerations of daemon pods.

    A standard toleration replaces the template's with the same key and effect, because
    `tolerationSeconds` would evict the pod from the only node that it may run on.
    """
    own: list[Json] = list(spec.get("tolerations") or ())
    always = [*_TOLERATED, *([_TOLERATED_ON_HOST_NETWORK] if spec.get("hostNetwork") else [])]
    kept = [t for t in own if (t.get("key"), t.get("effect")) not in always or t.get("value")]
    return [
        *kept,
        *({"key": key, "operator": "Exists", "effect": effect} for key, effect in always),
    ]


def build_daemon_pod(ds: DaemonSet, node: str, revision_hash: str) -> Json:
    """Build the DaemonSet's pod for one node."""
    spec: Mapping[str, Any] = ds.spec.template.get("spec") or {}
    affinity = spec.get("affinity") or {}
    only = {"matchFields": [{"key": NAME_FIELD, "operator": "In", "values": [node]}]}
    on_node = {**(affinity.get("nodeAffinity") or {}), _REQUIRED: {"nodeSelectorTerms": [only]}}
    return new_pod(
        DAEMON_SET,
        ds.metadata,
        ds.spec.template,
        labels={POD_REVISION: revision_hash},
        spec={
            "affinity": {**affinity, "nodeAffinity": on_node},
            "tolerations": daemon_tolerations(spec),
        },
    )


def target_node(pod: Pod) -> str:
    """Return the node that a daemon runs on or is meant for, "" if it names none."""
    if pod.spec.node_name:
        return pod.spec.node_name
    affinity = pod.spec.affinity.node_affinity if pod.spec.affinity is not None else None
    required = affinity.required if affinity is not None else None
    for term in required.node_selector_terms if required is not None else ():
        for field in term.match_fields:
            if (field.key, field.operator, len(field.values)) == (NAME_FIELD, "In", 1):
                return field.values[0]
    return ""


@dataclass(frozen=True, slots=True)
class NodeFit:
    """Whether a node should get a DaemonSet's pod, and whether an existing pod may stay there."""

    wanted: bool
    may_stay: bool


def compile_node_fit(template: Mapping[str, Any]) -> Callable[[Node], NodeFit]:
    """Compile a DaemonSet's pod template into a function that returns a node's `NodeFit`.

    An untolerated NoSchedule taint only keeps new pods away; an untolerated NoExecute taint also
    removes running pods.
    """
    raw = template.get("spec") or {}
    spec = msgspec.convert({**raw, "tolerations": daemon_tolerations(raw)}, PodSpec)
    labels = spec.node_selector.items()
    affinity = spec.affinity.node_affinity if spec.affinity is not None else None
    required = affinity.required if affinity is not None else None
    terms = None if required is None else [t.compiled() for t in required.node_selector_terms]

    def node_fit(node: Node) -> NodeFit:
        meta = node.metadata
        if spec.node_name not in ("", meta.name) or not labels <= meta.labels.items():
            return NodeFit(wanted=False, may_stay=False)
        if terms is not None and not any(matches(node.metadata) for matches in terms):
            return NodeFit(wanted=False, may_stay=False)
        effects = {t.effect for t in node.spec.taints if not _is_tolerated(spec.tolerations, t)}
        return NodeFit(
            wanted=effects.isdisjoint(("NoSchedule", "NoExecute")),
            may_stay="NoExecute" not in effects,
        )

    return node_fit


def _is_tolerated(own: Sequence[Toleration], taint: Taint) -> bool:
    return any(toleration.tolerates(taint) for toleration in own)
