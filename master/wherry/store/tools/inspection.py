"""Finds damage in a member's directory without changing anything.

Each file is judged by itself, record by record; then the log is opened as the store would
open it, so that what is said here is what the store would say. Three endings of the newest
segment are no damage: nothing behind the last record, reserved zeros, and a torn write, for
a write that was never completed was never acknowledged (`raft/wal_format.py`).
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import msgspec

from wherry.api.errors import ConfigError
from wherry.store.members import membership
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.raft import snapshot
from wherry.store.raft.disk import CorruptError, Disk, DiskFile, DiskReader
from wherry.store.raft.entry import COMMAND
from wherry.store.raft.snapshot import SnapshotHeader, SnapshotId
from wherry.store.raft.snapshotter import check_log_continuity
from wherry.store.raft.wal import Wal
from wherry.store.raft.wal_format import (
    CUT,
    ENTRY,
    FIRST,
    HARD,
    HEAD_BYTES,
    META,
    NEXT,
    RESET,
    TIME,
    VOTER,
    WalMeta,
    iter_records,
    require_new_directory,
    segment_names,
    torn_bytes,
)
from wherry.store.tools.read_only_directory import ReadOnlyDirectory

KINDS: Final = {
    META: "META",
    HARD: "HARD",
    ENTRY: "ENTRY",
    CUT: "CUT",
    FIRST: "FIRST",
    RESET: "RESET",
    VOTER: "VOTER",
    NEXT: "NEXT",
    TIME: "TIME",
}


@dataclass(slots=True)
class FileFindings:
    """The findings about one file: its good content, and its damage as `FILE offset N: why`."""

    name: str
    good: str = ""
    damage: str = ""


@dataclass(slots=True)
class Inspection:
    """The findings about a whole data directory."""

    path: Path
    files: list[FileFindings] = field(default_factory=list)
    meta: WalMeta | None = None
    wal: Wal | None = None  # None: it would not open
    newest: SnapshotId | None = None  # the newest good snapshot
    problems: list[str] = field(default_factory=list)

    @property
    def usable(self) -> bool:
        """Whether a member can start from the directory.

        Damage to a file that the member does not need does not count.
        """
        return self.wal is not None and self.meta is not None and not self.problems

    @property
    def damage(self) -> list[str]:
        """Return the messages about all damage that was found, without duplicates."""
        found = [each.damage for each in self.files if each.damage]
        return list(dict.fromkeys(found + self.problems))


class _NullFile:
    """A file that discards writes, for a log that is only inspected."""

    def append(self, data: bytes) -> None:
        """Discard the data."""

    def sync(self) -> float:
        """Do nothing: nothing was written."""
        return 0.0

    def close(self) -> None:
        """Do nothing: no file is open."""


class _WriteDiscardingDisk(ReadOnlyDirectory):
    """A `Disk` that reads real files but discards writes, so a log opens without changes."""

    def create(self, name: str, reserve_bytes: int = 0) -> DiskFile:
        del name, reserve_bytes
        return _NullFile()

    def open_for_append(self, name: str, end: int, reserve_bytes: int = 0) -> DiskFile:
        del name, end, reserve_bytes
        return _NullFile()


def inspect(path: Path) -> Inspection:
    """Check the log segments and snapshots in a member's data directory, changing nothing.

    Raises:
        ConfigError: there is no store in it.
    """
    disk = ReadOnlyDirectory(path)
    names = disk.file_names()
    found = Inspection(path)
    segments = [name for name in names if name.endswith(".wal")]
    snapshots = [name for name in names if name.endswith(".snap")]
    if not segments and not snapshots:
        raise ConfigError(f"{path} holds no log and no snapshot of a store")
    for name in segments:
        found.files.append(_inspect_segment(disk, name, found, last=name == segments[-1]))
    for name in snapshots:
        found.files.append(inspect_snapshot(disk, name))
    if not segments:
        _check_log_not_missing(found, names)
    _check_log_opens(found, segments, path)
    _check_snapshot_covers_log(found, disk)
    return found


def _inspect_segment(
    disk: ReadOnlyDirectory, name: str, found: Inspection, *, last: bool
) -> FileFindings:
    data = disk.read(name)
    file = FileFindings(name)
    counts: Counter[str] = Counter()
    first = highest = end = 0
    for offset, kind, a, _, payload in iter_records(data):
        end = offset + HEAD_BYTES + len(payload)
        counts[KINDS.get(kind, f"type {kind}")] += 1
        if kind == ENTRY:
            first = first or a
            highest = a
        elif kind == META and found.meta is None:
            found.meta = msgspec.msgpack.decode(payload, type=WalMeta)
    file.good = f"{end} bytes of records: " + (
        ", ".join(f"{count} {kind}" for kind, count in sorted(counts.items())) or "none"
    )
    if first:
        file.good += f"; entries {first} to {highest}"
    try:
        torn = torn_bytes(name, data, end, last=last)
    except CorruptError as error:
        file.damage = str(error)
    else:
        if torn:
            file.good += f"; a torn write of {torn} bytes at offset {end}, never acknowledged"
    return file


def inspect_snapshot(disk: ReadOnlyDirectory, name: str) -> FileFindings:
    """Verify a snapshot file's checksum and load its keys; return the findings."""
    file = FileFindings(name)
    try:
        header, state = load_snapshot(disk, name)
    except CorruptError as error:
        file.damage = str(error)
    else:
        file.good = (
            f"{disk.size(name)} bytes, checksum good: entry {header.index} of term {header.term}, "
            f"revision {state.revision}, {state.live_key_count} keys"
        )
    return file


