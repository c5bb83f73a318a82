"""Makes a sole voter's revision jump at each start, so that no revision is used twice (ADR 219).

A lone master cannot tell a restart from a revert of its machine. Suppose that its disk was copied
at revision 500, that it went on to 900, and that it now starts from the copy. If it counted on from
500, a node that resumes its watch at 900 would miss the new writes 501 to 900, and would keep what
the master has forgotten. So the revision jumps to the time in microseconds, and a watch from 900 is
told that this revision is compacted.

No command of the log can do that. The jump is a snapshot that ends one entry behind the log, in a
term of its own, so every other member receives it. A kill leaves the old state, or that snapshot,
which replaces the log at the next start.
"""

import logging
from random import Random
from typing import Final

from wherry.store.members import membership
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.quota.space import snapshot_room_bytes
from wherry.store.raft import snapshot
from wherry.store.raft.disk import DirectoryDisk
from wherry.store.raft.snapshotter import check_log_continuity
from wherry.store.raft.state_machine import RaftConfig
from wherry.store.raft.wal import Wal
from wherry.store.tools.inspection import Inspection, newest_membership, replay_to_state

log = logging.getLogger(__name__)
_LEAST_JUMP: Final = 100_000
_SPARE_BYTES: Final = 1 << 20


def revision_after_jump(revision: int, now_s: float, rng: Random) -> int:
    """Return the revision with which a start continues: the time in microseconds.

    No store makes a million writes a second, so that is ahead of every earlier start's revisions.
    If the clock is behind, a random step makes it unlikely that two starts share any.
    """
    by_clock = int(now_s * 1e6)
    if by_clock >= revision + _LEAST_JUMP:
        return by_clock
    return revision + rng.randrange(_LEAST_JUMP, 1 << 30)


def jump_if_sole_voter(
    disk: DirectoryDisk, config: RaftConfig, now_s: float, rng: Random
) -> MvccState | None:
    """Record a jump in a stopped member's directory; return the state after it, or None.

    Raises:
        CorruptError: what is on the disk cannot be trusted.
    """
    wal = Wal(disk, cluster=config.cluster, member=config.name, segment_bytes=config.segment_bytes)
    try:
        known = snapshot.list_snapshots(disk)
        newest = snapshot.newest_valid_snapshot(disk, known)
        check_log_continuity(wal, newest, known)
        found = Inspection(disk.path, wal=wal, newest=newest)
        members = newest_membership(found)
        voters = [one.key for one in members.voters] if members else list(config.members)
        if voters != [config.name] or wal.fresh or not wal.entries:
            return None
        if newest is not None:
            snapshot.read_snapshot(disk, newest.name, config.cluster)  # refuses another cluster's
            if wal.term_at(newest.index) != newest.term:
                wal.reset(newest.index, newest.term)
        last_index, state = replay_to_state(found)
        if disk.free_bytes() < snapshot_room_bytes(state.size_bytes) + _SPARE_BYTES:
            log.warning(
                "the disk is too full for a snapshot, so the revision does not jump; "
                "if this master was rolled back, free space and restart it"
            )
            return None
        state.jump_to(revision_after_jump(state.revision, now_s, rng))
        wal.save_vote(wal.term + 1, None)
        index = last_index + 1
        encoded = membership.encode(members) if members else b""
        header = snapshot.SnapshotHeader(index, wal.term, config.cluster, encoded, index)
        writer = snapshot.SnapshotWriter(disk, header)
        for chunk in state.snapshot().chunks():
            writer.add(chunk)
        writer.finish()
        wal.reset(index, wal.term)
        for older in known:
            disk.delete(older.name)
        return state
    finally:
        wal.close()
