"""Copies the state of a stopped member without holding it in memory.

The copy has two parts: the newest good snapshot, and the commands of the log after it. The second
has the format of a snapshot file, with the last entry in its header and a command in each chunk.
Entries beyond the commit index are kept, as in a recovery: they may have been acknowledged.

No lock is taken, so a member may start meanwhile. It overwrites no record and no snapshot; if it
deletes a file, the copy fails.
"""

from collections.abc import Iterator
from pathlib import Path

from wherry.store.mvcc.state_machine import MvccState
from wherry.store.raft import snapshot
from wherry.store.raft.disk import CorruptError, DiskReader
from wherry.store.raft.entry import COMMAND, Entry
from wherry.store.raft.snapshot import PIECE_BYTES, SnapshotEncoder, SnapshotHeader
from wherry.store.raft.snapshotter import check_log_continuity
from wherry.store.raft.wal import Wal
from wherry.store.raft.wal_format import HEAD_BYTES, WalMeta, read_wal_meta
from wherry.store.tools.inspection import write_discarding_disk


class _PositionOnlyWal(Wal):
    """A log that keeps only the position of each command: file, offset, length."""

    def __init__(self, path: Path, meta: WalMeta) -> None:
        self.places: dict[int, tuple[str, int, int]] = {}
        super().__init__(write_discarding_disk(path), cluster=meta.cluster, member=meta.member)

    def _replay_entry(self, name: str, position: int, entry: Entry) -> None:
        command, index, term = entry
        if command[:1] == COMMAND:
            self.places[index] = (name, position + HEAD_BYTES + 1, len(command) - 1)
            command = COMMAND
        super()._replay_entry(name, position, (command, index, term))


class StoppedMember:
    """The directory of a stopped member, checked as the member checks it at its start.

    Raises:
        CorruptError: it is damaged, or has not been given the cluster's state yet.
    """

    def __init__(self, path: Path) -> None:
        self._disk = write_discarding_disk(path)
        meta = read_wal_meta(self._disk)
        if meta is None:
            raise CorruptError(f"{path} holds no log")
        self._meta = meta
        self._wal = _PositionOnlyWal(path, meta)
        if self._wal.fresh:
            raise CorruptError(f"{path} is new, and has not received the cluster's state yet")
        known = snapshot.list_snapshots(self._disk)
        self._newest = snapshot.newest_valid_snapshot(self._disk, known)
        check_log_continuity(self._wal, self._newest, known)

    @property
    def member(self) -> str:
        """Return the name of the member that the directory belongs to."""
        return self._meta.member

    def stream_snapshot(self) -> Iterator[bytes]:
        """Yield the bytes of the newest good snapshot; without one, of the empty state."""
        if self._newest is None:
            with MvccState().snapshot() as view:
                yield from _encode_snapshot(SnapshotHeader(0, 0, self._meta.cluster), view.chunks())
            return
        name = self._newest.name
        for offset in range(0, self._disk.size(name), PIECE_BYTES):
            yield self._disk.read(name, offset, PIECE_BYTES)

    def stream_log(self) -> Iterator[bytes]:
        """Yield the commands after the newest snapshot, in the format of a snapshot file."""
        begin = (self._newest.index, self._newest.term) if self._newest else (0, 0)
        later = [entry for entry in self._wal.entries if entry[1] > begin[0]]
        index, term = later[-1][1:] if later else begin
        places = (self._wal.places[at] for kind, at, _ in later if kind == COMMAND)
        commands = (self._disk.read(*place) for place in places)
        return _encode_snapshot(SnapshotHeader(index, max(term, 1), self._meta.cluster), commands)


def _encode_snapshot(header: SnapshotHeader, chunks: Iterator[bytes]) -> Iterator[bytes]:
    encoder = SnapshotEncoder(header)
    yield encoder.begin()
    yield from map(encoder.add, chunks)
    yield encoder.end()


def replay(state: MvccState, cluster: str, disk: DiskReader, name: str) -> SnapshotHeader:
    """Apply the commands in a backup's log file `name` to `state`; return the file's header.

    Raises:
        CorruptError: it is damaged, or another cluster's.
    """
    snapshot.verify_snapshot(disk, name)
    header, commands = snapshot.read_snapshot(disk, name, cluster)
    for command in commands:
        state.apply(command)
        while state.sweep_compacted():
            pass
    return header
