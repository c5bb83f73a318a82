"""The registry, the scheduler and the controllers of claims, with their default rights.

Time is virtual. The test plays users, nodes, provisioners and drivers.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from random import Random
from typing import Any

import orjson

from support.apiserver.registry_world import World, in_world
from support.controllers.api_mirror import Mirror
from support.controllers.default_rights import MANAGER, Rights
from support.controllers.unsteady_api import UnsteadyApi
from support.objects.claims import Json, Manifest, manifest
from support.objects.scheduling import node_object
from support.waiting import eventually
from wherry.api import kinds
from wherry.api.kinds import Kind
from wherry.controllers.catalogue import CONTROLLERS
from wherry.controllers.component import ControllerManager
from wherry.controllers.config import ControllerManagerConfig
from wherry.scheduler.component import Scheduler, SchedulerConfig

_OURS = (
    "persistentvolume",
    "ephemeral",
    "volumeattributes",
    "resourceclaim",
    "device-",
    "garbage",
    "resourcequota",
)


class Story:
    """See the module. There are the nodes n1 and n2."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.mirror = Mirror(world.api)
        self.lacking: set[Any] = set()
        self.deaths = 0

    async def create(self, *manifests: Manifest) -> None:
        for kind, obj in manifests:
            namespace = obj["metadata"].get("namespace", "")
            await self.world.api.create(kind, orjson.dumps(obj), namespace)
        await self.settle()

    async def patch(self, kind: Kind, name: str, **body: Any) -> None:
        part = "status" if "status" in body else ""
        await self.world.api.patch(
            kind, name, orjson.dumps(body), _namespace(kind), subresource=part
        )
        await self.settle()

    async def delete(self, kind: Kind, name: str) -> None:
        await self.world.api.delete(kind, name, _namespace(kind), grace_s=0)
        await self.settle()

    async def settle(self) -> None:
        """Let the scheduler's longest back-off pass."""
        await asyncio.sleep(15)

    def field(self, kind: Kind, path: str) -> Json:
        """Return a field of all objects of a kind, by their names."""
        found = {}
        for obj in self.mirror.objects(kind):
            value: Any = obj
            for part in path.split("."):
                value = (value or {}).get(part)
            found[obj["metadata"]["name"]] = value
        return found

    def placed(self) -> Json:
        return self.field(kinds.POD, "spec.nodeName")

    def said(self, name: str) -> str:
        """Return the events about an object, a line each."""
        about = (e for e in self.mirror.objects(kinds.EVENT) if e["involvedObject"]["name"] == name)
        return "\n".join(f"{event['reason']}: {event['message']}" for event in about)

    async def manager(self, api: Any) -> None:
        names = tuple(row.name for row in CONTROLLERS if row.name.startswith(_OURS))
        config = ControllerManagerConfig("m", controllers=names, leader_elect=False)
        rights: Any = Rights(api, MANAGER, self.lacking)
        await ControllerManager(
            config,
            rights,
            clock=self.world.clock,
            rng=Random(self.deaths),
            acting_as=rights.acting_as,
        ).run()

    async def scheduler(self, api: Any) -> None:
        rights: Any = Rights(api, "system:kube-scheduler", self.lacking)
        config = SchedulerConfig("s", leader_elect=False)
        await Scheduler(config, rights, clock=self.world.clock, rng=Random(-self.deaths - 99)).run()

    async def unlucky(self, main: Callable[[Any], Coroutine[Any, Any, None]], rng: Random) -> None:
        """Run a process whose events are late, whose answers are lost, and which keeps dying."""
        truth: Any = self.world.api
        while True:
            async with asyncio.TaskGroup() as group:
                writes = rng.randint(5, 25)
                api = UnsteadyApi(
                    truth, rng, group, writes=writes, look=lambda *_: None, late=False
                )
                life = group.create_task(main(api))
                await api.died.wait()
                await asyncio.sleep(0.03)  # a write that is done at the moment of death
                life.cancel()
            self.deaths += 1


def _namespace(kind: Kind) -> str:
    return "default" if kind.namespaced else ""


def play(told: Callable[[Story], Awaitable[None]], *, unlucky_seed: int = 0) -> None:
    async def main(world: World) -> None:
        story = Story(world)
        rng = Random(unlucky_seed)
        await story.create(manifest(kinds.NAMESPACE, "kube-system"))
        for name in ("n1", "n2"):
            await world.create(kinds.NODE, **node_object(name))
            await world.api.patch(kinds.NODE, name, b'{"spec": {"taints": null}}')
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(story.mirror.run())] + [
                group.create_task(story.unlucky(each, rng) if unlucky_seed else each(world.api))
                for each in (story.manager, story.scheduler)
            ]
            await eventually(lambda: bool(story.mirror.objects(kinds.NODE)))
            await told(story)
            for task in tasks:
                task.cancel()
        assert not story.lacking

    in_world(main)
