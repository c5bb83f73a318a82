"""The experiments in which links or disks are slow, but nothing fails."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from lablib import network
from lablib.chaos import pods, stores
from lablib.chaos.contract import Clause
from lablib.chaos.experiment import Experiment, aside
from lablib.chaos.failing_disk import check_handover
from lablib.chaos.scenarios import check_changes
from lablib.chaos.timeline import Kind
from lablib.etcdctl import endpoint_status
from lablib.names import Host, Role
from lablib.slow.disk import DiskDelays, slow_disk_wrapper
from lablib.slow.link import LinkShape
from lablib.waiting import CLOCK

LINK: Final = LinkShape("10mbit", delay_ms=25, loss_percent=0.5)
DISK: Final = DiskDelays(0.05, 0.3)
STALL_S: Final = 1.2
HANG_S: Final = 15.0


async def slow_link(experiment: Experiment) -> None:
    """Slow down every master's and node's link, and write large objects."""
    layout = experiment.layout
    for host in (*layout.of(Role.MASTER), *layout.of(Role.NODE)):
        await aside(network.bridge_port(layout, host).slow_down, LINK)
    experiment.mark(Kind.FAULT, f"slowed every link: {LINK}")
    async with _keeping_leader(experiment) as leader:
        async with experiment.checking(Clause.LARGE_WRITES, leader):
            began_s = CLOCK.monotonic()
            large = {
                "apiVersion": "v1",
                "kind": "ConfigMap",
                "metadata": {"name": "large"},
                "data": {"n": "0", "x": secrets.token_urlsafe(675_000)},
            }
            await aside(pods.create, experiment.namespaced(besides=leader), large)
            took_s = CLOCK.monotonic() - began_s
            experiment.verdict.record(Clause.LARGE_WRITES, f"stored after {took_s:.1f} s")
        await check_changes(experiment, leader)


async def slow_disk(experiment: Experiment) -> None:
    """Slow down the leader's fsync, and then every store's; stall the leader's, and let it hang."""
    masters = experiment.layout.of(Role.MASTER)
    try:
        for host in masters:
            await restart_store(experiment, host, slowable=True)
        leader = await stores.settled_leader(experiment)
        async with experiment.checking(Clause.SLOW_LEADER, leader):
            await check_handover(experiment, leader, _delays_file(experiment, leader))
        await stores.settled_leader(experiment)
        for host in masters:
            DISK.save(_delays_file(experiment, host))
        experiment.mark(Kind.FAULT, f"every fsync takes {DISK.least_s:g} to {DISK.most_s:g} s")
        async with _keeping_leader(experiment) as leader:
            await check_changes(experiment, leader)
            async with _stalled(experiment, leader, STALL_S):
                # One fsync stalls. After several in a row, the leader would rightly hand over.
                await asyncio.sleep(2 * DISK.most_s)
            await asyncio.sleep(3 * STALL_S)
        leader = await stores.settled_leader(experiment)
        term = await _term(experiment, leader)
        async with experiment.checking(Clause.HUNG_DISK, leader):
            await _check_giving_way(experiment, leader, term)
    finally:
        for host in masters:
            _delays_file(experiment, host).unlink(missing_ok=True)
        for host in masters:
            await restart_store(experiment, host)


async def restart_store(experiment: Experiment, host: Host, *, slowable: bool = False) -> None:
    """Restart a store; a slow disk stays slow."""
    file = _delays_file(experiment, host)
    wrapper = slow_disk_wrapper(file) if slowable or file.exists() else ()
    async with stores.stopped(experiment, host, wrapper=wrapper):
        pass


async def _check_giving_way(experiment: Experiment, leader: Host, term: int) -> None:
    other = next(host for host in experiment.layout.of(Role.MASTER) if host != leader)

    def has_new_leader() -> bool:
        status = endpoint_status(experiment.layout, other) or {}
        return bool(status.get("leader") and status["raftTerm"] > term)

    began_s = CLOCK.monotonic()
    async with _stalled(experiment, leader, HANG_S):
        await experiment.wait(has_new_leader, "a new leader", timeout_s=HANG_S - 1)
    took_s = CLOCK.monotonic() - began_s
    experiment.verdict.record(Clause.HUNG_DISK, f"another store led after {took_s:.1f} s")


@asynccontextmanager
async def _stalled(experiment: Experiment, host: Host, seconds: float) -> AsyncIterator[None]:
    file = _delays_file(experiment, host)
    DiskDelays(seconds, seconds).save(file)
    experiment.mark(Kind.FAULT, f"an fsync on {host.name} takes {seconds:g} s")
    try:
        yield
    finally:
        DISK.save(file)


@asynccontextmanager
async def _keeping_leader(experiment: Experiment) -> AsyncIterator[Host]:
    leader = await stores.settled_leader(experiment)
    before = await _term(experiment, leader)
    async with experiment.checking(Clause.LEADER, leader):
        yield leader
        after = await _term(experiment, await stores.settled_leader(experiment))
        measured = f"Raft's term went from {before} to {after}"
        experiment.verdict.record(Clause.LEADER, measured, holds=after == before)


async def _term(experiment: Experiment, host: Host) -> int:
    status = await experiment.wait(
        lambda: endpoint_status(experiment.layout, host),
        f"the status of {host.name}",
        timeout_s=stores.SETTLED_S,
    )
    return int(status["raftTerm"])


def _delays_file(experiment: Experiment, host: Host) -> Path:
    return experiment.layout.run_of(host) / "disk-delays.json"
