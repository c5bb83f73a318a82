"""Multi-version keys, and the log of their changes. Pure.

    _histories   key -> its versions since compaction     what an old revision held
    _keys        sorted, every key with a history
    _live        sorted, every key that exists now        the fast path of reads
    _log         one tuple of events per revision         what watchers replay
    leases       id -> the keys that end with it

A revision is open while `_put` and `_delete` collect what it changes, and closed by `_commit`.

A jump of the revision (`jump_to`) is a compaction in the replicated state. The member that made it
keeps the history from before it in memory, and serves reads and watches there until the next
compaction. Only the revisions that were jumped over count as compacted.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from msgspec.structs import replace
from sortedcontainers import SortedList

from wherry.store.kv import (
    CompactedError,
    Event,
    FutureRevisionError,
    KeyValue,
    Range,
    RangeResult,
)
from wherry.store.mvcc.log_commands import range_contains
from wherry.store.mvcc.operation import RangeOp
from wherry.store.mvcc.snapshot import Revision


class KeyHistory:
    """The versions of one key since compaction, oldest first; None is a deletion."""

    __slots__ = ("revisions", "versions")

    def __init__(self) -> None:
        self.revisions: list[int] = []
        self.versions: list[KeyValue | None] = []

    def version_at(self, revision: int) -> KeyValue | None:
        """Return the key's version at `revision`, or None if it did not exist then."""
        index = bisect_right(self.revisions, revision)
        return self.versions[index - 1] if index else None


class GrantedLease:
    """A granted lease with its keys; `serial` distinguishes successive grants of one id."""

    __slots__ = ("keys", "serial", "ttl_s")

    def __init__(self, ttl_s: int, serial: int) -> None:
        self.ttl_s = ttl_s
        self.serial = serial
        self.keys: set[bytes] = set()  # only ever iterated sorted


