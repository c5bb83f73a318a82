"""Snapshots of the state machine: encoding and restoring its state. Pure.

A snapshot is a header, the keys as of the compact revision, and the events since; restoring
it is replaying it. It may be read in pieces while the state moves on, for none of this
changes: what is compacted meanwhile is freed only when nobody reads (`MvccState.pins`).
"""

from collections.abc import Iterator, Sequence
from typing import Any, Protocol

import msgspec

from wherry.api.errors import UnavailableError
from wherry.store.kv import Event, KeyValue

FORMAT = 1


class MvccSnapshotHeader(msgspec.Struct, array_like=True):
    """First chunk of a snapshot: everything but keys and events."""

    format: int
    applied: int
    revision: int
    compact_revision: int
    next_session: int
    leases: list[tuple[int, int, int]]  # id, ttl_s, serial
    sessions: list[tuple[int, int, list[tuple[int, bytes]]]]  # id, oldest, (seq, outcome)
    alarms: list[tuple[int, int]] = []  # member, kind; snapshots of old have none


_encode = msgspec.msgpack.Encoder().encode
_decode_header = msgspec.msgpack.Decoder(MvccSnapshotHeader).decode
Revision = list[tuple[bool, KeyValue]]  # its events in order: deleted?, key value
# A chunk is (key values as of compaction, then events by revision): one of the two is empty.
_Chunk = tuple[list[KeyValue], list[Revision]]
_decode_chunk = msgspec.msgpack.Decoder(_Chunk).decode


class SnapshotSource(Protocol):
    """The interface that snapshots need of a state machine; `MvccState` implements it."""

    pins: int
    restore_count: int

    @property
    def revision(self) -> int:
        """Return the current revision."""
        ...

    @property
    def compact_revision(self) -> int:
        """Return the oldest revision that may be read."""
        ...

    def header(self) -> MvccSnapshotHeader:
        """Return the snapshot's header: all of the state except keys and events."""
        ...

    def all_keys(self) -> list[bytes]:
        """Return every key that has a history, sorted."""
        ...

    def peek_version(self, key: bytes, revision: int) -> KeyValue | None:
        """Return the version of a key at a revision."""
        ...

    def retained_events(self, after: int, upto: int) -> Iterator[tuple[Event, ...]]:
        """Return the events of each revision in (after, upto]."""
        ...


class Replayable(SnapshotSource, Protocol):
    """A state that can be rebuilt from a snapshot, and then replace another state."""

    def begin_replay(self, header: MvccSnapshotHeader) -> None:
        """Begin a restore with the snapshot's header: all of the state except keys and events."""
        ...

    def replay(self, kvs: Sequence[KeyValue], revisions: Sequence[Revision]) -> None:
        """Load a snapshot's chunk: keys as of the compact revision, or the events after it."""
        ...

    def end_replay(self) -> None:
        """Build the indices from the replayed keys."""
        ...

    def replace_with(self, other: Any) -> None:
        """Replace this state's content with that of the restored state `other`."""
        ...


class StateReplacedError(UnavailableError):
    """The state was replaced while a snapshot of it was read; the reader must begin again."""


