"""Brings a watch that has failed over back to this machine's own store.

A store also ends its watches when it hears too little from a leader with a slow link. A watch may
then move to that very leader. It would stay there for minutes: events still trickle in, so it
does not time out, and the other store's request to move on waits behind them.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from wherry.api.errors import UnavailableError
from wherry.store.rpc import messages
from wherry.store.rpc.channel import StoreEndpoints, WatchStream

_INTERVAL_S: Final = 1.0


@contextmanager
def failing_back(
    endpoints: StoreEndpoints, endpoint: str, stream: WatchStream, position: Callable[[], int]
) -> Iterator[None]:
    """During the block, abort `stream` to `endpoint` once the own store can take its watch over.

    The own store must be ready, and have the revision `position()` that the watch has reached.
    """
    own_store = endpoints.own_store
    if own_store is None or own_store == endpoint:
        yield
        return

    async def abort_when_ready() -> None:
        while True:
            await asyncio.sleep(_INTERVAL_S)
            status = await _fetch_status(endpoints, own_store)
            if status is not None and status.ready and status.revision >= position():
                stream.abort()
                return

    # The watch is a generator that yields inside the block, which a TaskGroup does not allow.
    polling = asyncio.ensure_future(abort_when_ready())
    try:
        yield
    finally:
        polling.cancel()


async def _fetch_status(endpoints: StoreEndpoints, endpoint: str) -> messages.Member | None:
    deadline = asyncio.get_running_loop().time() + _INTERVAL_S
    try:
        channel = await endpoints.channel(endpoint)
        status = await channel.send_request(messages.Status, deadline)
    except (OSError, TimeoutError, UnavailableError):
        return None
    return status if isinstance(status, messages.Member) else None
