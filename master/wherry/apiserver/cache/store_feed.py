"""One watch of the whole store, which feeds all watch caches of the process.

Every write to the store shows up in this one stream, so one number, `revision`, says how far
*all* caches have come, and a linearizable read of any resource waits for it at most as long
as an event takes from the store. (With a watch for each resource, a cache would learn of
revisions that touch other resources only by progress notes, seconds later: ADR 0010.)

The feed reads everything once, then follows the watch for ever. When the store has compacted what
it would need next, it reads everything again and all watches end with `ExpiredError`; an
unreachable store only causes delay.
"""

import asyncio
import logging
import random
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import Protocol

from sortedcontainers import SortedKeyList

from wherry.api.errors import InternalError, UnavailableError
from wherry.apiserver.cache.cache import CacheProgress, WatchCache
from wherry.apiserver.cache.entry_codec import CacheEntry
from wherry.client.backoff import Backoff
from wherry.store.kv import (
    CompactedError,
    Event,
    FutureRevisionError,
    KeyValue,
    Store,
    WatchBatch,
    prefix_end,
)
from wherry.store.paging import iter_pages

_LOG = logging.getLogger(__name__)
_ALL = b"\0"
"""As key and end of a range: every key there is."""


class FeedSubscriber(Protocol):
    """Receives from the feed every change of the store's keys below one prefix."""

    @property
    def prefix(self) -> bytes:
        """The prefix of the store's keys that this subscriber receives."""
        ...

    def owns(self, key: bytes) -> bool:
        """Tell whether a key below the prefix is this subscriber's, and not a nested resource's."""
        ...

    def reset(self, kvs: Iterable[KeyValue], revision: int) -> None:
        """Replace the subscriber's state by `kvs`, the store's keys at `revision`."""
        ...

    def apply_events(self, events: Sequence[Event], revision: int) -> None:
        """Apply a non-empty batch of store events in order; the state is then at `revision`."""
        ...


class CacheSubscriber:
    """A `FeedSubscriber` that applies the store's changes to one `WatchCache`."""

    def __init__(self, cache: WatchCache) -> None:
        self.cache = cache

    @property
    def prefix(self) -> bytes:
        return self.cache.resource.key_prefix()

    def owns(self, key: bytes) -> bool:
        """Tell whether a key is of this cache's resource, and not of one with a longer prefix."""
        return self.cache.resource.owns_key(key)

    def reset(self, kvs: Iterable[KeyValue], revision: int) -> None:
        """Replace the watch cache's content by these keys, at `revision`."""
        entries = (self._decode_entry(kv) for kv in kvs)
        self.cache.replace((e for e in entries if e is not None), revision)

    def apply_events(self, events: Sequence[Event], revision: int) -> None:
        """Apply a batch of the store's events to the watch cache."""
        changes = [
            (e.kv.key, None if e.deleted else self._decode_entry(e.kv), e.kv.mod_revision)
            for e in events
        ]
        self.cache.apply(changes, revision)

    def _decode_entry(self, kv: KeyValue) -> CacheEntry | None:
        """Decode a stored value into a cache entry; None if it is not an object of the kind.

        Such a value, written with etcdctl for example, is logged and treated as absent.
        """
        try:
            return self.cache.codec.decode_entry(kv.key, kv.value, kv.mod_revision)
        except InternalError as error:
            _LOG.warning("ignored: %s", error)
            return None


