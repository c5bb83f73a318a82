"""Reports the sidecars and mesh policies that remain after the mesh add-on is disabled.

The add-on's own process has ended by then, and its last statuses say Accepted. So the controller
manager of each master without the add-on reports a problem, which `wherry up` and `wherry status`
print. Once the add-on's objects are pruned, it also corrects those statuses. Several masters may do
so at once: each write carries the resourceVersion, and they all write the same.
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec
import orjson

from wherry.api import kinds, mesh
from wherry.api.clock import Clock
from wherry.api.conditions import transition_time
from wherry.api.errors import ConflictError, NotFoundError, StatusError, UnavailableError
from wherry.api.gateway import HTTP_ROUTE, Object
from wherry.api.kinds import Kind
from wherry.api.objects import Meta
from wherry.client.api import Api

log = logging.getLogger(__name__)
_POLICIES: Final = (mesh.PEER_AUTHENTICATION, mesh.AUTHORIZATION_POLICY)
_ROUTES: Final = (mesh.VIRTUAL_SERVICE, mesh.DESTINATION_RULE, HTTP_ROUTE)
_RUNNING_SIDECARS: Final = {
    "labels": mesh.SIDECAR_LABEL,
    "fields": "status.phase!=Succeeded,status.phase!=Failed",
}
_MESSAGE: Final = "the add-on mesh is off; only existing sidecars keep their last configuration"
_LOOK_S: Final = 10.0
_IDLE_LOOK_S: Final = 60.0
_RETRY_S: Final = 2.0


class MeshLeftoverReporter:
    """Reports sidecars and policies that remain while the mesh add-on is off.

    `manifests` is the master's directory, which has the add-ons' manifests.
    """

    def __init__(self, manifests: Path, api: Api, clock: Clock) -> None:
        self._manifest = manifests / "wherry-mesh.yaml"
        self._api = api
        self._clock = clock
        self._problem: str | None = None

    def leftovers_message(self) -> str | None:
        """Return a message about leftover sidecars and policies, with the remedy; None if none."""
        return self._problem

    async def run(self) -> None:
        """Check regularly for remains of the mesh.

        This returns at once if the add-on is on, and otherwise when nothing remains.
        """
        with suppress(OSError):
            if mesh.BINDING.encode() in self._manifest.read_bytes():
                return
        while True:
            try:
                if not await self._check_leftovers():
                    return
                pause_s = _LOOK_S if self._problem else _IDLE_LOOK_S
            except (StatusError, UnavailableError) as error:
                log.debug("cannot look for leftover mesh objects: %s", error)
                pause_s = _RETRY_S
            except Exception:  # a status may hold anything, and must not end the controllers
                log.exception("cannot look for leftover mesh objects")
                pause_s = _IDLE_LOOK_S
            await asyncio.sleep(pause_s)

    async def _check_leftovers(self) -> bool:
        """Check once for leftovers of the mesh, and mark its objects as not Accepted.

        Return whether the cluster still has sidecars or the add-on's CustomResourceDefinitions.
        """
        definition = await self._get(kinds.CUSTOM_RESOURCE_DEFINITION, _POLICIES[1].qualified)
        defined = definition is not None and mesh.is_own_definition(definition.metadata)
        found = {kind: await self._list(kind) for kind in (*_POLICIES, *_ROUTES) if defined}
        pods = await self._list(kinds.POD, **_RUNNING_SIDECARS)
        self._problem = _format_leftovers(
            pods, [e for kind in _POLICIES for e in found.get(kind, ())]
        )
        if defined and await self._get(kinds.CLUSTER_ROLE_BINDING, mesh.BINDING) is None:
            for kind, objects in found.items():
                for each in objects:
                    await self._mark_not_accepted(kind, each)
        return defined or bool(pods)

    async def _get(self, kind: Kind, name: str) -> Meta | None:
        try:
            return msgspec.json.decode(await self._api.get(kind, name), type=Meta)
        except NotFoundError:
            return None

    async def _list(self, kind: Kind, *, labels: str = "", fields: str = "") -> list[Object]:
        try:
            page = await self._api.list(kind, labels=labels, fields=fields, cached=True)
        except NotFoundError:
            return []
        return [msgspec.json.decode(each, type=Object) for each in page.items]

    async def _mark_not_accepted(self, kind: Kind, obj: Object) -> None:
        meta = obj.metadata
        if (status := _not_accepted_status(kind, obj, self._clock.now())) != obj.status:
            body = {"metadata": {"resourceVersion": meta.resource_version}, "status": status}
            with suppress(ConflictError, NotFoundError):
                await self._api.patch(
                    kind, meta.name, orjson.dumps(body), meta.namespace, subresource="status"
                )


def _not_accepted_status(kind: Kind, obj: Object, now: float) -> dict[str, Any]:
    """Return a mesh object's status with Accepted=False, because the add-on is off.

    In an HTTPRoute, only the `parents` entries of the mesh's controller change.
    """

    def with_not_accepted(part: dict[str, Any]) -> dict[str, Any]:
        before = next((c for c in part.get("conditions", ()) if c.get("type") == "Accepted"), None)
        condition = {
            "type": "Accepted",
            "status": "False",
            "reason": mesh.OFF,
            "message": _MESSAGE,
            "observedGeneration": obj.metadata.generation,
            "lastTransitionTime": transition_time(before, "False", now),
        }
        return part | {"conditions": [condition]}

    if kind != HTTP_ROUTE:
        return with_not_accepted(obj.status)
    given = obj.status.get("parents", ())
    parents = [with_not_accepted(e) if e["controllerName"] == mesh.CONTROLLER else e for e in given]
    return obj.status | {"parents": parents} if parents else obj.status


def _format_leftovers(pods: Sequence[Object], policies: Sequence[Object]) -> str | None:
    said = [
        f"{what} ({len(found)}, such as {min(each.metadata.key for each in found)}) {effect}"
        for found, what, effect in (
            (pods, "pods with a sidecar", "get no new endpoints or certificates"),
            (policies, "policies of the mesh", "protect no new pod"),
        )
        if found
    ]
    if not said:
        return None
    return f"this master runs without --enable mesh, so {', and '.join(said)}; {mesh.OFF_REMEDY}"
