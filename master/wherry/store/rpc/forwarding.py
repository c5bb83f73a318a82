"""Requests that a follower sends to the leader, and their answers.

The answer comes by callback, or never. So every request has a deadline, and when the leader changes,
requests to the old one are given up; what they asked for may or may not have happened.
"""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Final

from wherry.api.clock import Clock
from wherry.store.mvcc.entry import Outcome
from wherry.store.raft.machine import Lost
from wherry.store.raft.node import RaftNode
from wherry.store.rpc import messages

_ANSWER_S: Final = 5.0  # the leader has so long
Answered = Callable[[messages.Between | Lost], None]


@dataclass(frozen=True, slots=True)
class _Pending:
    leader: str
    deadline: float
    answered: Answered


class Forwarder:
    """Forwards a member's requests to the leader, and passes the answers to their callbacks."""

    def __init__(self, node: RaftNode[Outcome], clock: Clock, rng: Random) -> None:
        self._node = node
        self._clock = clock
        self._pending: dict[int, _Pending] = {}
        self._last = rng.getrandbits(48)  # answers to an earlier life fit no request

    @property
    def waiting(self) -> bool:
        """Whether any request waits for its answer."""
        return bool(self._pending)

    def ask(self, request: Callable[[int], messages.Between], answered: Answered) -> None:
        """Send a request to the leader under a new number; `answered` gets the answer."""
        leader = self._node.leader
        self._last += 1
        number = self._last
        if leader is None or not self._node.send(leader, messages.encode(request(number))):
            answered(Lost.NOT_LEADER)
            return
        self._pending[number] = _Pending(leader, self._clock.monotonic() + _ANSWER_S, answered)

    def take(self, answer: messages.Between) -> None:
        """Pass the leader's `answer` to the callback of its request, if that still waits."""
        pending = self._pending.pop(answer.id, None)
        if pending is not None:
            pending.answered(answer)

    def give_up(self) -> None:
        """Fail forwarded requests with UNKNOWN if they are overdue or the leader has changed."""
        if not self._pending:
            return
        now, leader = self._clock.monotonic(), self._node.leader
        for number, one in list(self._pending.items()):
            if one.leader != leader or one.deadline < now:
                del self._pending[number]
                one.answered(Lost.UNKNOWN)


def lost(answer: messages.Between | Lost) -> Lost:
    """Return `answer` if it is a `Lost`; any unexpected message becomes `Lost.UNKNOWN`."""
    return answer if isinstance(answer, Lost) else Lost.UNKNOWN


def result_answer(number: int, got: Outcome | Lost) -> messages.Result | messages.Failed:
    """Return the message that answers a forwarded proposal."""
    if isinstance(got, Lost):
        return messages.Failed(number, messages.RETRY, got.value)
    return messages.Result(number, got)


def index_answer(number: int, got: int | Lost) -> messages.Index | messages.Failed:
    """Return the message that answers a forwarded ReadIndex request."""
    if isinstance(got, Lost):
        return messages.Failed(number, messages.RETRY, got.value)
    return messages.Index(number, got)


def lease_answer(
    number: int, got: messages.LeaseState | Lost | None
) -> messages.LeaseState | messages.Failed:
    """Return the message that answers a forwarded request about a lease."""
    if got is None:
        return messages.Failed(number, messages.LEASE_NOT_FOUND)
    if isinstance(got, Lost):
        return messages.Failed(number, messages.RETRY, got.value)
    return messages.LeaseState(number, got.ttl_s, got.remaining_s)
