"""Three members with everything settled: where most of `scenarios.py` begins."""

import asyncio
from random import Random
from typing import Any

from support.store.members import Cluster, Member
from support.store.number_machine import HistoryMachine
from support.store.sim import SimCluster
from support.waiting import eventually
from wherry.store.raft.state_machine import NoResult


async def three(**config: Any) -> tuple[Cluster, Member, Member, Member]:
    """A leader and two followers that have one entry, the number 1."""
    history: list[int] = []
    world: Cluster = SimCluster(
        ("a", "b", "c"), Random(1), lambda: HistoryMachine(history), **config
    )
    world.start_all()
    leader = await world.leader()
    await write(leader, 1)
    await eventually(
        lambda: all(not node(m).has_fresh_disk and m.machine.log == [1] for m in world.alive())
    )
    one, other = (member for member in world.members.values() if member is not leader)
    return world, leader, one, other


def node(member: Member) -> Any:
    """The member's node, also what is private to it."""
    assert member.node is not None
    return member.node


async def write(member: Member, value: int, within_s: float = 5.0) -> bool:
    """Whether it was acknowledged."""
    got: list[int | NoResult] = []
    node(member).propose(b"%08d" % value, got.append)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + within_s
    while not got and loop.time() < deadline:
        await asyncio.sleep(0.0001)
    return bool(got) and not isinstance(got[0], NoResult)
