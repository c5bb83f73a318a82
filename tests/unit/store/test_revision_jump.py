"""The jump of a sole voter's revision: its size, the history before it, and the directory."""

import shutil
from pathlib import Path
from random import Random

import pytest

from wherry.store.kv import CompactedError, DeleteRange, Op, Put, Range
from wherry.store.members import membership
from wherry.store.mvcc.log_commands import NOBODY, Compact, encode_command, transaction_command
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.mvcc.watch import MAX_BATCH_EVENTS, WatchHub
from wherry.store.raft import snapshot
from wherry.store.raft.disk import DirectoryDisk
from wherry.store.raft.entry import COMMAND, NOOP
from wherry.store.raft.state_machine import RaftConfig
from wherry.store.raft.wal import Wal
from wherry.store.tools.inspection import inspect, replay_to_state
from wherry.store.tools.revision_jump import jump_if_sole_voter, revision_after_jump

NOW_S = 1_800_000_000.0
JUMPED = int(NOW_S * 1e6)
EVERYTHING = (b"\0", b"\0")


def command(op: Op) -> bytes:
    return encode_command(transaction_command(NOBODY, [], [op], []))


def copy_of(state: MvccState) -> MvccState:
    other = MvccState()
    other.restore(state.snapshot().chunks())
    return other


def watched_revisions(state: MvccState, after: int) -> list[int]:
    """Watch as a client whose connection breaks after every batch."""
    found = []
    while batch := WatchHub(state).watch(*EVERYTHING, after).poll():
        found += [event.kv.mod_revision for event in batch.events]
        after = batch.revision
    return found


def test_revision_follows_the_clock_and_stays_exact_in_a_double_for_two_centuries() -> None:
    assert revision_after_jump(500, NOW_S, Random(1)) == JUMPED
    assert revision_after_jump(500, NOW_S + 200 * 365 * 86400, Random(1)) < 2**53


def test_starts_with_a_clock_that_is_behind_get_revisions_far_apart() -> None:
    first, second = (revision_after_jump(JUMPED, 0.0, Random(seed)) for seed in (1, 2))
    assert min(first, second) > JUMPED
    assert abs(first - second) > 1_000_000


@pytest.mark.parametrize("compacted", [0, 40])
def test_history_before_a_jump_is_served_until_the_next_compaction(compacted: int) -> None:
    rng = Random(compacted)
    state = MvccState()
    while state.revision < MAX_BATCH_EVENTS + 100:
        key = b"/%d" % rng.randrange(9)
        state.apply(command(Put(key, rng.randbytes(4)) if rng.random() < 0.7 else DeleteRange(key)))
    state.apply(encode_command(Compact(NOBODY, compacted)))
    before = copy_of(state)
    state.jump_to(JUMPED)
    follower = copy_of(state)
    state.restore(state.snapshot().chunks())  # as the member's start does
    for member in (state, follower):
        member.apply(command(Put(b"/new", b"")))
        member.sweep_compacted()
    assert state.digest() == follower.digest()

    oldest = max(compacted, 1)
    for revision in range(oldest, before.revision + 1):
        got, want = (one.range(Range(*EVERYTHING, revision=revision)) for one in (state, before))
        assert (got.kvs, got.count) == (want.kvs, want.count)
    for after in (compacted, oldest + 1, before.revision):
        assert watched_revisions(state, after) == [*watched_revisions(before, after), JUMPED + 1]
    for lost in (before.revision + 1, JUMPED - 1):
        with pytest.raises(CompactedError):
            watched_revisions(state, lost)
        with pytest.raises(CompactedError):
            state.range(Range(b"/1", revision=lost))

    compact = encode_command(Compact(NOBODY, JUMPED))
    assert state.apply(compact) == follower.apply(compact)
    while state.sweep_compacted():
        pass
    assert state.size_bytes == follower.size_bytes
    with pytest.raises(CompactedError):
        watched_revisions(state, before.revision)


def stopped_member(path: Path, names: tuple[str, ...] = ("m1",)) -> RaftConfig:
    config = RaftConfig("m1", names, "c", segment_bytes=1 << 16)
    disk = DirectoryDisk(path)
    base = membership.encode(membership.initial_configuration("c", names))
    wal = Wal(disk, cluster="c", member="m1", fresh=False, base=base, segment_bytes=1 << 16)
    wal.append(NOOP, 1, 0)
    wal.append(COMMAND + command(Put(b"/a", b"1")), 2, 1)
    wal.save_vote(1, "m1")
    wal.close()
    disk.close()
    return config


class FullDisk(DirectoryDisk):
    def free_bytes(self) -> int:
        return 0


def jump(disk: DirectoryDisk, config: RaftConfig, now_s: float = NOW_S) -> MvccState | None:
    try:
        return jump_if_sole_voter(disk, config, now_s, Random(1))
    finally:
        disk.close()


def test_jump_is_a_snapshot_behind_the_log_in_a_term_of_its_own(tmp_path: Path) -> None:
    """A learner may have an entry 3 of term 1, and must not take that for the snapshot's."""
    config = stopped_member(tmp_path)
    state = jump(DirectoryDisk(tmp_path), config)
    found = inspect(tmp_path)
    assert found.newest == snapshot.SnapshotId(3, 2)
    assert state is not None
    assert state.revision == JUMPED
    assert replay_to_state(found)[1].digest() == state.digest()


def test_start_that_was_killed_after_its_snapshot_is_continued(tmp_path: Path) -> None:
    config = stopped_member(tmp_path / "killed")
    shutil.copytree(tmp_path / "killed", tmp_path / "done")
    jump(DirectoryDisk(tmp_path / "done"), config)
    shutil.copy(*(tmp_path / "done").glob("*.snap"), tmp_path / "killed")
    state = jump(DirectoryDisk(tmp_path / "killed"), config, NOW_S + 1)
    assert state is not None
    assert state.range(Range(b"/a", revision=JUMPED)).count == 1
    assert len(list((tmp_path / "killed").glob("*.snap"))) == 1


@pytest.mark.parametrize(
    ("names", "disk"), [(("m1", "m2", "m3"), DirectoryDisk), (("m1",), FullDisk)]
)
def test_no_jump_among_several_voters_or_on_a_full_disk(
    tmp_path: Path, names: tuple[str, ...], disk: type[DirectoryDisk]
) -> None:
    config = stopped_member(tmp_path, names)
    assert jump(disk(tmp_path), config) is None
    assert replay_to_state(inspect(tmp_path))[1].revision == 2
