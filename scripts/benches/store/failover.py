"""How long nobody can write: after kill -9 of the leader, and when it hands over.

The peer of both is etcd after kill -9 of its leader, with the store's heartbeat and election
timeout.
"""

import asyncio
import contextlib
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from itertools import pairwise
from typing import Protocol

import grpc
from _report import Report
from store.load import quantile
from store.rig import Etcd, caught_up, etcd_cluster, etcdctl, leader_of, wait_for

from support.store.real.process import Processes, cluster
from wherry.store.kv import Put
from wherry.wire.etcd.rpc_pb2 import PutRequest
from wherry.wire.etcd.rpc_pb2_grpc import KVStub

_ATTEMPT_S = 0.05


class Gaps:
    """Writes all the time, one after the other, and remembers when each was acknowledged."""

    def __init__(self, put: Callable[[], Awaitable[object]]) -> None:
        self._put = put
        self._done: list[float] = []

    @contextlib.asynccontextmanager
    async def writing(self) -> AsyncIterator[None]:
        """Write until the block ends."""
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(self._write())
            yield
            task.cancel()

    async def _write(self) -> None:
        while True:
            await self._put()
            self._done.append(time.perf_counter())

    async def next_write(self) -> None:
        """Wait until another write is acknowledged."""
        count = len(self._done)
        await wait_for(lambda: len(self._done) > count, within_s=30, what="a write")

    def longest_s(self, since: float) -> float:
        """Return the longest time without an acknowledged write that ended after `since`."""
        after = [done for done in self._done if done > since]
        before = [done for done in self._done if done <= since][-1:] or [since]
        times = [*before, *after]
        return max(b - a for a, b in pairwise(times))


async def _gap(processes: Processes, first: str, act: "Act", *, leader: str) -> float:
    """Return how long a client that prefers `first` could not write around `act`."""
    client = processes.client(first, timeout_s=30)
    gaps = Gaps(lambda: client.txn([], [Put(b"/failover", b"1")]))
    try:
        async with gaps.writing():
            await asyncio.sleep(0.2)
            began = time.perf_counter()
            await act(processes, leader)
            await leader_of(processes, but=leader)
            await asyncio.sleep(0.3)
            await gaps.next_write()
        return gaps.longest_s(began)
    finally:
        await client.close()


async def _etcd_gap(etcd: Etcd) -> float:
    """Return how long a client of a follower could not write around kill -9 of the leader."""
    leader, follower, _ = await etcd.leader_first()

    async def put() -> None:
        # A follower forwards a write to the dead leader, and etcd would give it up only after
        # seconds.
        while True:
            try:
                await stub.Put(PutRequest(key=b"/failover", value=b"1"), timeout=_ATTEMPT_S)
            except grpc.aio.AioRpcError:
                await asyncio.sleep(0.005)
            else:
                return

    gaps = Gaps(put)
    async with grpc.aio.insecure_channel(follower, [("grpc.enable_http_proxy", 0)]) as channel:
        stub = KVStub(channel)
        async with gaps.writing():
            await gaps.next_write()
            await asyncio.sleep(0.2)
            began = time.perf_counter()
            etcd.kill(leader)
            await asyncio.sleep(0.3)
            await gaps.next_write()
    etcd.start_missing()
    return gaps.longest_s(began)


class Act(Protocol):
    """What happens to a leader."""

    async def __call__(self, processes: Processes, leader: str) -> None:
        """Do it."""
        ...


class Kill:
    """`kill -9`, or SIGTERM."""

    def __init__(self, number: int) -> None:
        self._number = number

    async def __call__(self, processes: Processes, leader: str) -> None:
        await asyncio.to_thread(processes.kill, leader, self._number)


class MoveLeader:
    """`etcdctl move-leader`, as an operator does it."""

    async def __call__(self, processes: Processes, leader: str) -> None:
        tls = processes.tls("admin")
        flags = [
            *("--endpoints", processes.etcd(leader), "--cacert", str(tls.ca)),
            *("--cert", str(tls.cert), "--key", str(tls.key)),
        ]
        listed = await etcdctl([*flags, "member", "list"])
        lines = [line.split(", ") for line in listed.stdout.splitlines()]
        other = next(line[0] for line in lines if line[2] != leader)
        done = await etcdctl([*flags, "move-leader", other])
        if done.returncode:
            raise SystemExit(f"etcdctl move-leader: {done.stderr}")


async def trials(processes: Processes, act: Act, count: int, *, near: bool) -> list[float]:
    """`near`: the client prefers the leader, else a follower, as on another master."""
    gaps = []
    for _ in range(count):
        leader = await leader_of(processes)
        others = [name for name in processes.names if name != leader]
        first = leader if near else others[0]
        gaps.append(await _gap(processes, first, act, leader=leader))
        processes.start_missing()
        for name in processes.names:
            await caught_up(processes, name)
    return gaps


async def failover(report: Report, count: int) -> None:
    """A cluster of its own: its members die often."""
    async with cluster(3) as processes:
        killed = await trials(processes, Kill(signal.SIGKILL), count, near=True)
        planned = {
            "SIGTERM, client elsewhere": await trials(
                processes, Kill(signal.SIGTERM), max(2, count // 2), near=False
            ),
            "SIGTERM, client of the leader": await trials(
                processes, Kill(signal.SIGTERM), max(2, count // 4), near=True
            ),
            "move-leader": await trials(processes, MoveLeader(), max(2, count // 4), near=False),
        }
    async with etcd_cluster("--heartbeat-interval=100", "--election-timeout=500") as etcd:
        etcd_s = quantile([await _etcd_gap(etcd) for _ in range(count)], 0.5)
    report.add(f"failover after kill -9, p50 of {count}, etcd", etcd_s, "s")
    for what, gap_s, goal in (("p50", quantile(killed, 0.5), 0.5), ("max", max(killed), 0.77)):
        line = f"failover after kill -9, {what} of {count}"
        report.add(line, gap_s, "s")
        report.add(f"{line}, of etcd's p50", gap_s / etcd_s, "x", f"<= {goal}")
    for name, gaps in planned.items():
        line = f"hand-over, {name}"
        report.add(f"{line}, p50", quantile(gaps, 0.5) * 1e3, "ms")
        report.add(f"{line}, max", max(gaps) * 1e3, "ms")
        # The pause of the leader's own client varies from 0.03 to 0.29 between runs.
        bound = "<= 0.38" if "of the leader" in name else "<= 0.07"
        report.add(f"{line}, max, of etcd's failover", max(gaps) / etcd_s, "x", bound)
