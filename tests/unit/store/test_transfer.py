"""Sending snapshots: what is sent when pieces, answers and whole snapshots get lost."""

from itertools import count
from random import Random

import pytest

from support.store.sim import SimDisk
from support.store.world import StoreWorld
from support.virtual_loop import run
from support.waiting import eventually
from wherry.store.kv import Put
from wherry.store.raft.disk import CorruptError
from wherry.store.raft.message import SnapshotAck, SnapshotChunk
from wherry.store.raft.snapshot import PIECE_BYTES, SnapshotId, newest_valid_snapshot
from wherry.store.raft.transfer import ASK_S, INSTALL_S, SnapshotTransfers

ROUNDS = count(1)


def disk_with(*snapshots: tuple[int, int]) -> SimDisk:
    """Make a disk with snapshots of (index, size)."""
    disk = SimDisk(Random(1))
    for index, size in snapshots:
        add(disk, index, size)
    return disk


def add(disk: SimDisk, index: int, size: int) -> None:
    file = disk.create(SnapshotId(index, 1).name)
    file.append(bytes(size))
    file.sync()


def chunk(transfers: SnapshotTransfers, now: float) -> SnapshotChunk | None:
    return transfers.next_chunk("b", 2, next(ROUNDS), now)


def ack(sent: SnapshotChunk | None, offset: int) -> SnapshotAck:
    assert sent is not None
    return SnapshotAck(sent.term, sent.read, sent.index, sent.snapshot_term, offset)


def test_snapshot_chunks_are_sent_in_order_and_resent_only_when_lost() -> None:
    transfers = SnapshotTransfers(disk_with((10, PIECE_BYTES + 7)))
    assert transfers.record_ack("b", ack(chunk(transfers, now=0), 0), now=0)
    first = chunk(transfers, now=0)
    assert (first.offset, len(first.data), first.size) == (0, PIECE_BYTES, PIECE_BYTES + 7)
    assert chunk(transfers, now=0.1) is None, "it has yet to answer"
    question = chunk(transfers, now=ASK_S)
    assert not question.data
    assert transfers.record_ack("b", ack(first, PIECE_BYTES), now=1.1)
    lost = chunk(transfers, now=1.1)
    assert not transfers.record_ack("b", ack(question, PIECE_BYTES), now=1.2), "asked before it"
    assert transfers.record_ack("b", ack(chunk(transfers, now=3), PIECE_BYTES), now=3)
    second = chunk(transfers, now=3)
    assert (second.offset, second.data) == (lost.offset, lost.data) == (PIECE_BYTES, bytes(7))
    assert not transfers.record_ack("b", ack(second, second.size), now=3)
    assert chunk(transfers, now=3 + INSTALL_S - 1) is None, "it installs"
    assert chunk(transfers, now=3 + INSTALL_S).offset == 0


def test_snapshot_transfer_resumes_on_a_new_connection() -> None:
    transfers = SnapshotTransfers(disk_with((10, PIECE_BYTES + 7)))
    question = chunk(transfers, now=0)
    assert not question.data
    assert transfers.record_ack("b", ack(question, PIECE_BYTES), now=0)
    assert chunk(transfers, now=0).offset == PIECE_BYTES


def test_outdated_snapshot_is_immediately_followed_by_the_newer_one() -> None:
    """The log began behind the snapshot by the time it was installed: seed 22458."""
    disk = disk_with((10, 5))
    transfers = SnapshotTransfers(disk)
    sent = chunk(transfers, now=0)
    transfers.record_ack("b", ack(sent, 5), now=0)
    add(disk, 20, 6)
    transfers.finish_if_caught_up("b", 9)
    assert chunk(transfers, now=0.1) is None
    transfers.finish_if_caught_up("b", 10)
    newer = chunk(transfers, now=0.2)
    assert newer is not None
    assert newer.index == 20


def test_a_snapshot_that_was_deleted_meanwhile_is_replaced_by_the_newest() -> None:
    disk = disk_with((10, PIECE_BYTES + 1))
    transfers = SnapshotTransfers(disk)
    sent = chunk(transfers, now=0)
    add(disk, 20, 6)
    disk.delete(SnapshotId(10, 1).name)
    transfers.record_ack("b", ack(sent, PIECE_BYTES), now=0.1)
    newer = chunk(transfers, now=0.2)
    assert newer is not None
    assert (newer.index, newer.offset) == (20, 0)


def test_a_member_that_was_away_gets_a_snapshot_of_several_pieces() -> None:
    async def main() -> None:
        world = StoreWorld(("m1", "m2", "m3"), Random(1), snapshot_count=5, segment_bytes=1 << 16)
        world.start_all()
        await eventually(lambda: all(each.ready for each in world.replicas.values()))
        leader = world.leader() or ""
        away = next(name for name in world.names if name != leader)
        await world.kill(away)
        client = world.client(leader)
        rng = Random(2)
        for number in range(40):
            await client.txn([], [Put(b"/%d" % number, rng.randbytes(PIECE_BYTES // 16))])
        member = world.start(away)
        state = world.replicas[leader].state
        await eventually(
            lambda: member.ready and member.state.revision == state.revision, within_s=3
        )
        assert member.state.digest() == state.digest()
        assert not world.failures
        await world.stop()

    run(main())


def test_all_snapshots_corrupt_is_an_error_not_an_empty_store() -> None:
    disk = disk_with((10, 100), (20, 100))
    assert newest_valid_snapshot(disk, []) is None
    with pytest.raises(CorruptError, match=SnapshotId(20, 1).name):
        newest_valid_snapshot(disk, [SnapshotId(10, 1), SnapshotId(20, 1)])
