"""One client's watch: a bounded queue between the cache and a connection.

A consumer that keeps up has an empty queue and waits. It gives the cache a `push` function, by
which an event is sent in the same turn of the event loop in which it was applied: waking a task for
each watcher and event cost more than sending (ADR 14). Only a consumer that cannot take an event at
once is woken, and empties its queue at its own pace.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from wherry.api.errors import ExpiredError, StatusError
from wherry.apiserver.cache.selection import Selection
from wherry.apiserver.verbs import Push
from wherry.client.api import WatchEvent

QUEUE_BYTES: Final = 64 << 20


class Watcher:
    """The event queue of one watch, which the watch cache fills and one consumer empties.

    A consumer that falls `limit` events or `QUEUE_BYTES` behind gets `ExpiredError`, so that it
    cannot fill the server's memory. It lists again, and so catches up in one step.
    """

    def __init__(self, selection: Selection, *, bookmarks: bool, limit: int) -> None:
        self.selection = selection
        self.bookmarks = bookmarks
        self._limit = limit
        self._pending: list[WatchEvent] = []
        self._pending_bytes = 0  # of live events; the cache holds the initial ones anyway
        self._ended = False
        self._error: StatusError | None = None
        self._woken = asyncio.Event()
        self._push: Push | None = None  # only while the consumer waits and nothing is queued

    @property
    def has_ended(self) -> bool:
        """Tell whether the watch has ended, so that no more events will be queued."""
        return self._ended

    def queue_initial_events(self, events: Sequence[WatchEvent]) -> None:
        """Queue a watch's initial events, which do not count towards the queue's limit."""
        self._pending.extend(events)
        self._limit += len(self._pending)
        if self._pending:
            self._woken.set()

    def push(self, events: Sequence[WatchEvent]) -> bool:
        """Deliver or queue live events; return False if the watch has ended or is too slow."""
        if self._ended:
            return False
        if self._push is not None:
            if self._push(events):
                return True
            self._push = None  # the consumer takes its queue first: order is kept
        for event in events:
            self._pending_bytes += len(event.object)
        if len(self._pending) + len(events) > self._limit or self._pending_bytes > QUEUE_BYTES:
            self._pending.clear()
            self.end(ExpiredError("the watch fell too far behind: list again"))
            return False
        self._pending.extend(events)
        self._woken.set()
        return True

    def end(self, error: StatusError | None = None) -> None:
        """End the watch; `next_batch` raises `error`, if given, once the queue is empty."""
        if not self._ended:
            self._ended = True
            self._error = error
            self._woken.set()

    async def next_batch(self, push: Push | None = None) -> Sequence[WatchEvent]:
        """Wait for watch events and return all that are queued; () when the watch has ended.

        During the wait, events are passed directly to `push` for as long as it returns True.

        Raises:
            ExpiredError: the consumer was too slow, or the history was lost.
        """
        while not self._pending:
            if self._error is not None:
                raise self._error
            if self._ended:
                return ()
            self._woken.clear()
            self._push = push
            try:
                await self._woken.wait()
            finally:
                self._push = None
        batch = self._pending
        self._pending = []
        self._pending_bytes = 0
        return batch
