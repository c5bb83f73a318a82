"""Brings a watch that has failed over back to this machine's own store.

A store also ends its watches when it hears too little from a leader with a slow link. A watch may
then move to that very leader, and would stay there. Events still trickle in, so the watch does not
time out, and the other store's request to move on waits behind them.
"""

import asyncio
from typing import Final

from wherry.api.errors import UnavailableError
from wherry.store.rpc import messages
from wherry.store.rpc.channel import StoreEndpoints, WatchStream

_INTERVAL_S: Final = 1.0


class WatchFailback:
    """Reads a watch's `stream` from `endpoint`, and aborts it once the own store can take over."""

    def __init__(self, endpoints: StoreEndpoints, endpoint: str, stream: WatchStream) -> None:
        self._endpoints = endpoints
        self._endpoint = endpoint
        self._stream = stream
        self._ask_at = asyncio.get_running_loop().time() + _INTERVAL_S

    async def next_answer(self, position: int, timeout_s: float) -> messages.Answer:
        """Return the stream's next message; `position` is the revision that the watch has reached.

        Raises:
            ConnectionLostError: the connection ended, or the own store is ready and has `position`.
            TimeoutError: no byte came for `timeout_s`.
        """
        own_store = self._endpoints.own_store
        if own_store is None or own_store == self._endpoint:
            return await self._stream.next(timeout_s)
        async with asyncio.TaskGroup() as tasks:
            polling = tasks.create_task(self._abort_when_ready(own_store, position))
            try:
                return await self._stream.next(timeout_s)
            except (TimeoutError, UnavailableError, ValueError) as error:
                failure = error  # raised outside the group, which would wrap it
            finally:
                polling.cancel()
        raise failure

    async def _abort_when_ready(self, own_store: str, position: int) -> None:
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(self._ask_at - loop.time())
            self._ask_at = loop.time() + _INTERVAL_S
            try:
                channel = await self._endpoints.channel(own_store)
                status = await channel.send_request(messages.Status, self._ask_at)
            except (OSError, TimeoutError, UnavailableError):
                continue
            if isinstance(status, messages.Member) and status.ready and status.revision >= position:
                self._stream.abort()
                return
