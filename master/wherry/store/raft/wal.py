"""The write-ahead log on disk: checksummed records (`wal_format.py`) in numbered segments.

Nothing is ever overwritten: truncation and compaction are records, and whole segments are
deleted when every entry in them is obsolete. `sync()` (fdatasync) is the one barrier: a member
acknowledges an entry, counts it as its own, or votes, only after it. On a slow disk, entries are
written between `begin_write` and `finish_write` instead, and count only up to `durable_index`.

A torn tail (power loss) is cut off on opening. Four other findings are corruption. The store then
does not start, because what was acknowledged may be gone:

* A bad record belongs to a write that was completed (`wal_format.py`).
* A segment is missing. Each full segment ends with a NEXT record, which is written once the
  following segment is durable, and before that one is used.
* The last segment is shorter than its reserved space. No crash shortens a file.
* The log ends before the entry that the file SERVED names (`served_marker.py`).

`fresh` means that the disk is new or an older copy, so the member may have forgotten votes and
acknowledgements. Until a leader has sent it everything, its vote counts only if all members vote
(`protocol/election.py`).
"""

import logging
from collections.abc import Callable
from typing import Final

import msgspec

from wherry.api.errors import ConfigError
from wherry.store.raft.disk import CorruptError, Disk, DiskFile
from wherry.store.raft.entry import CONFIGURATION, NOOP, Entry
from wherry.store.raft.served_marker import FILE_NAME as SERVED
from wherry.store.raft.served_marker import read_served
from wherry.store.raft.wal_format import (
    CUT,
    ENTRY,
    FIRST,
    FORMAT,
    HARD,
    HEAD_BYTES,
    META,
    NEXT,
    NEXT_RECORD,
    RESET,
    TIME,
    VOTER,
    WalMeta,
    data_lost_error,
    encode_record_parts,
    end_mark,
    is_end_mark,
    iter_records,
    require_new_directory,
    require_nonempty_segments,
    segment_name,
    segment_names,
    segment_number,
    torn_bytes,
)
from wherry.store.raft.wal_write import NewSegment, WalWrite

log = logging.getLogger(__name__)

SEGMENT_BYTES: Final = 64 << 20
_MAX_BUFFER_BYTES: Final = 64 << 20