class StoreFeed:
    """Watches the whole store, and passes each change to the subscriber that owns its key."""

    def __init__(
        self, store: Store, subscribers: Sequence[FeedSubscriber], *, rng: random.Random
    ) -> None:
        self._store = store
        self._subscribers = list(subscribers)
        self._backoff = Backoff(rng, first_s=0.05, most_s=5.0)
        self._waiting = SortedKeyList(key=itemgetter(0))  # (revision, future)
        self._routes: dict[bytes, list[FeedSubscriber]] = {}
        self._progress = CacheProgress()
        self._loaded = False  # until everything has been read, and while it must be read again
        self._dispatch_lock = asyncio.Lock()
        """Held while the subscribers move to another revision, and while a subscriber is added."""
        self.synced = asyncio.Event()
        """Set after the first load. Unlike `_loaded`, it stays set during a reload."""
        for subscriber in subscribers:
            if isinstance(subscriber, CacheSubscriber):
                subscriber.cache.progress = self._progress

    @property
    def revision(self) -> int:
        """Return the revision that all subscribers have reached."""
        return self._progress.revision

    async def run(self) -> None:
        """Load all keys, then follow the store's watch forever; reload after a compaction."""
        while True:
            revision_before = self.revision
            try:
                if not self._loaded:
                    async with self._dispatch_lock:
                        await self._load_all()
                    self._backoff.reset()
                async for batch in self._store.watch(_ALL, _ALL, revision=self.revision):
                    async with self._dispatch_lock:
                        self._dispatch_batch(batch)
            except (CompactedError, FutureRevisionError) as error:
                # The second only happens when a store was restored or replaced.
                _LOG.warning("relisting everything, was at revision %d: %s", self.revision, error)
                self._loaded = False
            except UnavailableError as error:
                _LOG.warning("the store is unavailable: %s", error)
                if self.revision > revision_before:  # the watch worked, so this is a new outage
                    self._backoff.reset()
                await asyncio.sleep(self._backoff.next_s())

    async def subscribe(self, subscriber: CacheSubscriber) -> None:
        """Start feeding one more cache, loading it at the revision that the other caches have.

        The other caches get no events until the load is done.
        """
        async with self._dispatch_lock:
            subscriber.cache.progress = self._progress
            if self._loaded:
                subscriber.reset(*await self._read_keys(subscriber, self.revision))
            self._subscribers.append(subscriber)
            self._routes.clear()

    def unsubscribe(self, subscriber: CacheSubscriber) -> None:
        """Stop feeding a cache.

        The list of subscribers is replaced, since a load may be iterating it.
        """
        self._subscribers = [each for each in self._subscribers if each is not subscriber]
        self._routes.clear()

    def has_reached(self, revision: int) -> bool:
        """Tell whether the caches have reached `revision`; for 0, whether they were ever loaded."""
        if not self.synced.is_set():
            return False
        return not revision or (self._loaded and self.revision >= revision)

    async def wait_for_revision(self, revision: int, timeout_s: float | None) -> bool:
        """Wait until the caches have reached `revision`; return False after `timeout_s`.

        With a `timeout_s` of None there is no time limit.
        """
        if self.has_reached(revision):
            return True
        moved: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiter = (revision, moved)
        self._waiting.add(waiter)
        try:
            async with asyncio.timeout(timeout_s):
                await moved
        except TimeoutError:
            return self.has_reached(revision)  # the events may have come with the timeout
        finally:
            self._waiting.discard(waiter)
        return True

    async def _load_all(self) -> None:
        revision = 0
        loaded: list[tuple[FeedSubscriber, list[KeyValue]]] = []
        for subscriber in self._subscribers:
            kvs, revision = await self._read_keys(subscriber, revision)
            loaded.append((subscriber, kvs))
        for subscriber, kvs in loaded:
            subscriber.reset(kvs, revision)
        self._progress.revision = revision
        self._loaded = True
        self.synced.set()
        self._wake_revision_waiters()

    async def _read_keys(
        self, subscriber: FeedSubscriber, revision: int
    ) -> tuple[list[KeyValue], int]:
        """Return a subscriber's keys at `revision` (0: the latest), and the revision read."""
        kvs: list[KeyValue] = []
        start = subscriber.prefix
        end = prefix_end(subscriber.prefix)
        async for page in iter_pages(self._store.range, start, end, revision):
            kvs += [kv for kv in page.kvs if subscriber.owns(kv.key)]
        return kvs, page.revision

    def _dispatch_batch(self, batch: WatchBatch) -> None:
        concerned: dict[FeedSubscriber, list[Event]] = {}
        for event in batch.events:
            for subscriber in self._subscribers_for_key(event.kv.key):
                concerned.setdefault(subscriber, []).append(event)
        for subscriber, events in concerned.items():
            subscriber.apply_events(events, batch.revision)
        self._progress.advance_to(batch.revision)
        self._wake_revision_waiters()

    def _subscribers_for_key(self, key: bytes) -> list[FeedSubscriber]:
        """Return the subscribers that own `key`, cached by the key's part up to the last "/".

        There are few such directories. The result for a key without a "/" is not cached.
        """
        directory = key[: key.rfind(b"/") + 1]
        found = self._routes.get(directory)
        if found is None:
            found = [f for f in self._subscribers if key.startswith(f.prefix) and f.owns(key)]
            if not directory:
                return found
            if len(self._routes) > 10_000:
                self._routes.clear()
            self._routes[directory] = found
        return found

    def _wake_revision_waiters(self) -> None:
        while self._waiting and self._waiting[0][0] <= self.revision:
            _, moved = self._waiting.pop(0)
            if not moved.done():
                moved.set_result(None)
