"""A store and its client in one process, on the loops that they may run on."""

import asyncio
import contextlib
from pathlib import Path
from random import Random

import pytest

from wherry.client.clock import SystemClock
from wherry.store.kv import Compare, Put, Range, Target
from wherry.store.members.membership import cluster_id
from wherry.store.raft.disk import Directory
from wherry.store.raft.machine import RaftConfig
from wherry.store.replica import Replica
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.net import Sockets
from wherry.store.rpc.peer import NetworkLink
from wherry.store.rpc.server import StoreServer

pytestmark = pytest.mark.usefixtures("real_loop")


def test_writes_watches_and_leases(tmp_path: Path) -> None:
    async def main() -> None:
        disk, network = Directory(tmp_path / "data"), Sockets()
        config = RaftConfig("m1", ("m1",), cluster_id(("m1",), "t"))
        link = NetworkLink("m1", config.cluster, {}, network, "127.0.0.1:0", Random(1), "")
        replica = Replica(config, disk, link, SystemClock(), Random(1))
        endpoint = f"unix://{tmp_path}/s.sock"
        server = asyncio.ensure_future(StoreServer(replica, network, [endpoint]).run())
        store = StoreClient([endpoint], network, Random(1), timeout_s=60)
        async with asyncio.timeout(120):
            start = (await store.range(Range(b"/"))).revision
            lease = await store.lease_grant(1)
            await asyncio.gather(
                *(store.txn([], [Put(b"/%d" % number, b"", lease)]) for number in range(100))
            )
            done = await store.txn([Compare(b"/1", Target.VERSION, "=", 1)], [Put(b"/a", b"")])
            assert done.succeeded
            changes: list[tuple[bytes, bool]] = []
            told = 0
            batches = store.watch(b"/", b"0", revision=start, progress_s=0.2)
            async with contextlib.aclosing(batches):  # type: ignore[type-var]  # a generator
                async for batch in batches:
                    changes += [(event.kv.key, event.deleted) for event in batch.events]
                    told += not batch.events
                    if len(changes) == 201 and told > 1:  # the lease took its keys along
                        break
        assert {key for key, deleted in changes if deleted} == {b"/%d" % n for n in range(100)}
        await store.close()
        server.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await server
        disk.close()

    asyncio.run(main())