def load_snapshot(
    disk: DiskReader, name: str, cluster: str | None = None
) -> tuple[SnapshotHeader, MvccState]:
    """Return the state that a snapshot file holds; of any cluster if `cluster` is None.

    Raises:
        CorruptError: it does not hold what was written, or is of another version.
    """
    snapshot.verify_snapshot(disk, name)
    header = snapshot.read_header(disk, name)
    _, chunks = snapshot.read_snapshot(disk, name, cluster or header.cluster)
    state = MvccState()
    try:
        state.restore(chunks)
    except (ValueError, LookupError) as error:
        raise CorruptError(
            f"{name}: the checksum matches, but the state is invalid: {error}"
        ) from error
    return header, state


def _check_log_opens(found: Inspection, segments: list[str], path: Path) -> None:
    """Open the log as the store does, which finds damage that no single file shows."""
    if found.meta is None:
        if segments and not any(file.damage for file in found.files):
            found.problems.append(f"{segments[0]} offset 0: the log does not name its member")
        return
    try:
        segment_names(segments)
        found.wal = Wal(
            write_discarding_disk(path),
            cluster=found.meta.cluster,
            member=found.meta.member,
            fresh=True,
        )
    except ConfigError as error:
        found.problems.append(str(error))


def _check_log_not_missing(found: Inspection, names: list[str]) -> None:
    try:
        require_new_directory(names)
    except CorruptError as error:
        found.problems.append(str(error))


def write_discarding_disk(path: Path) -> Disk:
    """Return a `Disk` over `path` that discards writes, so a log opens without changing it."""
    return _WriteDiscardingDisk(path)  # type: ignore[return-value]  # opening a log calls nothing else


def _check_snapshot_covers_log(found: Inspection, disk: ReadOnlyDirectory) -> None:
    known = snapshot.list_snapshots(disk)
    damaged = {file.name for file in found.files if file.damage}
    good = [one for one in known if one.name not in damaged]
    found.newest = good[-1] if good else None
    if found.wal is None:
        return
    try:
        check_log_continuity(found.wal, found.newest, known)
    except CorruptError as error:
        found.problems.append(str(error))


def replay_to_state(found: Inspection, upto: int | None = None) -> tuple[int, MvccState]:
    """Return the state after the last entry, or after entry `upto`, and that entry's index.

    Raises:
        CorruptError: snapshot or log cannot be trusted.
    """
    if found.wal is None:
        raise CorruptError(f"{found.path}: {'; '.join(found.damage)}")
    state = MvccState()
    index = 0
    if found.newest is not None:
        header, state = load_snapshot(ReadOnlyDirectory(found.path), found.newest.name)
        index = header.index
    for command, entry_index, _ in entries(found.wal):
        if index < entry_index and (upto is None or entry_index <= upto):
            index = entry_index
            if command[:1] == COMMAND:
                state.apply(command[1:])
    return index, state


def entries(wal: Wal) -> Iterator[tuple[bytes, int, int]]:
    """Yield (command with its type byte, index, term) of the entries that the log keeps."""
    yield from wal.entries


def newest_membership(found: Inspection) -> membership.MemberConfiguration | None:
    """Return a directory's newest membership; None if only the flags named the members."""
    wal = found.wal
    if wal is None:
        return None
    index = 0
    payload = wal.base
    if found.newest is not None:
        header = snapshot.read_header(ReadOnlyDirectory(found.path), found.newest.name)
        index = header.members_index
        payload = header.members or payload
    if wal.configurations and wal.configurations[-1][0] > index:
        payload = wal.configurations[-1][1]
    return membership.decode(payload) if payload else None


def load_member(path: Path) -> tuple[SnapshotHeader, MvccState]:
    """Return the state after a member's whole log, with the header of a snapshot of it.

    Without a quorum it is unknown which entries beyond the commit index were acknowledged, so all
    are kept. No lock is taken.

    Raises:
        CorruptError: the directory is damaged, or has not been given the cluster's state yet.
    """
    found = inspect(path)
    if not found.usable or found.meta is None or found.wal is None:
        why = "; ".join(found.damage) or f"{path} holds no store"
        older = f"; its newest good snapshot is {path / found.newest.name}" if found.newest else ""
        raise CorruptError(why + older)
    index, state = replay_to_state(found)
    if not state.live_key_count:
        raise CorruptError(f"{path} is new, and has not received the cluster's state yet")
    last = [entry[2] for entry in found.wal.entries[-1:]]
    term = max(1, found.newest.term if found.newest else 0, *last)
    return SnapshotHeader(index, term, found.meta.cluster), state