class Keyspace:
    """All keys with their histories. `revision` starts at 1, as etcd's does.

    This is the base class of `MvccState`, which calls the private methods that write.
    """

    def __init__(self) -> None:
        self.pins = 0  # readers of snapshots; nothing is freed while there are any
        self.revision = 1
        self.compact_revision = 0
        self._before_jump: tuple[int, int] | None = None  # the first and last revision still served
        self.leases: dict[int, GrantedLease] = {}
        self._histories: dict[bytes, KeyHistory] = {}
        self._keys: SortedList[bytes] = SortedList()
        self._live: SortedList[bytes] = SortedList()
        self._log: list[tuple[Event, ...]] = []  # item i: the events of `_swept_revision + 1 + i`
        self._swept_revision = 1  # the memory of this revision and of all older ones is freed
        self._last_swept_events: tuple[Event, ...] = ()  # those of `_swept_revision`, if known
        self._pending: list[Event] = []
        self._size = 0  # bytes of keys and values of all kept versions

    # ---- writing

    def _working_revision(self) -> int:
        return self.revision + 1 if self._pending else self.revision

    def _put(self, key: bytes, value: bytes, lease: int) -> KeyValue | None:
        revision = self.revision + 1
        history = self._histories.get(key)
        if history is None:
            history = self._histories[key] = KeyHistory()
            self._keys.add(key)
            prev = None
        else:
            prev = history.versions[-1]
        if prev is None:
            self._live.add(key)
            kv = KeyValue(key, value, revision, revision, 1, lease)
        else:
            kv = KeyValue(key, value, prev.create_revision, revision, prev.version + 1, lease)
            if prev.lease and prev.lease != lease:
                self.leases[prev.lease].keys.discard(key)
        if lease:
            self.leases[lease].keys.add(key)
        history.revisions.append(revision)
        history.versions.append(kv)
        self._size += len(key) + len(value)
        self._pending.append(Event(kv, prev))
        return prev

    def _delete(self, key: bytes) -> KeyValue:
        revision = self.revision + 1
        history = self._histories[key]
        prev = history.versions[-1]
        if prev is None:
            raise AssertionError(f"{key!r} is live and deleted")
        history.revisions.append(revision)
        history.versions.append(None)
        self._live.remove(key)
        if prev.lease and prev.lease in self.leases:
            self.leases[prev.lease].keys.discard(key)
        self._pending.append(Event(KeyValue(key, b"", 0, revision, 0), prev, deleted=True))
        return prev

    def _commit(self) -> None:
        """Finish the pending writes as one new revision; do nothing if there are none."""
        if self._pending:
            self.revision += 1
            self._log.append(tuple(self._pending))
            self._pending = []

    # ---- compaction

    def jump_to(self, revision: int) -> None:
        """Continue at the later `revision`; see the module."""
        self._before_jump = None
        while self.sweep_compacted():
            pass
        self._before_jump = (self.compact_revision, self.revision)
        self._swept_revision += revision - self.revision  # `_log` now ends at `revision`
        self.revision = self.compact_revision = revision

    def _position_before_jump(self, revision: int) -> int:
        """Return the number that `_log` has for a revision below `compact_revision`.

        Raises:
            CompactedError: it is not one from before a jump that is still served.
        """
        if self._before_jump is None or revision > self._before_jump[1]:
            raise CompactedError(self.compact_revision)
        first, last = self._before_jump
        if revision < first:
            raise CompactedError(first)
        return max(revision, 1) + self.compact_revision - last

    def sweep_compacted(self, limit: int = 256) -> bool:
        """Free up to `limit` compacted revisions; return whether there is more to free now."""
        if self.pins or self._before_jump:
            return False
        count = min(limit, self.compact_revision - self._swept_revision)
        if count <= 0:
            return False
        for events in self._log[:count]:
            for event in events:
                self._prune_history(event.kv.key)
        self._last_swept_events = self._log[count - 1]
        del self._log[:count]
        self._swept_revision += count
        return self._swept_revision < self.compact_revision

    @property
    def swept(self) -> bool:
        """Whether the memory of all compacted revisions is freed."""
        return self._swept_revision >= self.compact_revision or self._before_jump is not None

    def _prune_history(self, key: bytes) -> None:
        history = self._histories.get(key)
        if history is None:
            return
        first_kept = bisect_right(history.revisions, self.compact_revision) - 1
        if first_kept >= 0 and history.versions[first_kept] is None:
            first_kept += 1  # the key was deleted by then, so its tombstone goes too
        if first_kept > 0:
            self._size -= sum(_key_value_size(kv) for kv in history.versions[:first_kept])
            del history.revisions[:first_kept]
            del history.versions[:first_kept]
        if not history.versions:
            del self._histories[key]
            self._keys.remove(key)

    # ---- reading

    def current_version(self, key: bytes) -> KeyValue | None:
        """Return the current version of `key`, or None if it does not exist."""
        history = self._histories.get(key)
        return history.versions[-1] if history else None

    @property
    def live_key_count(self) -> int:
        """Return the number of keys that exist now."""
        return len(self._live)

    @property
    def size_bytes(self) -> int:
        """Return the size of keys and values, with the versions that are kept."""
        return self._size

    def peek_version(self, key: bytes, revision: int) -> KeyValue | None:
        """Return the version of `key` at `revision`, or None; no check for compaction is made."""
        history = self._histories.get(key)
        return history.version_at(revision) if history else None

    def bytes_written_after(self, key: bytes, revision: int) -> int:
        """Return the size of the versions of `key` that are newer than `revision`."""
        history = self._histories.get(key) or KeyHistory()
        first = bisect_right(history.revisions, revision)
        return sum(map(_key_value_size, history.versions[first:]))

    def all_keys(self) -> list[bytes]:
        """Every key that has a history, sorted."""
        return list(self._keys)

    def _live_keys(self, key: bytes, end: bytes | None) -> list[bytes]:
        if end is None:
            return [key] if self.current_version(key) is not None else []
        first, last = self._index_bounds(self._live, key, end)
        return list(self._live.islice(first, last))

    @staticmethod
    def _index_bounds(keys: "SortedList[bytes]", key: bytes, end: bytes) -> tuple[int, int]:
        first = keys.bisect_left(key)
        return first, len(keys) if end == b"\0" else max(first, keys.bisect_left(end))

    def range(self, request: Range | RangeOp, most_bytes: int = 0) -> RangeResult:
        """Read at a revision; with `most_bytes`, stop after the key that reaches that size.

        Raises:
            CompactedError: `request.revision` is older than `compact_revision`.
            FutureRevisionError: `request.revision` does not exist yet.
        """
        if request.revision > self.revision:
            raise FutureRevisionError("etcdserver: mvcc: required revision is a future revision")
        if 0 < request.revision < self.compact_revision:
            self._position_before_jump(request.revision)
        return self._range(request, self.revision, most_bytes)

    def _range(self, request: Range | RangeOp, current: int, most_bytes: int = 0) -> RangeResult:
        revision = request.revision or current
        versions: Iterable[KeyValue | None]
        if request.end is None:
            one = self.peek_version(request.key, revision)
            versions = (one,)
            count = int(one is not None)
        elif revision == current:
            first, last = self._index_bounds(self._live, request.key, request.end)
            histories = self._histories
            count = last - first
            versions = (histories[key].versions[-1] for key in self._live.islice(first, last))
        else:
            versions = self._versions_at(request.key, request.end, revision)
            count = self._count_at(request.key, request.end, revision)
        if request.count_only:
            return RangeResult(current, [], count)
        found: list[KeyValue] = []
        size = 0
        for kv in filter(None, versions):
            found.append(replace(kv, value=b"") if request.keys_only else kv)
            size += len(kv.key) + len(found[-1].value)
            if len(found) == request.limit or 0 < most_bytes <= size:
                break
        return RangeResult(current, found, count, more=count > len(found))

    def _versions_at(self, key: bytes, end: bytes, revision: int) -> Iterator[KeyValue | None]:
        first, last = self._index_bounds(self._keys, key, end)
        histories = self._histories
        return (histories[each].version_at(revision) for each in self._keys.islice(first, last))

    def _count_at(self, key: bytes, end: bytes, revision: int) -> int:
        """Count the keys in [key, end) at an old `revision`.

        It walks the keys or undoes the later changes, whichever are fewer. Each page of a list
        counts all remaining keys, so always walking them would make a list quadratic.
        """
        first, last = self._index_bounds(self._live, key, end)
        count = last - first
        if self.revision - revision > count or revision < self.compact_revision:
            return sum(kv is not None for kv in self._versions_at(key, end, revision))
        for events in chain(self.retained_events(revision, self.revision), (self._pending,)):
            for event in events:
                # Undo the event: a key that was deleted since existed, and a created one did not.
                is_creation = event.prev is None
                if (event.deleted or is_creation) and range_contains(key, end, event.kv.key):
                    count += 1 if event.deleted else -1
        return count

    def events_between(self, after: int, upto: int) -> Iterator[tuple[Event, ...]]:
        """Return the events of each revision in (after, upto], one tuple a revision.

        Raises:
            CompactedError: revisions after `after` are no longer kept.
        """
        if after < self.compact_revision:
            after = self._position_before_jump(after)
        return self.retained_events(after, upto)

    def events_of_compact_revision(self) -> list[Event] | None:
        """Return the events of `compact_revision`, at which etcd lets a watch start.

        The events have no previous versions, because those are compacted. Return None if the state
        was restored from a snapshot that lacked the events.
        """
        if self._before_jump:
            return []
        revision = self.compact_revision
        if revision > self._swept_revision:
            events = self._log[revision - self._swept_revision - 1]
        else:
            events = self._last_swept_events
        are_known = bool(events) and events[0].kv.mod_revision == revision
        if revision > 1 and not are_known:  # revision 1 is the empty store, and has no events
            return None
        return [Event(event.kv, None, deleted=event.deleted) for event in events]

    def retained_events(self, after: int, upto: int) -> Iterator[tuple[Event, ...]]:
        """Yield the events of each revision in (after, upto], even if compacted but not freed."""
        for revision in range(max(after, 1) + 1, min(upto, self.revision) + 1):
            yield self._log[revision - self._swept_revision - 1]

    # ---- what a snapshot is read into

    def replay(self, kvs: Sequence[KeyValue], revisions: Sequence[Revision]) -> None:
        """Load a snapshot's chunk: keys as of the compact revision, or the events after it."""
        for kv in kvs:
            history = self._histories[kv.key] = KeyHistory()
            history.revisions.append(kv.mod_revision)
            history.versions.append(kv)
            self._size += _key_value_size(kv)
        for events in revisions:
            self._log.append(tuple(self._replay_event(gone, kv) for gone, kv in events))
            self.revision += 1

    def _replay_event(self, deleted: bool, kv: KeyValue) -> Event:  # noqa: FBT001
        history = self._histories.get(kv.key)
        if history is None:
            history = self._histories[kv.key] = KeyHistory()
        prev = history.versions[-1] if history.versions else None
        history.revisions.append(kv.mod_revision)
        history.versions.append(None if deleted else kv)
        self._size += 0 if deleted else _key_value_size(kv)
        return Event(kv, prev, deleted=deleted)

    def _end_replay(self) -> list[KeyValue]:
        """Build the sorted key indexes after a snapshot's replay; return the live keys."""
        self._keys = SortedList(self._histories)
        last = (history.versions[-1] for history in self._histories.values())
        live = [kv for kv in last if kv is not None]
        self._live = SortedList(kv.key for kv in live)
        return live


def _key_value_size(kv: KeyValue | None) -> int:
    return len(kv.key) + len(kv.value) if kv is not None else 0
