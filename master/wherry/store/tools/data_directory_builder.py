"""Writes a data directory from a state, for a new cluster that continues from it.

What must not carry over from the old cluster does not:

* its identity: members of the two refuse each other;
* sessions: a client of the old cluster that tries a command again learns that its outcome
  cannot be told, and numbers given to new sessions were never given before;
* alarms: they name members and disks that are gone, and the new leader raises its own;
* revisions that somebody may have seen and that are lost: the revision jumps over them, and
  all before is compacted, so that whoever watched reads everything anew instead of missing
  what changed.

Log index and term do carry over, so that the members of the new cluster may even start from
different snapshots of the old one: Raft then brings them to the newest.
"""

import shutil
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.process.files import sync_directory
from wherry.store.members import membership
from wherry.store.members.membership import MemberConfiguration
from wherry.store.mvcc.snapshot import new_cluster_snapshot_chunks
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.raft import snapshot
from wherry.store.raft.disk import DirectoryDisk
from wherry.store.raft.wal import Wal
from wherry.store.tools.inspection import load_snapshot
from wherry.store.tools.read_only_directory import in_use
from wherry.store.tools.snapshot_file import open_parent_directory

DEFAULT_BUMP: Final = 1_000_000
_FIRST_INDEX: Final = 2
"""Every empty log begins with a committed entry 1 of term 0. A leader whose snapshot ended at entry
1, as an export of etcd does, would contradict that entry instead of sending its snapshot."""
_SESSION_BITS: Final = 28
_SEGMENT_BYTES: Final = 1 << 16  # for a handful of records; a member that starts reserves more


@dataclass(frozen=True, slots=True)
class NewClusterConfig:
    """The id and initial membership of a cluster that a restore or recovery creates."""

    cluster: str
    configuration: MemberConfiguration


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
    path: Path,
    origin: SourceState,
    member: str,
    founded: NewClusterConfig,
    *,
    bump: int,
    fresh: bool,
) -> None:
    """Make a member's directory at `path`, durably; leftovers of a killed attempt are replaced.

    Args:
        path: The directory to create; its parent exists.
        origin: The state to begin with.
        member: Whose directory it is.
        founded: The new cluster.
        bump: By how much the revision jumps; 0 keeps revisions and their history.
        fresh: Whether its vote counts only with everybody's, as that of a new disk: false for
            a cluster of one.
    """
    origin = replace(origin, index=max(origin.index, _FIRST_INDEX))
    remove_partial_directory(path)
    disk = DirectoryDisk(path)
    try:
        base = membership.encode(founded.configuration)
        wal = Wal(  # before the snapshot: one without a log says that the log was lost
            disk,
            cluster=founded.cluster,
            member=member,
            fresh=fresh,
            base=base,
            segment_bytes=_SEGMENT_BYTES,
        )
        header = snapshot.SnapshotHeader(
            origin.index, origin.term, founded.cluster, base, origin.index
        )
        writer = snapshot.SnapshotWriter(disk, header)
        for chunk in _snapshot_chunks(origin.state, founded.cluster, bump):
            writer.add(chunk)
        writer.finish()
        me = founded.configuration.find_by_name(member)
        # Also a fresh one: it would take its id only from a candidate with the same snapshot, and
        # a leader cannot give new ids to a majority. It is then like a disk that was rolled back.
        if me is not None:
            wal.set_member_id(me.id)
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


def put_in_place(built: Path, path: Path) -> None:
    """Rename the finished directory `built` to `path`, which is absent or empty, durably."""
    built.rename(path)
    sync_directory(path.parent)


def swap_directories(building: Path, path: Path, aside: Path) -> None:
    """Rename the directory `path` to `aside`, and the finished `building` to `path`.

    Raises:
        ConfigError: that cannot be done; the message says so if `path` was renamed already.
    """
    hint = "a mount point cannot be renamed: the data directory must be one below it"
    try:
        if path.exists():
            path.rename(aside)
            hint = f"the old data is now in {aside}"
            sync_directory(path.parent)
        put_in_place(building, path)
    except OSError as error:
        raise ConfigError(
            f"cannot put {building} in the place of {path}: {error.strerror} ({hint})"
        ) from error


def require_empty(path: Path) -> None:
    """Require that `path` is absent or an empty directory.

    Raises:
        ConfigError: `path` is there and not an empty directory.
    """
    try:
        taken = any(path.iterdir())
    except FileNotFoundError:
        return
    except OSError:
        taken = True
    if taken:
        raise ConfigError(f'data-dir "{path}" not empty or could not be read')


def require_member(member: str, peers: dict[str, str]) -> None:
    """Raise `ConfigError` unless `member` is one of `peers`."""
    if member not in peers:
        raise ConfigError(
            f'couldn\'t find local name "{member}" in the initial cluster configuration'
        )


def restore(
    file: Path | SourceState,
    path: Path,
    member: str,
    peers: dict[str, str],
    cluster: str,
    *,
    bump: int,
) -> SourceState:
    """Build a member of a new cluster from a snapshot file or its content; return that.

    Raises:
        ConfigError: the directory is not empty, or the member is not one of `peers`.
        CorruptError: the file is damaged.
    """
    require_member(member, peers)
    require_empty(path)
    origin = load_source_state(file) if isinstance(file, Path) else file
    path.parent.mkdir(parents=True, exist_ok=True)
    built = path.with_name(f".{path.name}.restoring")
    names = sorted(peers)
    members = membership.initial_configuration(cluster, names, [peers[name] for name in names])
    founded = NewClusterConfig(cluster, members)
    build_directory(built, origin, member, founded, bump=bump, fresh=len(peers) > 1)
    put_in_place(built, path)
    return origin


def load_source_state(file: Path) -> SourceState:
    """Load a snapshot file: return its state, with the index and term of its last entry."""
    disk, name = open_parent_directory(file)
    header, state = load_snapshot(disk, name)
    return SourceState(state, header.index, header.term)
