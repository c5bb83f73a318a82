"""Watchers of a state machine in the same process.

A watcher is a position in the state's event log and has no buffer, so a slow watcher costs no
memory. Once compaction (or `max_lag` revisions) has passed its position, it gets an error and must
list again. `WatchHub.notify_watchers` wakes a watcher only for events in its range. Watchers of the
same range at the same position get the same batch object, which is built and encoded once.
"""

import asyncio
from collections.abc import Callable, Sequence

from wherry.api.errors import UnavailableError
from wherry.store.kv import CompactedError, Event, WatchBatch
from wherry.store.mvcc.log_commands import range_contains
from wherry.store.mvcc.state_machine import MvccState

MAX_BATCH_EVENTS = 500
MAX_BATCH_BYTES = 1 << 20
MAX_LAG = 100_000  # revisions
_SHARED_REVISIONS = 64  # who is further behind reads for himself: nobody else needs the same
_Where = tuple[bytes, bytes | None, int]  # key, end, position


class Watcher:
    """A watch on the key range [key, end) from a revision on, made by `WatchHub.watch`."""

    def __init__(self, hub: "WatchHub", key: bytes, end: bytes | None, revision: int) -> None:
        self._hub = hub
        self.key = key
        self.end = end
        self.position = revision  # every change up to here was handed out
        self._due: Callable[[], None] | None = None

    def matching_events(self, events: Sequence[Event]) -> list[Event]:
        """Return the `events` whose keys are in the watched range."""
        key = self.key
        end = self.end
        if end is None:
            return [event for event in events if event.kv.key == key]
        if end == b"\0":
            return [event for event in events if event.kv.key >= key]
        return [event for event in events if key <= event.kv.key < end]

    def poll(self) -> WatchBatch | None:
        """Return the next changes; None when there are none up to the current revision.

        Raises:
            CompactedError: the position is no longer in the event log.
            UnavailableError: the hub was closed.
        """
        if self._hub.closed:
            raise UnavailableError("the store is closed")
        state = self._hub.state
        if self.position >= state.revision:
            return None
        if state.revision - self.position > self._hub.max_lag:
            oldest = state.revision - self._hub.max_lag
            if oldest > state.compact_revision:  # else a compaction or a jump is in between
                raise CompactedError(oldest)
        if state.revision - self.position > _SHARED_REVISIONS:
            self.position, batch = self._read_next_batch(state)
            return batch
        shared = self._hub.shared_batch_cache()
        where = (self.key, self.end, self.position)
        if where not in shared:
            shared[where] = self._read_next_batch(state)
        self.position, batch = shared[where]
        return batch

    def _read_next_batch(self, state: MvccState) -> tuple[int, WatchBatch | None]:
        """Return the revision read up to, and the next batch of matching events or None."""
        found: list[Event] = []
        size = 0
        for events in state.events_between(self.position, state.revision):
            matched = self.matching_events(events)
            if matched:
                found += matched
                for event in matched:
                    size += len(event.kv.value) + (len(event.prev.value) if event.prev else 0)
                if len(found) >= MAX_BATCH_EVENTS or size >= MAX_BATCH_BYTES:
                    position = events[0].kv.mod_revision
                    break
        else:
            position = max(self.position, state.revision)
        return position, WatchBatch(position, found) if found else None

    def call_when_ready(self, due: Callable[[], None]) -> None:
        """Call `due` once, as soon as `poll` may have events or the hub is closed.

        It is called in the very turn in which the change was applied, and must not wait.
        """
        self._due = due

    async def next_batch(self, timeout_s: float | None = None) -> WatchBatch:
        """Wait for changes; after `timeout_s` return an empty batch, which reports progress.

        Raises:
            CompactedError: too far behind.
        """
        loop = asyncio.get_running_loop()
        deadline = None if timeout_s is None else loop.time() + timeout_s
        while (batch := self.poll()) is None:
            due = asyncio.Event()
            self.call_when_ready(due.set)
            try:
                async with asyncio.timeout_at(deadline):
                    await due.wait()
            except TimeoutError:
                return self.poll() or WatchBatch(self.position, [])
            finally:
                self._due = None
        return batch

    def advance(self, events: Sequence[Sequence[Event]], revision: int) -> None:
        """Wake a waiting watcher if `events` touch its range, else move it up to `revision`."""
        if self._due is None:
            return
        for batch in events:
            for event in batch:
                if range_contains(self.key, self.end, event.kv.key):
                    self.wake()
                    return
        if self.position >= revision - len(events):
            self.position = max(self.position, revision)

    def wake(self) -> None:
        """Make a waiting watcher poll the state again."""
        due = self._due
        self._due = None
        if due is not None:
            due()

    def close(self) -> None:
        """Stop watching."""
        self._due = None
        self._hub.discard(self)


class WatchHub:
    """Keeps all watchers of one state machine, and wakes them when their keys change."""

    def __init__(self, state: MvccState, max_lag: int = MAX_LAG) -> None:
        self.state = state
        self.max_lag = max_lag
        self._told = state.revision
        self._watchers: dict[Watcher, None] = {}
        self._shared: dict[_Where, tuple[int, WatchBatch | None]] = {}
        self._shared_at = 0  # the revision of the state for which that holds
        self.closed = False

    def __len__(self) -> int:
        return len(self._watchers)

    def watch(self, key: bytes, end: bytes | None, revision: int) -> Watcher:
        """Return a watcher of the changes after `revision`, which may lie in the future."""
        watcher = Watcher(self, key, end, revision)
        self._watchers[watcher] = None
        return watcher

    def slowest_position(self) -> int:
        """Return the revision up to which every watcher has taken its changes."""
        return min([self.state.revision, *(watcher.position for watcher in self._watchers)])

    def shared_batch_cache(self) -> dict["_Where", tuple[int, WatchBatch | None]]:
        """Return the cache of batches by (key, end, position), valid for the current revision."""
        if self._shared_at != self.state.revision:
            self._shared_at = self.state.revision
            self._shared = {}
        return self._shared

    def discard(self, watcher: Watcher) -> None:
        """Unregister `watcher` from the hub."""
        self._watchers.pop(watcher, None)

    def notify_watchers(self) -> None:
        """Wake the watchers whose range has changed since the last call."""
        revision = self.state.revision
        if revision == self._told:
            return
        told = self._told
        self._told = revision
        try:
            events = list(self.state.events_between(told, revision))
        except CompactedError:  # a snapshot replaced the state: let everybody look
            self.wake_all()
            return
        if revision < told:
            self.wake_all()
            return
        for watcher in list(self._watchers):  # who is woken may go
            watcher.advance(events, revision)

    def wake_all(self) -> None:
        """Make every sleeping watcher look at the state again."""
        for watcher in list(self._watchers):
            watcher.wake()

    def close(self) -> None:
        """End every watch with `UnavailableError`."""
        self.closed = True
        self.wake_all()
