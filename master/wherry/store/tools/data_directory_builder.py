"""Writes a data directory from a state, for a new cluster that continues from it.

What must not carry over from the old cluster does not:

* its identity: members of the two refuse each other;
* sessions: a client of the old cluster that tries a command again learns that its outcome
  cannot be told, and numbers given to new sessions were never given before;
* alarms: they name members and disks that are gone, and the new leader raises its own;
* revisions that somebody may have seen and that are lost: the revision jumps over them, and
  all before is compacted, so that whoever watched reads everything anew instead of missing
  what changed.

Log index and term do carry over.
"""

import shutil
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.store.members import membership
from wherry.store.mvcc.snapshot import new_cluster_snapshot_chunks
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.raft import snapshot
from wherry.store.raft.disk import DirectoryDisk
from wherry.store.raft.wal import Wal
from wherry.store.tools.read_only_directory import in_use

_FIRST_INDEX: Final = 2
"""Every empty log begins with a committed entry 1 of term 0. A leader whose snapshot ended at entry
1, as an export of etcd does, would contradict that entry instead of sending its snapshot."""
_SESSION_BITS: Final = 28
SEGMENT_BYTES: Final = 1 << 16  # for a handful of records; a member that starts reserves more


@dataclass(frozen=True, slots=True)
class SourceState:
    """The state from which a rebuilt cluster starts, and the old log entry that it ends with."""

    state: MvccState
    index: int
    term: int


def first_session_id(cluster: str) -> int:
    """Return the first session id of a cluster.

    It is derived from the cluster's id, so that two clusters use different session ids.
    """
    return (int(cluster[:8], 16) << _SESSION_BITS) | 1


def build_directory(
    path: Path, origin: SourceState, cluster: str, member: str, peer: str, *, bump: int
) -> None:
    """Make the directory of a new cluster's only member, durably.

    Args:
        path: The directory to create; its parent exists. What a killed attempt left is replaced.
        origin: The state to begin with.
        cluster: The new cluster's id.
        member: The member's name.
        peer: Its HOST:PORT for other members.
        bump: By how much the revision jumps; 0 keeps revisions and their history.
    """
    members = membership.initial_configuration(cluster, [member], [peer])
    origin = replace(origin, index=max(origin.index, _FIRST_INDEX))
    remove_partial_directory(path)
    disk = DirectoryDisk(path)
    try:
        base = membership.encode(members)
        wal = Wal(  # before the snapshot: one without a log says that the log was lost
            disk,
            cluster=cluster,
            member=member,
            fresh=False,
            base=base,
            segment_bytes=SEGMENT_BYTES,
        )
        header = snapshot.SnapshotHeader(origin.index, origin.term, cluster, base, origin.index)
        writer = snapshot.SnapshotWriter(disk, header)
        for chunk in _snapshot_chunks(origin.state, cluster, bump):
            writer.add(chunk)
        writer.finish()
        wal.set_member_id(members.members[0].id)
        wal.commit = origin.index
        wal.reset(origin.index, origin.term)
        wal.save_vote(origin.term, None)
        wal.close()
    finally:
        disk.close()


def remove_partial_directory(path: Path) -> None:
    """Remove the half-built directory `path` that a killed attempt has left, if any.

    Raises:
        ConfigError: the attempt is still running, or a store was started on it.
    """
    if path.is_dir():
        if in_use(path):
            raise ConfigError(f"{path} is in use by another process: stop it first")
        shutil.rmtree(path)


def _snapshot_chunks(state: MvccState, cluster: str, bump: int) -> Iterator[bytes]:
    state.alarms.clear()
    return new_cluster_snapshot_chunks(state, next_session=first_session_id(cluster), bump=bump)
