"""Finds the store's current revision for linearizable reads; waiting reads share one request.

    a read arrives, no request is under way    it asks the store
    a read arrives during a request            it waits for the next one, as this may be too old
    a request ends                             the first waiting read asks for all of them

An answer is new enough for every read that arrived before its request *began*. So a burst of any
number of reads costs two requests. If the read that sends the request is cancelled, the next
waiting read sends it. A store that is the only voter shows its revision in shared memory and need
not be asked.
"""

import asyncio

from wherry.api.errors import UnavailableError
from wherry.store.kv import Range, Store

_QUESTION = Range(b"\0", count_only=True)
"""A key that does not exist: only the answer's revision is needed."""
_Told = int | UnavailableError | None
"""The result for a waiting read; None: it must send the next request itself."""


class RevisionReader:
    """Reads the store's current revision; concurrent callers share one request."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._asking = False
        self._waiting: list[asyncio.Future[_Told]] = []

    async def current_revision(self) -> int:
        """Return a revision not older than any write acknowledged before the call.

        Raises:
            UnavailableError: the store did not answer.
        """
        known = self._store.known_revision()
        if known:
            return known
        told = await self._wait_for_shared_read() if self._asking else None
        if told is None:
            return await self._read_from_store()
        if isinstance(told, UnavailableError):
            raise UnavailableError(str(told)) from told
        return told

    async def _wait_for_shared_read(self) -> _Told:
        waiter: asyncio.Future[_Told] = asyncio.get_running_loop().create_future()
        self._waiting.append(waiter)
        try:
            return await waiter
        except asyncio.CancelledError:
            if not waiter.cancelled() and waiter.result() is None:
                self._wake_next_reader()  # was told to ask, and cannot
            raise

    async def _read_from_store(self) -> int:
        self._asking = True
        asking_too = self._waiting
        self._waiting = []
        try:
            revision = (await self._store.range(_QUESTION)).revision
        except UnavailableError as error:
            _resolve_waiters(asking_too, error)
            raise
        except BaseException:
            self._waiting[:0] = asking_too
            raise
        else:
            _resolve_waiters(asking_too, revision)
            return revision
        finally:
            self._wake_next_reader()

    def _wake_next_reader(self) -> None:
        """Wake the next waiting reader, if there is one, to send the next request."""
        self._waiting = [waiter for waiter in self._waiting if not waiter.done()]
        self._asking = bool(self._waiting)
        if self._waiting:
            self._waiting.pop(0).set_result(None)


def _resolve_waiters(waiters: list[asyncio.Future[_Told]], outcome: _Told) -> None:
    for waiter in waiters:
        if not waiter.done():
            waiter.set_result(outcome)
