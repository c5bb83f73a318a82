"""Writes the scheduler's results: bindings, the reasons of pending pods, and evictions."""

from collections.abc import Sequence
from typing import Any

import msgspec
import orjson

from wherry.api.conditions import find, transition_time, without
from wherry.api.errors import ConflictError
from wherry.api.kinds import NODE, POD
from wherry.api.objects import Condition
from wherry.client.api import Api
from wherry.scheduler.cache.node_info import PodInfo
from wherry.scheduler.views import Pod


class DefaultBinder:
    """Binds through the `binding` subresource, which refuses a pod that is bound already."""

    def __init__(self, api: Api) -> None:
        self._api = api

    async def bind(self, pod: PodInfo, node: str) -> None:
        """Bind the pod, unless it was replaced by a pod with another uid.

        Raises:
            StatusError: the server refused: it is gone, or bound already.
            UnavailableError: it may or may not have happened.
        """
        meta = pod.pod.metadata
        body = {
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": meta.name, "namespace": meta.namespace, "uid": meta.uid},
            "target": {"apiVersion": NODE.api_version, "kind": NODE.kind, "name": node},
        }
        await self._api.create(
            POD, orjson.dumps(body), meta.namespace, name=meta.name, subresource="binding"
        )


async def set_unschedulable(
    api: Api, pod: PodInfo, message: str, now: float, *, nominated: str = ""
) -> None:
    """Set PodScheduled=False and `nominatedNodeName` in a pod's status, unless both are set."""
    meta = pod.pod.metadata
    status = pod.pod.status
    new = Condition(type="PodScheduled", status="False", reason="Unschedulable", message=message)
    conditions = _with_condition(new, status.conditions, now)
    if conditions is None and status.nominated_node_name == nominated:
        return
    patch: dict[str, Any] = {"nominatedNodeName": nominated or None}
    if conditions is not None:
        seen = {"observedGeneration": meta.generation}
        patch["conditions"] = [c | seen if c["type"] == new.type else c for c in conditions]
    body = {"metadata": {"uid": meta.uid}, "status": patch}
    await api.patch(POD, meta.name, orjson.dumps(body), meta.namespace, subresource="status")


async def is_still_unbound(api: Api, info: PodInfo) -> bool:
    """Tell whether a pod is still active and unbound, by a GET: the cache may be stale.

    Raises:
        StatusError: the server refused; `NotFoundError` where the pod is gone.
        UnavailableError: no server answers.
    """
    meta = info.pod.metadata
    live = msgspec.json.decode(await api.get(POD, meta.name, meta.namespace), type=Pod)
    return live.metadata.uid == meta.uid and live.active and not live.spec.node_name


async def evict(api: Api, victim: PodInfo, scheduler_name: str, now: float) -> None:
    """Preempt a pod: add the condition DisruptionTarget for its controller, then delete it.

    Raises:
        StatusError: the server refused; `NotFoundError` where the pod is gone.
        UnavailableError: it may or may not have happened.
    """
    meta = victim.pod.metadata
    reason = Condition(
        type="DisruptionTarget",
        status="True",
        reason="PreemptionByScheduler",
        observed_generation=meta.generation,
        message=f"{scheduler_name}: preempting to accommodate a higher priority pod",
    )
    while True:  # the agent may write conditions of its own meanwhile
        live = msgspec.json.decode(await api.get(POD, meta.name, meta.namespace), type=Pod)
        conditions = _with_condition(reason, live.status.conditions, now)
        if live.metadata.uid != meta.uid or conditions is None:
            break
        version = {"uid": meta.uid, "resourceVersion": live.metadata.resource_version}
        body = orjson.dumps({"metadata": version, "status": {"conditions": conditions}})
        try:
            await api.patch(POD, meta.name, body, meta.namespace, subresource="status")
        except ConflictError:
            continue
        break
    await api.delete(POD, meta.name, meta.namespace, uid=meta.uid)


def _with_condition(
    new: Condition, conditions: Sequence[Condition], now: float
) -> list[Any] | None:
    """Return `conditions` with `new` set, as JSON; None if status and message are unchanged."""
    old = find(conditions, new.type)
    if old is not None and (old.status, old.message) == (new.status, new.message):
        return None
    dated = msgspec.structs.replace(new, last_transition_time=transition_time(old, new.status, now))
    return [_to_json(condition) for condition in (*without(conditions, new.type), dated)]


def _to_json(condition: Condition) -> dict[str, Any]:
    return {key: value for key, value in msgspec.to_builtins(condition).items() if value}
