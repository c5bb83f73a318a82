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
from wherry.store.members.membership import Configuration
from wherry.store.mvcc.snapshot import refounded
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.raft import snapshot
from wherry.store.raft.disk import Directory
from wherry.store.raft.wal import Wal
from wherry.store.tools.archive import locate
from wherry.store.tools.files import in_use
from wherry.store.tools.inspection import load

DEFAULT_BUMP: Final = 1_000_000
_FIRST_INDEX: Final = 2
"""Every empty log begins with a committed entry 1 of term 0. A leader whose snapshot ended at entry
1, as an export of etcd does, would contradict that entry instead of sending its snapshot."""
_SESSION_BITS: Final = 28
_SEGMENT_BYTES: Final = 1 << 16  # for a handful of records; a member that starts reserves more


@dataclass(frozen=True, slots=True)
class Founding:
    """The id and initial membership of a cluster that a restore or recovery creates."""

    cluster: str
    configuration: Configuration


@dataclass(frozen=True, slots=True)
class Origin:
    """The state from which a rebuilt cluster starts, and the old log entry that it ends with."""

    state: MvccState
    index: int
    term: int


def first_session(cluster: str) -> int:
    """Return a cluster's first session id, derived from its id so that clusters' sessions differ."""
    return (int(cluster[:8], 16) << _SESSION_BITS) | 1


def build(
    path: Path, origin: Origin, member: str, founded: Founding, *, bump: int, fresh: bool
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
    clear(path)
    disk = Directory(path)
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
        header = snapshot.Header(origin.index, origin.term, founded.cluster, base, origin.index)
        writer = snapshot.Writer(disk, header)
        for chunk in _chunks(origin.state, founded.cluster, bump):
            writer.add(chunk)
        writer.finish()
        me = founded.configuration.named(member)
        # Also a fresh one: it would take its id only from a candidate with the same snapshot, and
        # a leader cannot give new ids to a majority. It is then like a disk that was rolled back.
        if me is not None:
            wal.identify(me.id)
        wal.commit = origin.index
        wal.reset(origin.index, origin.term)
        wal.save_vote(origin.term, None)
        wal.close()
    finally:
        disk.close()


def clear(path: Path) -> None:
    """Remove the half-built directory `path` that a killed attempt has left, if any.

    Raises:
        ConfigError: the attempt is still running, or a store was started on it.
    """
    if path.is_dir():
        if in_use(path):
            raise ConfigError(f"{path} is in use by another process: stop it first")
        shutil.rmtree(path)


def _chunks(state: MvccState, cluster: str, bump: int) -> Iterator[bytes]:
    state.alarms.clear()
    return refounded(state, next_session=first_session(cluster), bump=bump)


def put_in_place(built: Path, path: Path) -> None:
    """Rename the finished directory `built` to `path`, which is absent or empty, durably."""
    built.rename(path)
    sync_directory(path.parent)


def exchange(building: Path, path: Path, aside: Path) -> None:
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
    file: Path | Origin, path: Path, member: str, peers: dict[str, str], cluster: str, *, bump: int
) -> Origin:
    """Build a member of a new cluster from a snapshot file or its content; return that.

    Raises:
        ConfigError: the directory is not empty, or the member is not one of `peers`.
        CorruptError: the file is damaged.
    """
    require_member(member, peers)
    require_empty(path)
    origin = origin_of(file) if isinstance(file, Path) else file
    path.parent.mkdir(parents=True, exist_ok=True)
    built = path.with_name(f".{path.name}.restoring")
    names = sorted(peers)
    members = membership.initial(cluster, names, [peers[name] for name in names])
    founded = Founding(cluster, members)
    build(built, origin, member, founded, bump=bump, fresh=len(peers) > 1)
    put_in_place(built, path)
    return origin


def origin_of(file: Path) -> Origin:
    """Load a snapshot file: return its state, with the index and term of its last entry."""
    disk, name = locate(file)
    header, state = load(disk, name)
    return Origin(state, header.index, header.term)
