"""Finishes a request that was not answered at once.

The request stays at the chosen store, and is sent again if that refuses it or loses the connection.
When the choice changes, the new store gets a copy, and the first answer of either counts. A store
that is merely slow causes no copy: if an fsync takes 4 s, the copy would need 4 s more.

A large command is not copied while the store that has it answers and has a leader. On a slow link,
the copy would only queue behind it.
"""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Any, Final

from wherry.api.errors import UnavailableError
from wherry.client.backoff import Backoff
from wherry.store.rpc import messages
from wherry.store.rpc.channel import OverdueError, StoreEndpoints
from wherry.store.rpc.selector import ASK_S, StoreSelector

DOUBT_S: Final = 0.5
"""After a request has waited for so long, its client asks the store how it is."""


class Attempts:
    """The attempts of one request; `sent` has the answer that each endpoint still owes.

    Attributes:
        count: How often the request was sent.
    """

    def __init__(
        self,
        endpoints: StoreEndpoints,
        selector: StoreSelector,
        rng: Random,
        sent: dict[str, asyncio.Future[messages.Answer]],
    ) -> None:
        self._endpoints = endpoints
        self._selector = selector
        self._sent = sent
        self._backoff = Backoff(rng, first_s=0.005, most_s=ASK_S)  # a handover takes 10 ms
        self._resend_at = 0.0
        self._failure = f"{selector.chosen}: no answer"
        self.count = len(sent)

    async def finish(
        self, make_request: Callable[[int], messages.Request], deadline: float, allowance_s: float
    ) -> messages.Answer:
        """Return the first answer that is no refusal.

        A store that has a leader may take `allowance_s` longer than the loop time `deadline`.

        Raises:
            UnavailableError: there was none in time.
        """
        clock = asyncio.get_running_loop().time
        selector = self._selector
        try:
            while (answer := self._take_answer(clock())) is None:
                if self._endpoints.is_closed:
                    raise UnavailableError("the store client is closed")
                now = clock()
                is_under_way = any(map(selector.is_led, self._sent))
                if now >= deadline and not is_under_way:
                    why = selector.problems or self._failure
                    raise UnavailableError(
                        f"the store does not answer: {why} ({self.count} attempts)"
                    )
                must_wait = (
                    selector.chosen in self._sent
                    or (allowance_s > 0 and is_under_way)
                    or selector.awaits_own_store
                )
                channel = self._endpoints.ready_channel(selector.chosen)
                if not must_wait and channel is not None and self._resend_at <= now < deadline:
                    self.count += 1
                    future = channel.send_request(make_request, deadline + allowance_s)
                    self._sent[selector.chosen] = future
                wake_at = min(at for at in (self._resend_at, deadline, now + ASK_S) if at > now)
                events: list[asyncio.Future[Any]] = [selector.news(), *self._sent.values()]
                await asyncio.wait(
                    events, timeout=wake_at - now, return_when=asyncio.FIRST_COMPLETED
                )
            return answer
        finally:
            for future in self._sent.values():
                if not future.cancel():
                    future.exception()  # or asyncio would report it

    def _take_answer(self, now: float) -> messages.Answer | None:
        for endpoint in [each for each, future in self._sent.items() if future.done()]:
            future = self._sent.pop(endpoint)
            error = future.exception()
            if isinstance(error, OverdueError):
                self._sent[endpoint] = error.answer
                continue
            why = (str(error) or "no answer") if error else retry_reason(future.result())
            if not why:
                return future.result()
            self._failure = f"{endpoint}: {why}"
            self._resend_at = now + self._backoff.next_s()
        return None


def retry_reason(answer: messages.Answer) -> str:
    """Return why a store asks its client to try again; "" for any other answer."""
    if isinstance(answer, messages.Failed) and answer.code == messages.RETRY:
        return answer.message or answer.code
    return ""
