"""An API server that clients reach, but that is cut off from the store's quorum."""

import asyncio
from contextlib import AsyncExitStack
from random import Random

from support.apiserver.world import running_apiserver
from support.pki.certificates import TestPki
from support.waiting import eventually
from wherry.api.errors import UnavailableError
from wherry.api.kinds import NODE
from wherry.api.objects import Node
from wherry.apiserver.serving import server
from wherry.client.clock import SystemClock
from wherry.client.grpc_api import GrpcApi
from wherry.client.informer import Informer
from wherry.store.memory import MemoryStore


class PartitionedStore:
    """While `connected` is clear, reads fail and watches are silent, as with `StoreClient`."""

    def __init__(self, store):
        self._store = store
        self.connected = asyncio.Event()
        self.connected.set()

    def __getattr__(self, name):
        return getattr(self._store, name)

    async def range(self, *args, **options):
        if not self.connected.is_set():
            raise UnavailableError("no leader")
        return await self._store.range(*args, **options)

    async def watch(self, *args, **options):
        async for batch in self._store.watch(*args, **options):
            await self.connected.wait()
            yield batch


def test_informer_moves_to_a_master_with_a_quorum(tmp_path, monkeypatch):
    monkeypatch.setattr(server, "_PROBE_S", 0.1)
    monkeypatch.setattr(server, "_STALE_WATCH_S", 0.2)

    async def main():
        pki, store = TestPki(tmp_path), MemoryStore(SystemClock())
        stores = [PartitionedStore(store) for _ in range(2)]
        async with AsyncExitStack() as stack:
            masters = [
                await stack.enter_async_context(running_apiserver(pki, store=each))
                for each in stores
            ]

            def connect(*to):
                tls, addresses = masters[0].admin, [each.grpc_address for each in to]
                api = GrpcApi(addresses, ca=tls.ca, cert=tls.cert, key=tls.key, rng=Random(1))
                stack.push_async_callback(api.close)
                return api

            informer = Informer(connect(*masters), NODE, Node, rng=Random(1))
            async with asyncio.TaskGroup() as tasks:
                watching = tasks.create_task(informer.run())
                await informer.synced.wait()
                for turn, lost in enumerate((0, 1, 0)):  # the informer begins at either master
                    stores[lost].connected.clear()
                    body = b'{"metadata": {"name": "n%d"}}' % turn
                    await connect(masters[1 - lost]).create(NODE, body)
                    await eventually(lambda turn=turn: informer.get(f"n{turn}") is not None)
                    stores[lost].connected.set()
                watching.cancel()
            assert sorted(informer.items) == ["n0", "n1", "n2"]

    asyncio.run(main())
