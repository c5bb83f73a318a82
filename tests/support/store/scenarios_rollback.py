"""Directories that go back to an older copy, set up by hand: see `scenarios.py`."""

import asyncio
from random import Random

from support.store.members import Cluster, Member, learn, promote
from support.store.number_machine import HistoryMachine
from support.store.sim import SimCluster, SimDisk
from support.store.three import node, write
from support.virtual_loop import run
from support.waiting import eventually
from wherry.store.raft import message as msg

_MANY = 40


async def _begun(names: str = "abc", **config: int) -> tuple[Cluster, Member, list[Member]]:
    """A leader and its followers with the number 1; unlike in `three`, their histories may part."""
    world: Cluster = SimCluster(tuple(names), Random(1), lambda: HistoryMachine([]), **config)
    world.start_all()
    leader = await world.leader()
    assert await write(leader, 1)
    await eventually(
        lambda: all(not node(m).has_fresh_disk and m.machine.log == [1] for m in world.alive())
    )
    return world, leader, [one for one in world.alive() if one is not leader]


async def _roll_back(world: Cluster, member: Member, copy: SimDisk) -> None:
    await world.kill(member.name)
    member.disk.take_files(copy)


async def _write_many(leader: Member) -> None:
    for value in range(2, _MANY):
        assert await write(leader, value)


def _has_diverged(world: Cluster, words: str) -> bool:
    return any("DivergedError" in repr(one) and words in repr(one) for one in world.failures)


def a_follower_is_rolled_back() -> None:
    async def main() -> None:
        world, leader, (one, other) = await _begun()
        copy = one.disk.copy()
        await _write_many(leader)
        await world.kill(other.name)
        await _roll_back(world, one, copy)
        world.start(one.name)
        await asyncio.sleep(0.5)
        assert one.machine.log == leader.machine.log, "it does not catch up"
        assert not node(one).has_fresh_disk, "it has caught up, and does not count"
        assert await write(leader, _MANY), "two of three take no writes"
        await world.stop()

    run(main())


def the_leader_fails_while_a_rolled_back_follower_catches_up() -> None:
    """It must not elect the member that is behind, not even after another restart."""

    async def main() -> None:
        world, leader, (one, behind) = await _begun()
        copy = one.disk.copy()
        await world.kill(behind.name)
        await _write_many(leader)
        await _roll_back(world, one, copy)
        sent = world.network.tap(one.name)
        world.start(one.name)
        await eventually(lambda: any(isinstance(each, msg.Ack) for each in sent), step_s=0.0001)
        await world.kill(leader.name)
        await world.kill(one.name)
        world.start(one.name)
        world.start(behind.name)
        await asyncio.sleep(10)
        assert not world.leaders(), "a leader without the acknowledged writes"
        world.start(leader.name)
        await eventually(lambda: all(len(m.machine.log) == _MANY - 1 for m in world.alive()))
        await world.stop()

    run(main())


def a_rolled_back_leader_starts_before_the_election() -> None:
    """It and the member that is behind are a majority, and the third is a moment late."""

    async def main() -> None:
        world, leader, (one, behind) = await _begun()
        copy = leader.disk.copy()
        world.network.partition({behind.name}, {leader.name, one.name})
        await _write_many(leader)
        await _roll_back(world, leader, copy)
        world.start(leader.name)
        world.network.partition({one.name}, {leader.name, behind.name})
        await asyncio.sleep(1.3)
        world.network.heal()
        now = await world.leader()
        assert len(now.machine.log) == _MANY - 1, "acknowledged writes are lost"
        await world.stop()

    run(main())


async def _lose_writes(*, same_term: bool, another_election: bool = False) -> None:
    """The remaining case: the only other member with the writes fails before a leader has
    looked.
    """
    world, leader, (one, behind) = await _begun()
    copy = one.disk.copy()
    await world.kill(behind.name)
    if same_term:  # the two hold an election that both of the others will know nothing of
        await world.kill(leader.name)
        world.start(leader.name)
        await eventually(lambda: len(world.leaders()) == 1 and node(world.leaders()[0]).term > 1)
    await _write_many(await world.leader())
    term = node(leader).term
    await asyncio.sleep(1.5)  # until the commit index is on the disks
    await world.kill(leader.name)
    await _roll_back(world, one, copy)
    world.start(one.name)
    world.start(behind.name)
    now = await world.leader()
    assert (node(now).term == term) is same_term
    assert now.machine.log == [1], "Raft cannot keep these writes"
    for value in range(100, 100 + 2 * _MANY):
        assert await write(now, value)
    if another_election:  # the new leader sends only the end of its log
        await world.kill(now.name)
        world.start(now.name)
        await world.leader()
    world.start(leader.name)
    await asyncio.sleep(3)
    assert _has_diverged(world, "differs at entry"), "two histories are served as one"
    assert leader.node is None
    assert b"%08d" % (_MANY - 1) in leader.disk.read(leader.disk.file_names()[0])
    await world.stop()


def another_fails_before_the_leader_reaches_a_rolled_back_member() -> None:
    run(_lose_writes(same_term=False))


def a_rolled_back_member_votes_twice_in_one_term() -> None:
    run(_lose_writes(same_term=True))
    run(_lose_writes(same_term=True, another_election=True))


async def _first_member_rolled_back(fellows: str, *, with_learner: bool) -> None:
    """Its restarts give it a higher term than its fellows have, and its writes a longer log."""
    world, first, _ = await _begun("a")
    copy = first.disk.copy()
    for name in fellows:
        await learn(world, name)
        if with_learner and name == fellows[0]:
            copy = first.disk.copy()
        await promote(world, name)
    assert await write(first, 2)
    await asyncio.sleep(1)
    await _roll_back(world, first, copy)
    world.network.partition({"a"}, set(fellows))
    for _ in range(5):
        await world.kill("a")
        world.start("a")
        await eventually(lambda: node(first).is_ready)
    await _write_many(first)
    await asyncio.sleep(3)
    terms = [node(world.members[name]).term for name in fellows]
    world.network.heal()
    await asyncio.sleep(0.3)
    assert first.node is None, "it leads a second cluster"
    assert _has_diverged(world, "a was rolled back")
    assert len(world.failures) == 1, "it has stopped a fellow"
    assert [node(world.members[name]).term for name in fellows] == terms
    await world.stop()


def the_first_member_is_rolled_back_to_its_time_alone() -> None:
    run(_first_member_rolled_back("bc", with_learner=False))
    run(_first_member_rolled_back("b", with_learner=False))  # its fellow has no leader
    run(_first_member_rolled_back("bc", with_learner=True))


def a_lone_member_meets_a_member_whose_addition_was_cut_off() -> None:
    """That member's id is unknown to it too, but was never committed."""

    async def main() -> None:
        world, first, _ = await _begun("a")
        copy = first.disk.copy()
        learner = await learn(world, "b")
        await eventually(lambda: learner.machine.log == [1])
        await world.kill("b")
        learner.disk.wipe()  # all that it knows is what it was told, which need not be committed
        await _roll_back(world, first, copy)
        world.start("a")
        world.start("b")
        await eventually(lambda: node(first).is_ready and learner.node is not None)
        node(first).check_peer_membership("b", node(learner).committed_members)
        await asyncio.sleep(1)
        assert not world.failures, "stopped by a configuration that was not committed"
        await world.stop()

    run(main())
