"""A controller manager on a real registry, whose watches and requests a test can hold back."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from random import Random
from typing import Any

from support.apiserver.registry_world import World, in_world
from support.controllers.default_rights import MANAGER, Rights
from wherry.api.kinds import Kind
from wherry.client.api import WatchEvent
from wherry.controllers.component import ControllerManager
from wherry.controllers.config import ControllerManagerConfig


class LateApi:
    """Passes all calls on; every watch event is 10 ms late."""

    def __init__(self, api: Any) -> None:
        self._api = api
        self.frozen: set[Kind] = set()
        """Kinds whose events wait until the kind is removed from this set."""
        self.before: dict[tuple[str, Kind], Callable[[], Awaitable[None]]] = {}
        """By verb and kind: what happens once, just before such a request arrives."""

    def __getattr__(self, verb: str) -> Any:
        async def call(kind: Kind, *args: Any, **options: Any) -> Any:
            if meanwhile := self.before.pop((verb.partition("_")[0], kind), None):
                await meanwhile()
            return await getattr(self._api, verb)(kind, *args, **options)

        return call

    async def watch(
        self, kind: Kind, *args: Any, **options: Any
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        async for batch in self._api.watch(kind, *args, **options):
            await asyncio.sleep(0.01)
            while kind in self.frozen:
                await asyncio.sleep(0.1)
            yield batch


Story = Callable[[World, LateApi], Awaitable[None]]


def with_late_caches(story: Story, *controllers: str) -> None:
    """Tell a story while these controllers run, with no more than their default rights."""

    async def main(w: World) -> None:
        late = LateApi(w.api)
        api = Rights(late, MANAGER, set())
        config = ControllerManagerConfig("test", controllers, leader_elect=False)
        manager = ControllerManager(
            config, api, clock=w.clock, rng=Random(1), acting_as=api.acting_as
        )
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(manager.run())
            await asyncio.sleep(1)
            await story(w, late)
            running.cancel()
        assert not api.lacking

    in_world(main)