class MvccSnapshot:
    """A view of the state at one revision, readable while the state moves on.

    Use as a context manager: the state keeps what the view needs until it is left.
    """

    def __init__(self, state: SnapshotSource) -> None:
        self._state = state
        self._restore_count = state.restore_count
        self.revision = state.revision
        self._compacted = state.compact_revision
        self._keys: list[bytes] = state.all_keys()
        self._header = _encode(state.header())

    def __enter__(self) -> "MvccSnapshot":
        self._state.pins += 1
        return self

    def __exit__(self, *_: object) -> None:
        self._state.pins -= 1

    def chunks(self, size_bytes: int = 1 << 18) -> Iterator[bytes]:
        """Yield the snapshot in pieces of about `size_bytes`; the first is the header.

        Raises:
            StateReplacedError: a snapshot of another member was installed meanwhile.
        """
        for chunk in self._chunks(size_bytes):
            yield chunk
            if self._state.restore_count != self._restore_count:
                raise StateReplacedError("the state was replaced while it was being read")

    def _chunks(self, size_bytes: int) -> Iterator[bytes]:
        yield self._header
        yield from _key_chunks(self._state, self._keys, self._compacted, size_bytes)
        yield from self._event_chunks(size_bytes)

    def _event_chunks(self, size_bytes: int) -> Iterator[bytes]:
        revisions: list[Revision] = []
        size = 0
        for events in self._state.retained_events(self._compacted, self.revision):
            revisions.append([(event.deleted, event.kv) for event in events])
            size += sum(len(e.kv.key) + len(e.kv.value) + 64 for e in events)
            if size >= size_bytes:
                yield _encode(([], revisions))
                revisions = []
                size = 0
        if revisions:
            yield _encode(([], revisions))


def _key_chunks(
    state: SnapshotSource, keys: Sequence[bytes], revision: int, size_bytes: int
) -> Iterator[bytes]:
    """Yield the keys' versions at a revision, in chunks."""
    kvs: list[KeyValue] = []
    size = 0
    for key in keys:
        kv = state.peek_version(key, revision)
        if kv is not None:
            kvs.append(kv)
            size += len(key) + len(kv.value) + 64
            if size >= size_bytes:
                yield _encode((kvs, []))
                kvs = []
                size = 0
    if kvs:
        yield _encode((kvs, []))


def new_cluster_snapshot_chunks(
    state: SnapshotSource, *, next_session: int, bump: int, size_bytes: int = 1 << 18
) -> Iterator[bytes]:
    """Yield the chunks of a snapshot from which a new cluster continues `state`.

    Client sessions are dropped. A non-zero `bump` raises the revision by that much and compacts all
    history, so that no revision number is used twice; 0 keeps the history.
    """
    header = state.header()
    header.next_session = next_session
    header.sessions = []
    if bump:
        header.revision = header.compact_revision = header.revision + bump
        yield _encode(header)
        yield from _key_chunks(state, state.all_keys(), state.revision, size_bytes)
        return
    yield _encode(header)
    chunks = MvccSnapshot(state).chunks(size_bytes)
    next(chunks)
    yield from chunks


def header_chunk(revision: int, leases: list[tuple[int, int, int]]) -> bytes:
    """Return the first chunk of a snapshot without history; `key_chunk` gives the others."""
    return _encode(MvccSnapshotHeader(FORMAT, 0, revision, revision, 1, leases, []))


def key_chunk(kvs: Sequence[KeyValue]) -> bytes:
    """Return a snapshot's chunk with these keys."""
    return _encode((list(kvs), []))


class Restorer:
    """Builds a state from a snapshot's chunks, and then replaces the current state with it.

    A state that has the snapshot's very header is left as it is. After a jump of the revision, it
    has the history that its snapshot lacks.
    """

    def __init__(self, target: Replayable, empty: Replayable) -> None:
        self._target = target
        self._state = empty
        self._header: MvccSnapshotHeader | None = None
        self._is_current = False

    def feed(self, chunk: bytes) -> None:
        """Take the next chunk of a snapshot; the first is its header."""
        if self._header is None:
            self._header = _decode_header(chunk)
            if self._header.format != FORMAT:
                raise ValueError(
                    f"snapshot format {self._header.format}, this version reads {FORMAT}"
                )
            self._is_current = self._header == self._target.header()
            self._state.begin_replay(self._header)
        elif not self._is_current:
            self._state.replay(*_decode_chunk(chunk))

    def finish(self) -> None:
        """Replace the target state with the restored one; `ValueError` if chunks are missing."""
        if self._is_current:
            return
        if self._header is None or self._state.revision != self._header.revision:
            raise ValueError(f"the snapshot is incomplete: it ends at {self._state.revision}")
        self._state.end_replay()
        self._target.replace_with(self._state)