class Wal:
    """A member's Raft log: the entries in memory, and the segment files that persist them."""

    def __init__(
        self,
        disk: Disk,
        *,
        cluster: str,
        member: str,
        fresh: bool = True,
        member_id: int = 0,
        spare: int = 0,
        base: bytes = b"",
        segment_bytes: int = SEGMENT_BYTES,
        now: Callable[[], float] | None = None,
    ) -> None:
        """Open or create the log; `fresh`, ids and `base` are what a new one starts with.

        `now` returns epoch seconds. Entries are stamped with it, to help an operator choose the
        member to recover from.

        Raises:
            CorruptError: the log is damaged in the middle, or gone.
            ConfigError: it belongs to another member or cluster.
        """
        self._disk = disk
        self._segment_bytes = segment_bytes
        self._identity = (cluster, member)
        self.entries: list[Entry] = []
        self.term = 0
        self.vote: str | None = None
        self.commit = 1  # Raft's commit index; the disk may have an older one (`save_commit`)
        self._written_commit = self._commit_waits = 0
        self.election_s = 0.0
        self._first = 0  # of the entries that the files hold; memory may begin later
        self.fresh = fresh
        self.member_id = member_id
        self.spare = spare
        self.base = base
        self.configurations: list[tuple[int, bytes]] = []  # in the log: index, payload
        self._now = now
        self.written_ms = 0  # when entries were written last; 0: unknown
        self.syncs = 0
        self.on_fsync: Callable[[float], None] = lambda _seconds: None
        self.on_blocked: Callable[[float], None] = lambda _seconds: None  # by the fsync of `sync`
        self._writing: WalWrite | None = None
        self._writing_index = 0  # what `durable_index` is after that write
        self._buffered_entry_bytes = 0
        self._has_new_id = False
        self._is_segment_due = False
        self._obsolete: list[str] = []  # segments that the next write deletes
        self._segments: list[tuple[str, int]] = []  # name, highest index in it
        self._buffer: list[bytes] = []
        self._position = 0
        self._has_unstamped_entries = False  # the next write sets `written_ms`
        self._ends_with_mark = False  # the record read last is the end of a write
        self._saw_next_record = False  # the segment read last says that there is another
        self._recorded_first_index = 0  # where the log says that it begins
        self._saw_meta_record = False  # it says whose log this is
        self._served = read_served(disk)
        names = segment_names(disk.file_names())
        unlinked: list[tuple[str, int]] = []
        for name in names:
            if self._segments and not self._saw_next_record:
                unlinked.append((self._segments[-1][0], self._position))
            self._position = self._replay_segment(name, last=name == names[-1])
        self._check_no_segment_missing(names)
        self.durable_index = self.entries[-1][1] if self.entries else 0
        """The entries in memory are on the disk up to this one."""
        if names:
            self._file: DiskFile = disk.open_for_append(names[-1], self._position, segment_bytes)
            if not self._position:  # created, but nothing of it was durable
                self._write_segment_header()
                self.sync()
            elif not self._ends_with_mark:
                self._write_missing_end_mark()
            for name, end in unlinked:
                self._write_missing_next_record(name, end)
        else:
            self._file = disk.create(segment_name(1), segment_bytes)
            self._segments.append((segment_name(1), 0))
            self._write_segment_header()

    # ---- recovery

    def _check_no_segment_missing(self, names: list[str]) -> None:
        """Raise `CorruptError` if the log's beginning, its end or the whole log is missing."""
        if self._saw_next_record:
            raise data_lost_error(
                f"{segment_name(segment_number(names[-1]) + 1)} offset 0: the segment is missing, "
                f"but {names[-1]} says that there is one"
            )
        # A log that has entries but begins late is checked later: a snapshot may cover the gap.
        if self._recorded_first_index and not self.entries:
            raise data_lost_error(
                f"{names[0]} offset 0: the log holds no entry, and says that it begins "
                f"at entry {self._recorded_first_index}: a segment before is missing"
            )
        if not self._saw_meta_record:
            require_new_directory(self._disk.file_names())
            require_nonempty_segments(self._disk)
        last = self.entries[-1][1] if self.entries else 0
        if self._served is not None and last < self._served.index:
            raise data_lost_error(
                f"{names[-1]} offset {self._position}: the log ends at entry {last}, "
                f"but {SERVED} says that it has reached entry {self._served.index}"
            )

    def _replay_segment(self, name: str, *, last: bool) -> int:
        data = self._disk.read(name)
        self._segments.append((name, 0))
        announced = self._saw_next_record
        self._saw_next_record = False
        position = 0
        for offset, kind, a, b, payload in iter_records(data):
            self._replay_record(name, offset, kind, a, b, payload)
            self._ends_with_mark = is_end_mark(kind, payload)
            position = offset + HEAD_BYTES + len(payload)
        torn = torn_bytes(name, data, position, last=last)
        if last and not self._saw_next_record:
            self._check_not_truncated(name, data, position, announced=announced)
        if torn:
            log.warning(
                "truncated a torn write at the end of the log",
                extra={"file": name, "offset": position, "bytes": torn},
            )
        return position

    def _check_not_truncated(
        self, name: str, data: bytes, position: int, *, announced: bool
    ) -> None:
        """Refuse a last segment that was shortened or emptied; its good records end at `position`.

        Older releases, which write no SERVED, truncate the segment behind its last record when they
        open it, and may write NEXT for a segment that is still empty. So without SERVED a short or
        empty segment proves nothing, and only a file that ends inside a record is refused.
        """
        served = self._served is not None
        size = self._disk.size(name)
        cut_record = any(data[max(position, size - HEAD_BYTES) :])
        # The reserved size is not recorded, so this relies on `segment_bytes` never being raised.
        if size < self._segment_bytes and (cut_record or (served and position)):
            raise data_lost_error(
                f"{name} offset {position}: the segment was shortened to {size} bytes, "
                f"of {self._segment_bytes} that were reserved"
            )
        if served and announced and not position:
            raise data_lost_error(f"{name} offset 0: the segment is empty, but it has been written")

    def _replay_record(
        self, name: str, position: int, kind: int, a: int, b: int, payload: bytes
    ) -> None:
        if kind == ENTRY:
            self._replay_entry(name, position, (payload, a, b))
        elif kind == HARD:
            self.term = a
            self.commit = max(self.commit, b)
            self.vote = payload.decode() or None
        elif kind == CUT:
            self._drop_from(a)
        elif kind == FIRST:
            self._first = self._recorded_first_index = a
            self._drop_before(a)
        elif kind == RESET:
            self._first = self._recorded_first_index = a
            self.entries = [(NOOP, a, b)]
            self.configurations = []
            self._update_highest_index(a)
        elif kind == META:
            self._check_meta(msgspec.msgpack.decode(payload, type=WalMeta))
        elif kind == VOTER:
            self.fresh = False
        elif kind == NEXT:
            self._saw_next_record = True
        elif kind == TIME:
            self.written_ms = a
        else:
            raise CorruptError(f"{name} offset {position}: record of unknown type {kind}")

    def _replay_entry(self, name: str, position: int, entry: Entry) -> None:
        if self.entries and entry[1] != self.entries[-1][1] + 1:
            raise data_lost_error(
                f"{name} offset {position}: entry {entry[1]} follows {self.entries[-1][1]}"
            )
        self._add_entry(entry)

    def _add_entry(self, entry: Entry) -> None:
        if not self.entries:
            self._first = entry[1]
        self.entries.append(entry)
        if entry[0][:1] == CONFIGURATION:
            self.configurations.append((entry[1], entry[0][1:]))
        self._update_highest_index(entry[1])

    def _check_meta(self, meta: WalMeta) -> None:
        if meta.format != FORMAT:
            raise ConfigError(f"the log has format {meta.format}, this version reads {FORMAT}")
        if (meta.cluster, meta.member) != self._identity:
            raise ConfigError(
                f"the data directory belongs to member {meta.member!r} of cluster "
                f"{meta.cluster!r}, not to {self._identity[1]!r} of {self._identity[0]!r}"
            )
        self._saw_meta_record = True
        self.election_s = meta.election_s
        self.fresh = meta.fresh
        self.member_id = meta.id
        self.spare = meta.spare or self.spare
        self.base = meta.base

    def _update_highest_index(self, index: int) -> None:
        name, highest = self._segments[-1]
        if index > highest:
            self._segments[-1] = (name, index)

    # ---- writing

    def _write_segment_header(self) -> None:
        """Write the first records of a segment: it must be readable without older segments."""
        self._buffer_meta_record()
        self._buffer_hard_state()
        if self.entries:
            self._buffer_record(FIRST, self._first)

    def _buffer_meta_record(self) -> None:
        cluster, member = self._identity
        meta = WalMeta(
            FORMAT,
            cluster,
            member,
            self.fresh,
            self.member_id,
            self.spare,
            self.base,
            self.election_s,
        )
        self._buffer_record(META, payload=msgspec.msgpack.encode(meta))

    def _buffer_record(self, kind: int, a: int = 0, b: int = 0, payload: bytes = b"") -> None:
        self._buffer += encode_record_parts(kind, a, b, payload)

    def _buffer_hard_state(self) -> None:
        self._written_commit = self.commit
        self._commit_waits = 0
        self._buffer_record(HARD, self.term, self.commit, (self.vote or "").encode())

    def sync(self) -> None:
        """Write and fdatasync all buffered records. An `OSError` must stop the process."""
        if self._writing is not None:
            self.finish_write(self._writing)
        if write := self.begin_write():
            self.finish_write(write)
            self.on_blocked(write.fsync_s)

    def begin_write(self) -> WalWrite | None:
        """Return the write of all buffered records; None if there are none, or one is under way."""
        if self._writing is not None or not (self._buffer or self._is_segment_due):
            return None
        if self._commit_waits:
            self._buffer_hard_state()
        if self._has_unstamped_entries:
            self._stamp_entries()
        data = self._take_buffer()
        is_full = self._is_segment_due or self._position > self._segment_bytes
        segment = self._plan_segment() if is_full else None
        obsolete = self._obsolete
        self._obsolete = []
        self._writing = WalWrite(self._disk, self._file, data, segment, obsolete)
        self._writing_index = self.entries[-1][1] if self.entries else 0
        return self._writing

    def finish_write(self, write: WalWrite) -> None:
        """Run `write` unless a thread has done so, and count its entries as durable."""
        if write is not self._writing:  # `sync` has finished it
            return
        write.run()
        self._file = write.file
        self._writing = None
        self.durable_index = self._writing_index
        self.syncs += 1
        self.on_fsync(write.fsync_s)

    def _take_buffer(self) -> bytes:
        data = b"".join(self._buffer)
        if data:
            data += end_mark(data, self._position, self.written_ms)
        self._buffer = []
        self._buffered_entry_bytes = 0
        self._has_new_id = False
        self._position += len(data)
        return data

    def _plan_segment(self) -> NewSegment:
        name = segment_name(segment_number(self._segments[-1][0]) + 1)
        self._segments.append((name, 0))
        self._position = 0
        self._is_segment_due = False
        self._write_segment_header()
        return NewSegment(name, self._segment_bytes, self._take_buffer())

    def _stamp_entries(self) -> None:
        """Note the time of new entries for the write's end mark.

        The file's mtime is of no use for this, because it changes with each start.
        """
        self._has_unstamped_entries = False
        if self._now is not None:
            self.written_ms = max(0, int(self._now() * 1000))

    @property
    def segment_free_bytes(self) -> int:
        """Return the bytes that can be written before another log segment is needed."""
        return self._segment_bytes - self._position

    @property
    def is_durable(self) -> bool:
        """Whether all records are on the disk."""
        return not self._buffer and self._writing is None

    @property
    def needs_blocking_sync(self) -> bool:
        """Whether the next sync may not be left to a thread: the id is new, or the buffer full."""
        return self._has_new_id or self._buffered_entry_bytes > _MAX_BUFFER_BYTES

    def begin_segment(self, *, wait: bool = True) -> None:
        """End the current segment before it is full, so that `drop_before` can delete it.

        Without `wait`, it ends with the next write.
        """
        self._is_segment_due = True
        if wait:
            self.sync()

    def _write_missing_end_mark(self) -> None:
        """End what a torn write or an earlier release has left: from now on it counts as synced."""
        mark = end_mark(b"", self._position, self.written_ms)
        self._file.append(mark)
        self._file.sync()
        self._position += len(mark)

    def _write_missing_next_record(self, name: str, end: int) -> None:
        """Append to the full segment `name` the NEXT record that a crash left unwritten."""
        file = self._disk.open_for_append(name, end)
        file.append(NEXT_RECORD)
        file.sync()
        file.close()

    def append(self, command: bytes, index: int, term: int) -> None:
        """Append an entry to the log; it is durable only after `sync`."""
        if self.entries and index != self.entries[-1][1] + 1:
            raise AssertionError(f"entry {index} does not follow {self.entries[-1][1]}")
        self._buffer_record(ENTRY, index, term, command)
        self._add_entry((command, index, term))
        self._has_unstamped_entries = True
        self._buffered_entry_bytes += len(command)

    def truncate_from(self, index: int) -> None:
        """Truncate the log from `index` on, because a new leader's entries replace these."""
        self._buffer_record(CUT, index)
        self.durable_index = min(self.durable_index, index - 1)
        self._writing_index = min(self._writing_index, index - 1)
        self._drop_from(index)

    def drop_before(self, index: int, *, wait: bool = True) -> None:
        """Drop the entries before `index`, which snapshots cover, and delete obsolete segments.

        Without `wait`, the files change with the next write.
        """
        if not self.entries or index <= self._first:
            return
        if index > self.entries[-1][1]:
            raise AssertionError(f"cannot drop all entries, up to {index}")
        self._drop_before(index)
        self._first = index
        self._buffer_record(FIRST, index)
        self._mark_obsolete_before(index)
        if wait:
            self.sync()

    def _mark_obsolete_before(self, index: int) -> None:
        while len(self._segments) > 1 and self._segments[0][1] < index:
            self._obsolete.append(self._segments.pop(0)[0])

    def free_memory_before(self, index: int, tail_bytes: int) -> None:
        """Free the memory of entries before `index` but for the last `tail_bytes` of them.

        The files keep them: should the newest snapshot be damaged, they are read again.
        """
        if not self.entries:
            return
        start = max(0, min(index, self.entries[-1][1]) - self.entries[0][1])
        while start and tail_bytes > 0:
            start -= 1
            tail_bytes -= len(self.entries[start][0])
        del self.entries[:start]

    def reset(self, index: int, term: int) -> None:
        """Discard all log entries, because a snapshot up to (`index`, `term`) replaces them."""
        self._first = index
        self.entries = [(NOOP, index, term)]
        self.configurations = []
        self._buffer_record(RESET, index, term)
        self._update_highest_index(index)
        self._mark_obsolete_before(index)
        self.sync()

    def save_vote(self, term: int, vote: str | None) -> None:
        """Make term and vote durable at once; only then may other members learn them."""
        self.term = term
        self.vote = vote
        self._buffer_hard_state()
        self.sync()

    def save_commit(self, deferrals: int = 0) -> None:
        """Record the commit index if it has advanced; called once a second.

        For `deferrals` calls, the record waits for another write to go with.
        """
        if self.commit > self._written_commit:
            self._commit_waits += 1
            if self._commit_waits > deferrals:
                self._buffer_hard_state()

    def become_voter(self) -> None:
        """Record that this member has the whole state, so that it may vote."""
        self.fresh = False
        self._buffer_record(VOTER)
        self.sync()

    def mark_data_lost(self, spare: int = 0) -> None:
        """Durably mark this disk as having lost data; `spare`, unless 0, is its proposed id."""
        self.fresh = True
        if spare:
            self.member_id = 0
            self.spare = spare
        self._buffer_meta_record()
        self.sync()

    def set_member_id(self, member_id: int) -> None:
        """Record this member's id, with the next sync."""
        if self.member_id != member_id:
            self.member_id = member_id
            self._has_new_id = True
            self._buffer_meta_record()

    def set_election_timeout(self, seconds: float) -> None:
        """Record the longest election timeout for the next start, with the next sync."""
        self.election_s = seconds
        self._buffer_meta_record()

    @property
    def last_index(self) -> int:
        return self.entries[-1][1]

    @property
    def last_term(self) -> int:
        return self.entries[-1][2]

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if it is not in memory."""
        offset = index - self.entries[0][1] if self.entries else -1
        return self.entries[offset][2] if 0 <= offset < len(self.entries) else None

    def close(self) -> None:
        """Close the file; records that were not synced are lost."""
        (self._writing or self._file).close()

    def _drop_from(self, index: int) -> None:
        if self.entries:
            del self.entries[max(0, index - self.entries[0][1]) :]
        while self.configurations and self.configurations[-1][0] >= index:
            self.configurations.pop()

    def _drop_before(self, index: int) -> None:
        """Free the entries before `index`. `configurations` stay, as one may still be in force."""
        if self.entries:
            del self.entries[: max(0, index - self.entries[0][1])]
