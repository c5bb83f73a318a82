"""Keeps the turns of the event loop short, so that Leases and heartbeats overtake other requests.

The event loop runs all that is ready before it reads sockets again, and a write needs several such
turns. If 600 requests began in one turn, each step of a Lease's renewal would wait for all of them.
So only a few begin in each turn and the others wait in order. Leases and node status never wait.

The gRPC library accepts one call of a method in two or three turns, however many wait.
Beside 16 REST clients, gRPC would get one request in twenty. So for some turns after each accepted
call only one request begins, and the next call that waits is accepted soon.
"""

import asyncio
from collections import deque
from typing import Final

from wherry.api.kinds import LEASE
from wherry.apiserver.verbs import RequestAttributes

PER_TURN: Final = 16
"""How many requests begin in one turn of the event loop; enough for the store to commit in
groups."""
_SHORT_TURNS: Final = 8


def skips_pacing(attributes: RequestAttributes) -> bool:
    """Tell whether a request skips pacing: it is for a single Lease, or a Node's status."""
    if attributes.resource == LEASE.plural:
        return attributes.group == LEASE.group and bool(
            attributes.name or attributes.verb == "create"
        )
    return attributes.resource == "nodes" and attributes.subresource == "status"


class RequestPacer:
    """Lets `PER_TURN` requests begin in each turn of the event loop."""

    def __init__(self) -> None:
        self._begun = 0
        self._short_turns = 0
        self._waiting: deque[asyncio.Future[None]] = deque()

    def note_grpc_call(self) -> None:
        """Note a new gRPC call, and keep the next loop turns short because more may be waiting."""
        self._short_turns = _SHORT_TURNS

    @property
    def _max_per_turn(self) -> int:
        return 1 if self._short_turns else PER_TURN

    async def wait_to_start(self) -> None:
        """Wait for an event loop turn in which the request may start, in order of arrival."""
        if self._begun >= self._max_per_turn:
            self._waiting.append(turn := asyncio.get_running_loop().create_future())
            await turn
            return
        if not self._begun:
            asyncio.get_running_loop().call_soon(self._on_next_loop_turn)
        self._begun += 1

    def _on_next_loop_turn(self) -> None:
        self._begun = 0
        self._short_turns = max(0, self._short_turns - 1)
        while self._waiting and self._begun < self._max_per_turn:
            if not (turn := self._waiting.popleft()).cancelled():
                turn.set_result(None)
                self._begun += 1
        if self._begun:
            asyncio.get_running_loop().call_soon(self._on_next_loop_turn)
