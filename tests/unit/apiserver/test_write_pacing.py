"""One writer in a loop harms no other: registry, history and a store with a quota."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from random import Random
from typing import Any

import pytest

from support import virtual_loop
from support.store.world import StoreWorld
from wherry.api import kinds
from wherry.api.errors import InsufficientStorageError, TooManyRequestsError
from wherry.apiserver.encryption.config import EncryptionPolicy
from wherry.apiserver.history.database import HistoryDatabase, HistoryTables
from wherry.apiserver.history.flags import HistoryFlags
from wherry.apiserver.history.recorder import HistoryRecorder
from wherry.apiserver.registry.config import RegistryConfig
from wherry.apiserver.registry.registry import Registry
from wherry.apiserver.serving.space_monitor import MonitoredStore, SpaceMonitor
from wherry.apiserver.verbs import ApiRequest
from wherry.client.api import PatchType
from wherry.kinds.catalogue import BUILT_IN
from wherry.store.kv import Put
from wherry.store.quota.space import Quota
from wherry.store.replica import Replica

QUOTA_BYTES = 4_000_000
LARGE = {"annotations": {"note": "x" * 70_000}}
Start = Callable[[Coroutine[Any, Any, None]], None]


@dataclass
class Master:
    replica: Replica
    registry: Registry
    recorder: HistoryRecorder

    async def create(self, kind: kinds.Kind, name: str, **metadata: Any) -> None:
        request = ApiRequest("create", BUILT_IN[kind], "default" if kind.namespaced else "")
        await self.registry.create(request, {"metadata": {"name": name, **metadata}})

    async def rewrite(self, kind: kinds.Kind, name: str, number: int) -> None:
        """Make a change that a full store allows."""
        request = ApiRequest("patch", BUILT_IN[kind], "default" if kind.namespaced else "", name)
        change: dict[str, Any] = {"metadata": {"labels": {"n": str(number)}}}
        if kind in (kinds.NODE, kinds.RESOURCE_QUOTA):
            request.subresource = "status"
            change = {
                "status": {"capacity" if kind == kinds.NODE else "used": {"pods": str(number)}}
            }
        await self.registry.patch(request, change, PatchType.MERGE)

    async def rewrite_forever(self, kind: kinds.Kind, name: str, done: list[int]) -> None:
        while True:
            with suppress(TooManyRequestsError):
                await self.rewrite(kind, name, len(done))
                done.append(self.replica.state.size_bytes)
            await asyncio.sleep(0.05)


def on_master(test: Callable[[Master, Start], Awaitable[None]], used: float) -> None:
    """Run `test` on a lone master whose objects take the part `used` of the quota."""

    async def main() -> None:
        world = StoreWorld(("m1",), Random(1), snapshot_count=10_000)
        replica = world.start("m1")
        replica.quota = Quota(QUOTA_BYTES)
        client = world.client("m1")
        for number in range(10):
            await client.txn([], [Put(b"/used/%d" % number, bytes(int(QUOTA_BYTES * used / 10)))])
        clock = virtual_loop.VirtualClock()
        store = MonitoredStore(client, SpaceMonitor(client))
        registry = Registry(store, clock=clock, rng=Random(1), config=RegistryConfig(authors=True))
        database = HistoryDatabase(None)
        flags = HistoryFlags(history_max_age=3600, history_max_bytes=1 << 30)
        recorder = HistoryRecorder(client, database, EncryptionPolicy(), flags, clock)
        master = Master(replica, registry, recorder)
        tasks = [asyncio.create_task(registry.run()), asyncio.create_task(recorder.run())]
        try:
            await master.create(kinds.NAMESPACE, "default")
            await test(master, lambda work: tasks.append(asyncio.create_task(work)))
            assert not any(task.done() for task in tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            await world.stop()

    virtual_loop.run(main())


@pytest.mark.parametrize(
    ("kind", "used"), [(kinds.RESOURCE_QUOTA, 0.5), (kinds.LEASE, 0.85), (kinds.ENDPOINTS, 0.85)]
)
def test_writer_in_a_loop_costs_others_no_write_and_the_history_no_gap(
    kind: kinds.Kind, used: float
) -> None:
    async def test(master: Master, start: Start) -> None:
        await master.create(kind, "busy", **LARGE)
        sizes: list[int] = []
        start(master.rewrite_forever(kind, "busy", sizes))
        refused = 0
        for number in range(40):
            await asyncio.sleep(1)
            try:
                await master.create(kinds.CONFIG_MAP, f"other-{number}")
            except InsufficientStorageError:
                refused += 1
        await master.recorder.catch_up(60)
        state = await master.recorder.database.read(HistoryTables.load_state)
        assert (refused, state.gaps) == (0, ())
        assert state.since
        assert max(sizes) < QUOTA_BYTES
        assert sum(after < before for before, after in pairwise(sizes)) >= 2, "it never went on"

    on_master(test, used)


def test_full_store_bounds_many_writers_and_keeps_leases_and_node_status_prompt() -> None:
    async def test(master: Master, start: Start) -> None:
        await master.create(kinds.NODE, "small")
        await master.create(kinds.LEASE, "small")
        await master.create(kinds.LEASE, "busy", **LARGE)
        master.replica.quota = Quota(master.replica.state.size_bytes - 1)
        sizes: list[int] = []
        for _ in range(10):
            start(master.rewrite_forever(kinds.LEASE, "busy", sizes))
        loop = asyncio.get_running_loop()
        for number in range(3):
            await asyncio.sleep(1)
            began = loop.time()
            await master.rewrite(kinds.LEASE, "small", number)
            await master.rewrite(kinds.NODE, "small", number)
            assert loop.time() - began < 0.5
        assert max(sizes) < 1.1 * master.replica.quota.backend_bytes

    on_master(test, 0.85)
