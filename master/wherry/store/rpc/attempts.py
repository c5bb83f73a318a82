"""The attempts of one request that are overdue, and whose answers still count.

A store that needs 4 s for an fsync answers a write after 4 s, and a copy of it after 4 s more. So a
client that asks elsewhere goes on listening, and takes the first answer that comes.
"""

import asyncio
from collections.abc import Collection, Coroutine
from typing import Any, Final

from wherry.store.rpc import messages

_PATIENCE_S: Final = 3.0
_PATIENCE_AFTER_REFUSAL_S: Final = 0.5

Attempted = tuple[messages.Answer | None, str]
"""An answer and "", or None and the reason why there is none."""


class OverdueAttempts:
    """Holds the pending answer of each endpoint that has a request, and needs no copy of it.

    Attributes:
        patience_s: After so long without an answer, an attempt is overdue.
    """

    def __init__(self) -> None:
        self.patience_s = _PATIENCE_S
        self._pending: dict[str, asyncio.Future[messages.Answer]] = {}

    @property
    def endpoints(self) -> Collection[str]:
        return self._pending.keys()

    def add(self, endpoint: str, answer: asyncio.Future[messages.Answer]) -> None:
        self._pending[endpoint] = answer

    def record_refusal(self) -> None:
        """Note that a store has refused the request, and shorten the wait for later attempts.

        A store refuses during an election, and the next store may be the one that has failed. The
        client should then return soon to the store that refused.
        """
        self.patience_s = _PATIENCE_AFTER_REFUSAL_S

    async def race(self, attempt: Coroutine[Any, Any, Attempted]) -> Attempted:
        """Run another attempt, until it ends or an overdue one is answered."""
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(attempt)
            while not task.done():
                either: list[asyncio.Future[Any]] = [task, *self._pending.values()]
                await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
                answer, _ = self._take_finished()
                if answer is not None:
                    task.cancel()
                    return answer, ""
        return task.result()

    async def wait(self, timeout_s: float) -> Attempted:
        """Wait until an overdue attempt ends, for `timeout_s` at most."""
        await asyncio.wait(
            self._pending.values(), timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED
        )
        return self._take_finished()

    def _take_finished(self) -> Attempted:
        why = ""
        for endpoint in [each for each, future in self._pending.items() if future.done()]:
            future = self._pending.pop(endpoint)
            if (error := future.exception()) is not None:
                why = f"{endpoint}: {str(error) or 'no answer'}"
            elif refusal := retry_reason(future.result()):
                why = f"{endpoint}: {refusal}"
            else:
                return future.result(), ""
        return None, why

    def abandon(self) -> None:
        for future in self._pending.values():
            abandon(future)


def retry_reason(answer: messages.Answer) -> str:
    """Return why a store asks its client to try again; "" for any other answer."""
    if isinstance(answer, messages.Failed) and answer.code == messages.RETRY:
        return answer.message or answer.code
    return ""


def abandon(future: asyncio.Future[messages.Answer]) -> None:
    """Stop waiting for an answer, so that asyncio reports no failure of it."""
    if not future.cancel() and not future.cancelled():
        future.exception()
