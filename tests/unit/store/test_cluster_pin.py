"""A client uses the stores of one cluster, whichever others answer at its endpoints."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random

import msgspec
import pytest

from support.coroutines import virtual_time
from support.store.streams import SimStreams
from support.store.world import SOCKET, StoreWorld
from wherry.api.errors import UnavailableError
from wherry.store.kv import Event, FutureRevisionError, Put, Range, WatchBatch
from wherry.store.members.join import request_admission
from wherry.store.raft.state_machine import RaftConfig
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.cluster_pin import ClusterPin, read_pin, write_pin
from wherry.store.rpc.framed_connections import Connection
from wherry.store.rpc.peer import Welcome

ON_M2 = (SOCKET, "m1:2381", "m3:2381")


class Restored(StoreWorld):
    """A lone member of the cluster `restored`."""

    def config(self, name: str) -> RaftConfig:
        return replace(super().config(name), cluster="restored")


class Split:
    """m2, m3 and m4 are the cluster `sim`; m1 was restored beside them."""

    def __init__(self) -> None:
        self.streams = SimStreams(Random(1))
        self.old = StoreWorld(("m2", "m3", "m4"), Random(2), self.streams)
        self.restored = Restored(("m1",), Random(3), self.streams)

    def client(self, host: str, *endpoints: str, pin: ClusterPin | None = None) -> StoreClient:
        return StoreClient(endpoints, self.streams.host(host), Random(4), pin=pin)

    def keys_of_m1(self) -> list[bytes]:
        return self.restored.replicas["m1"].state.all_keys()


@contextlib.asynccontextmanager
async def split() -> AsyncIterator[Split]:
    made = Split()
    made.old.start_all()
    made.restored.start_all()
    try:
        await made.client("m1", SOCKET).txn([], [Put(b"/of-backup", b"")])
        await made.client("m2", SOCKET).txn([], [Put(b"/newer", b"")])
        yield made
    finally:
        await made.old.stop()
        await made.restored.stop()


async def keys(client: StoreClient) -> list[bytes]:
    return [kv.key for kv in (await client.range(Range(b"/", b"0"))).kvs]


async def events_of(batches: AsyncIterator[WatchBatch]) -> Sequence[Event]:
    async with asyncio.timeout(60):
        while not (events := (await anext(batches)).events):
            pass
    return events


@virtual_time
async def test_master_does_not_fail_over_to_a_rolled_back_single_member_store() -> None:
    """m1 was rolled back to its time alone, and the store of m2 has not started yet."""
    async with split() as made:
        pin = ClusterPin("restored", of_member=True)
        assert await keys(made.client("m1", SOCKET, pin=pin)) == [b"/of-backup"]
        await made.old.kill("m2")
        with pytest.raises(UnavailableError):
            await keys(made.client("m2", SOCKET, "m1:2381", pin=pin))
        fellow = made.client("m2", SOCKET, "m3:2381", pin=ClusterPin("sim", of_member=True))
        assert await keys(fellow) == [b"/newer"]


@virtual_time
async def test_reads_writes_and_watches_fail_over_within_the_cluster() -> None:
    async with split() as made:
        client = made.client("m2", *ON_M2)
        assert await keys(client) == [b"/newer"]
        await made.old.kill("m2")
        assert await keys(client) == [b"/newer"]
        await asyncio.sleep(5)  # m1 is no longer passed over
        await client.txn([], [Put(b"/newest", b"")])
        assert made.keys_of_m1() == [b"/of-backup"]
        await asyncio.sleep(5)
        async with contextlib.aclosing(client.watch(b"/", b"0", revision=1)) as batches:
            assert (await anext(batches)).events[0].kv.key == b"/newer"


@virtual_time
async def test_client_reads_the_pinned_cluster_id_while_its_store_is_down(tmp_path: Path) -> None:
    file = tmp_path / "store.sock.cluster"
    write_pin(file, "sim")
    async with split() as made:
        await made.old.kill("m2")
        client = made.client("m2", *ON_M2, pin=ClusterPin(file=file))
        assert await keys(client) == [b"/newer"]
        await made.old.kill("m3")
        alone = made.client("m2", "m1:2381", pin=ClusterPin(file=file))
        with pytest.raises(UnavailableError, match="cluster restored, this client to sim"):
            await alone.txn([], [Put(b"/lost", b"")])
        assert made.keys_of_m1() == [b"/of-backup"]
        write_pin(file, "restored")
        assert await keys(client) == [b"/of-backup"]


@virtual_time
async def test_a_client_follows_its_own_store_and_leaves_the_old_cluster() -> None:
    async with split() as made:
        await made.restored.kill("m1")
        client = made.client("m1", SOCKET, "m2:2381", pin=ClusterPin("sim"))
        assert await keys(client) == [b"/newer"]
        async with contextlib.aclosing(client.watch(b"/", b"0", revision=1)) as batches:
            await anext(batches)
            made.restored.start("m1")
            await asyncio.sleep(5)
            await client.txn([], [Put(b"/restored", b"")])
            await made.client("m2", SOCKET).txn([], [Put(b"/old", b"")])
            with pytest.raises(FutureRevisionError):
                await events_of(batches)
        assert await keys(client) == [b"/of-backup", b"/restored"]
        await made.restored.kill("m1")
        with pytest.raises(UnavailableError):
            await keys(client)


@pytest.mark.parametrize("has_begun", [True, False])
@virtual_time
async def test_watch_ends_when_its_own_store_has_joined_a_cluster_with_lower_revisions(
    tmp_path: Path, has_begun: bool
) -> None:
    file = tmp_path / "store.sock.cluster"
    write_pin(file, "restored")
    async with split() as made:
        client = made.client("m1", SOCKET, "m2:2381", pin=ClusterPin(file=file))
        for _ in range(5):
            revision = (await client.txn([], [Put(b"/restored", b"")])).revision
        async with contextlib.aclosing(client.watch(b"/", b"0", revision=revision)) as batches:
            if has_begun:
                await anext(batches)
            await made.restored.kill("m1")
            write_pin(file, "sim")
            with pytest.raises(FutureRevisionError):
                await events_of(batches)
        assert await keys(client) == [b"/newer"]


def test_only_an_unpinned_client_follows_when_all_its_stores_are_restored() -> None:
    stores = ("a:1", "b:1")
    for pin, follows in ((ClusterPin(), True), (ClusterPin("old"), False)):
        assert pin.admits("a:1", "old", stores, own=False)
        assert not pin.admits("a:1", "new", stores, own=False)
        assert pin.admits("b:1", "new", stores, own=False) == follows


class Admits:
    """The peer port of a member that admits whoever asks."""

    def __init__(self, welcome: Welcome, connection: Connection) -> None:
        self._answer = partial(connection.send, msgspec.msgpack.encode(welcome))

    def frames(self, frames: Sequence[bytes]) -> None:
        self._answer()

    def on_closed(self) -> None:
        pass


@virtual_time
async def test_a_member_without_a_log_chooses_between_the_old_and_the_recovered_cluster() -> None:
    streams = SimStreams(Random(1))
    rng = Random(2)
    peers = {name: f"{name}:2380" for name in ("m1", "m2", "m3")}
    old = Welcome("old", 0, b"")
    recovered = Welcome("recovered", 7, b"")
    for name, welcome in (("m2", old), ("m3", recovered)):
        await streams.host(name).listen(peers[name], partial(Admits, welcome))
    network = streams.host("m1")
    start = partial(request_admission, network, [peers["m2"], peers["m3"]], "m1", peers["m1"], rng)
    assert await start(prefer="recovered") == recovered
    assert await start(prefer="gone") == old


@pytest.mark.parametrize("content", [b"", b"\0\0\0", b"\xff", b"two words"])
def test_corrupt_pin_file_yields_no_cluster_id(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "pin").write_bytes(content)
    assert read_pin(tmp_path / "pin") == ""
