"""A control plane in the test's event loop, with the default rights, for stories about volumes."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from random import Random
from typing import Any

import orjson

from support.apiserver import registry_world
from support.controllers.default_rights import MANAGER, Rights, user_named
from support.waiting import eventually
from wherry.api import kinds
from wherry.api.kinds import Kind
from wherry.apiserver.access.authentication.tokens import TokenConfig
from wherry.apiserver.access.authorization.node_graph import NodeGraph
from wherry.apiserver.registry.config import RegistryConfig
from wherry.apiserver.registry.local_api import LocalApi
from wherry.controllers.catalogue import CONTROLLERS
from wherry.controllers.component import ControllerManager
from wherry.controllers.config import ControllerManagerConfig
from wherry.pki.certificates import create_signing_key
from wherry.scheduler.component import Scheduler, SchedulerConfig

Json = dict[str, Any]
CLAIM = kinds.PERSISTENT_VOLUME_CLAIM
VOLUME = kinds.PERSISTENT_VOLUME
_WORDS = ("volume", "csi", "local-path", "serviceaccount-c", "root-ca", "node-lifecycle")


def claim_spec(size: str = "1Gi", **more: Any) -> Json:
    return {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}, **more}


class Masters:
    """Objects are in the namespace default; `node_api` is that of node n1."""

    def __init__(self, world: registry_world.World) -> None:
        self.world = world
        user = "system:node:n1"
        self.node_api = Rights(LocalApi(world.registry, user_named(user)), user, set())
        self.node_api.related = NodeGraph(world.registry.caches).belongs_to_node

    async def create(self, kind: Kind, name: str, **fields: Any) -> Json:
        return await self.world.create(kind, _home(kind), name=name, **fields)

    async def patch(self, kind: Kind, name: str, **fields: Any) -> None:
        await self.world.api.patch(kind, name, orjson.dumps(fields), _home(kind))

    async def delete(self, kind: Kind, name: str) -> None:
        await self.world.api.delete(kind, name, _home(kind))

    async def until(self, kind: Kind, holds: Callable[[list[Json]], Any] = bool) -> list[Json]:
        """Wait until all objects of a kind are so, and return them."""
        seen: dict[str, Any] = {}

        async def found() -> bool:
            seen["events"] = [event["message"] for event in await self.world.objects(kinds.EVENT)]
            seen["objects"] = await self.world.objects(kind)
            return holds(seen["objects"])

        await eventually(found, seen, within_s=120, step_s=0.05)
        return seen["objects"]

    async def none(self, kind: Kind) -> None:
        await self.until(kind, lambda found: not found)

    async def event(self, text: str) -> None:
        await self.until(kinds.EVENT, lambda events: any(text in e["message"] for e in events))


def _home(kind: Kind) -> str:
    return "default" if kind.namespaced else ""


@contextlib.asynccontextmanager
async def masters(
    csi_drivers: dict[str, str] | None = None, now: float = 0.0
) -> AsyncIterator[Masters]:
    """Run the registry, the scheduler and the controllers of volumes.

    `now` sets their clock and seeds the uids. Stories share a node, and its agent ignores a pod
    whose uid is that of a deleted pod which it is still removing.
    """
    tokens = RegistryConfig(tokens=TokenConfig(create_signing_key()))
    seed = int(now * 1000) or 1
    async with registry_world.world(seed=seed, config=tokens) as w, asyncio.TaskGroup() as tasks:
        w.clock.skew_s = now - w.clock.now() if now else 0.0
        for name in ("kube-system", "kube-node-lease"):
            await w.create(kinds.NAMESPACE, name=name)
        here = Masters(w)
        rng = Random(1)
        names = tuple(row.name for row in CONTROLLERS if any(word in row.name for word in _WORDS))
        config = ControllerManagerConfig(
            "m", names, leader_elect=False, root_ca="ca", csi_drivers=csi_drivers or {}
        )
        api = Rights(w.api, MANAGER, here.node_api.lacking)
        manager = ControllerManager(config, api, clock=w.clock, rng=rng, acting_as=api.acting_as)
        scheduler = Scheduler(SchedulerConfig("s"), w.api, clock=w.clock, rng=rng)
        running = [tasks.create_task(each.run()) for each in (manager, scheduler)]
        await here.until(kinds.STORAGE_CLASS)
        yield here
        existing = {each["metadata"]["name"] for each in await w.objects(VOLUME)}
        for task in running:
            task.cancel()
    lacking = [each for each in api.lacking if not _asks_for_missing_object(each[1], existing)]
    assert not lacking, lacking


def _asks_for_missing_object(asked: Any, volumes: set[str]) -> bool:
    """A node asks for its VolumeAttachment early, and whether a deleted volume has come back."""
    if asked.resource == VOLUME.plural:
        return asked.verb == "get" and asked.name not in volumes
    return (asked.verb, asked.resource) == ("get", kinds.VOLUME_ATTACHMENT.plural)
