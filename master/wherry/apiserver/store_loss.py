"""Ends and refuses watches while this API server reaches no store with a quorum.

Such a watch would look quiet for ever, although the other masters may go on writing. A refusal is
503 and never 410, so that the client keeps its cache and resumes at another master.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from wherry.api.errors import ServiceUnavailableError

_MESSAGE = "cannot watch: this API server reaches no store with a quorum"


class StoreLostError(ServiceUnavailableError):
    """A watch has ended, or cannot begin, because the store is lost."""


class StoreLoss:
    """Whether the store is lost, and the watches that must end then."""

    def __init__(self) -> None:
        self._is_lost = False
        self._waits: dict[asyncio.Timeout, None] = {}

    def set_lost(self, *, lost: bool) -> None:
        self._is_lost = lost
        while lost and self._waits:
            self._waits.popitem()[0].reschedule(0)

    def raise_if_lost(self) -> None:
        if self._is_lost:
            raise StoreLostError(_MESSAGE)

    @asynccontextmanager
    async def until_lost(self) -> AsyncIterator[None]:
        """Interrupt the block with `StoreLostError` when the store is lost."""
        self.raise_if_lost()
        wait = asyncio.timeout(None)
        try:
            async with wait:
                self._waits[wait] = None
                yield
        except TimeoutError as error:
            raise StoreLostError(_MESSAGE) from error
        finally:
            self._waits.pop(wait, None)
