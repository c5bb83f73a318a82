"""What a user, a workload or a machine does in a story."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from comparelib.controllers import kubelet
from comparelib.controllers.cluster import WATCHED, Stage, path_of
from comparelib.controllers.snapshot import as_text, rank
from wherry.api import Json

Target = str | int
"""An object's name, or its place among the live objects of its kind, counted round and round."""


@dataclass(frozen=True)
class Step:
    """`act` returns the status code of its request, or 0 if there was nothing to send."""

    text: str
    act: Callable[[Stage], Awaitable[int]]


def create(kind: str, name: str, metadata: Json | None = None, **fields: Any) -> Step:
    body = {"metadata": {"name": name, **(metadata or {})}, **fields}
    whole = {"apiVersion": WATCHED[kind].api_version, "kind": kind, **body}
    return Step(
        f"create {kind} {as_text(body)}", lambda stage: stage.send("POST", path_of(kind), whole)
    )


def on_object(
    text: str, kind: str, target: Target, act: Callable[[Stage, Json], Awaitable[int]]
) -> Step:
    """Return a step that calls `act` with the target, if that exists."""

    async def find_and_act(stage: Stage) -> int:
        obj = _find(stage, kind, target)
        return await act(stage, obj) if obj else 0

    return Step(f"{kind} {target}: {text}", find_and_act)


def _find(stage: Stage, kind: str, target: Target) -> Json | None:
    if isinstance(target, str):
        return stage.objects.get((kind, target))
    live = [obj for obj in stage.all_of(kind) if "deletionTimestamp" not in obj["metadata"]]
    if kind == "Pod":
        live = [pod for pod in live if not kubelet.is_finished(pod)]
    live.sort(key=lambda obj: rank(stage.aliases.normalize(obj)))
    return live[target % len(live)] if live else None


def patch(kind: str, target: Target, subresource: str = "", **body: Any) -> Step:
    def act(stage: Stage, obj: Json) -> Awaitable[int]:
        return stage.send("PATCH", path_of(kind, obj["metadata"]["name"] + subresource), body)

    return on_object(f"patch {as_text(body)}", kind, target, act)


def delete(kind: str, target: Target, propagation: str = "Background") -> Step:
    def act(stage: Stage, obj: Json) -> Awaitable[int]:
        path = path_of(kind, obj["metadata"]["name"])
        return stage.send("DELETE", path, {"propagationPolicy": propagation})

    return on_object(f"delete, {propagation}", kind, target, act)


def delete_finished_pods() -> Step:
    path = f"{path_of('Pod')}?fieldSelector=status.phase!=Running,status.phase!=Pending"
    return Step("delete the finished pods", lambda stage: stage.send("DELETE", path))


def evict(target: Target) -> Step:
    def act(stage: Stage, pod: Json) -> Awaitable[int]:
        name = pod["metadata"]["name"]
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        return stage.send("POST", path_of("Pod", f"{name}/eviction"), body)

    return on_object("evict", "Pod", target, act)


def set_ready(kind: str, target: Target, *, ready: bool) -> Step:
    """Change the readiness of a node, or of a running pod."""
    return _report_status(f"ready {ready}", kind, target, kubelet.readiness(ready=ready))


def exit_pod(target: Target, code: int) -> Step:
    return _report_status(f"exit {code}", "Pod", target, kubelet.exited(code))


def _report_status(text: str, kind: str, target: Target, status: Json) -> Step:
    async def act(stage: Stage, obj: Json) -> int:
        if kind == "Pod" and obj["status"]["phase"] != "Running":
            return 0
        return await kubelet.write_status(stage, obj, status)

    return on_object(text, kind, target, act)


def crash_and_delete(target: Target) -> Step:
    """Delete a pod that has been unready for long, so that its Job's back-off is over."""

    async def act(stage: Stage, pod: Json) -> int:
        await kubelet.write_status(stage, pod, kubelet.readiness(ready=False))
        return await stage.send("DELETE", path_of("Pod", pod["metadata"]["name"]))

    return on_object("unready and deleted", "Pod", target, act)


def taint(target: Target, effect: str | None) -> Step:
    """Give a node the taint `reserved`, or take it away."""

    def act(stage: Stage, node: Json) -> Awaitable[int]:
        taints = [each for each in node["spec"].get("taints", ()) if each["key"] != "reserved"]
        if effect:
            taints.append({"key": "reserved", "effect": effect})
        path = path_of("Node", node["metadata"]["name"])
        return stage.send("PATCH", path, {"spec": {"taints": taints or None}})

    return on_object(f"taint {effect}", "Node", target, act)


def set_kubelet(*, stops_slowly: bool = False, stuck_pods: tuple[str, ...] = ()) -> Step:
    async def act(stage: Stage) -> int:
        stage.stops_slowly = stops_slowly
        stage.stuck_pods = set(stuck_pods)
        for pod in stage.all_of("Pod"):
            await kubelet.sync_pod(stage, pod)
        return 0

    return Step(f"kubelet: {stops_slowly=}, {stuck_pods=}", act)


def add_owner(name: str, owner_name: str, *, blocks: bool) -> Step:
    """Make one ConfigMap an owner of another."""

    def act(stage: Stage, owner: Json) -> Awaitable[int]:
        ref = {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "name": owner_name,
            "uid": owner["metadata"]["uid"],
            "blockOwnerDeletion": blocks,
        }
        body = {"metadata": {"ownerReferences": [ref]}}
        return stage.send("PATCH", path_of("ConfigMap", name), body, patch="strategic-merge")

    return on_object(f"owns {name}, {blocks=}", "ConfigMap", owner_name, act)
