"""Caches all Services for containers' environment variables, also through API server outages."""

import asyncio
from collections.abc import Sequence
from typing import Final

from wherry.agent.pod.checkpoint import Checkpoint
from wherry.api.errors import UnavailableError
from wherry.api.objects import Service
from wherry.client.informer import Informer

SAVE_S: Final = 5.0
"""Least time between two writes of the checkpoint."""
FIRST_ANSWER_S: Final = 3.0
"""How long to wait, once, for the first list before the checkpoint is used."""


class ServiceCache:
    """All Services, from the informer or, until its first list, from the checkpoint."""

    def __init__(self, informer: Informer[Service], checkpoint: Checkpoint) -> None:
        self._informer = informer
        self._checkpoint = checkpoint
        self._changed = asyncio.Event()
        self._waited = False
        informer.add_listener(lambda _old, _new: self._changed.set())

    async def run(self) -> None:
        """Save the Services to the checkpoint when they change, until cancelled."""
        await self._informer.synced.wait()
        self._changed.set()  # also an empty list
        while True:
            await self._changed.wait()
            self._changed.clear()
            await self._checkpoint.save_services(self._informer.values())
            await asyncio.sleep(SAVE_S)

    async def values(self) -> Sequence[Service]:
        """Return the Services.

        Raises:
            UnavailableError: neither informer nor checkpoint has the Services; containers wait.
        """
        synced = self._informer.synced
        try:
            async with asyncio.timeout(0 if self._waited else FIRST_ANSWER_S):
                await synced.wait()
        except TimeoutError:
            self._waited = True
        if synced.is_set():
            return self._informer.values()
        saved = await self._checkpoint.load_services()
        if saved is None:
            raise UnavailableError("services have not been read yet, cannot construct envvars")
        return saved
