"""Builders of DaemonSets, StatefulSets, their revisions and nodes, for the controllers' tests."""

from collections.abc import Iterable, Sequence
from typing import Any

import orjson

from support.objects.workloads import Json, meta, owner, pod, template, view
from wherry.api.kinds import Kind
from wherry.api.objects import Node, ObjectMeta, Pod
from wherry.control.framework import Action, Create, Delete, Emit, Patch
from wherry.controllers.views import ControllerRevision
from wherry.controllers.workload.revision_history import (
    POD_REVISION,
    RevisionHistory,
    ensure_current_revision,
)


def revision(
    kind: Kind, number: int, image: str, *, hash_label: str = POD_REVISION
) -> ControllerRevision:
    """Return the revision that the controller of `web` makes of a template."""
    of = template(image)
    made = ensure_current_revision(
        kind,
        view(ObjectMeta, meta("web")),
        of,
        RevisionHistory(None, [], []),
        hash_label=hash_label,
        collision_count=0,
    )
    assert isinstance(made, Create)
    body: Json = orjson.loads(orjson.dumps(made.body))
    body["metadata"] |= {"uid": f"uid-{body['metadata']['name']}", "resourceVersion": "1"}
    return view(ControllerRevision, {**body, "revision": number})


def node(name: str, *taints: tuple[str, str], **labels: str) -> Node:
    """Return a node with taints (key, effect)."""
    spec = {"taints": [{"key": key, "effect": effect} for key, effect in taints]}
    return view(Node, {"metadata": meta(name, labels=labels), "spec": spec})


def owned(kind: str, name: str, of: str, **fields: Any) -> Pod:
    """Return a pod of the set `web`, made from the revision whose label value is `of`."""
    labels = {"app": "web", POD_REVISION: of}
    return pod(name, labels=labels, **{"ownerReferences": [owner(kind, "web")], **fields})


def brief(actions: Iterable[Action]) -> list[object]:
    """Say what the actions do, without their bodies."""
    return [said for action in actions if (said := _say(action)) is not None]


def _say(action: Action) -> object:
    match action:
        case Create(kind=kind, body=body):
            return "create", kind.kind, body["metadata"].get("name", "")
        case Delete(name=name):
            return "delete", name
        case Patch(subresource="status"):
            return None
        case Patch(name=name):
            return "patch", name
        case Emit(reason=reason):
            return reason
        case _:
            raise AssertionError(action)


def status_of(actions: Sequence[Action]) -> Json:
    """Return the counters that the pass writes, {} if it writes none."""
    for action in actions:
        if isinstance(action, Patch) and action.subresource == "status":
            return {k: v for k, v in action.body["status"].items() if v is not None}
    return {}
