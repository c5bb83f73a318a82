"""Decides which requests run, which wait and which get 429. Pure.

A request that runs takes one seat. The server's seats are divided among the priority levels by
their shares, and a level can always use its own. Beyond these it borrows what others have idle
and lendable. With the defaults and 600 seats, `global-default` has 49 and can borrow 317 more;
`leader-election` lends none of its 25. A lender does not wait for its seats to come back, so the
total may be exceeded until the borrowers' requests end.

Each flow waits in a queue of its own, and the queues of a level take turns. A user with one
request therefore waits behind one request of a user who sent 300 (ADR 85).
"""

import math
from collections import deque
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from wherry.api import Object
from wherry.apiserver.flowcontrol.schemas import Flow

T = TypeVar("T")


@dataclass(slots=True)
class PriorityLevel(Generic[T]):
    """The limits and the requests of one priority level."""

    exempt: bool = False
    nominal: int = 1
    lendable: int = 0
    borrowable: float = 0
    most_of_flow: int = 0
    most_waiting: int = 0
    executing: int = 0
    waiting: int = 0
    queues: dict[Flow, deque[T]] = field(default_factory=dict)
    """The waiting requests of each flow. The first queue is served next, and none is empty."""


class SeatAllocator(Generic[T]):
    """The seats and queues of all priority levels; `T` is the type of a waiting request."""

    def __init__(self, total: int) -> None:
        self._total = total
        self.levels: dict[str, PriorityLevel[T]] = {}
        self.waiting = 0

    def configure(self, specs: Mapping[str, Object]) -> None:
        """Divide the seats by `specs`, the PriorityLevelConfigurations' specs by name.

        A deleted level stays until its running and queued requests are done.
        """
        self.levels = {n: one for n, one in self.levels.items() if one.executing or one.waiting}
        for level in self.levels.values():
            level.lendable = 0
        parts = {name: s.get("limited") or s.get("exempt") or {} for name, s in specs.items()}
        shares = {name: part.get("nominalConcurrencyShares", 0) for name, part in parts.items()}
        all_shares = sum(shares.values()) or 1
        for name, part in parts.items():
            level = self.levels.setdefault(name, PriorityLevel())
            nominal = math.ceil(self._total * shares[name] / all_shares)
            level.exempt = specs[name]["type"] == "Exempt"
            level.nominal = max(1, nominal)
            level.lendable = round(nominal * part.get("lendablePercent", 0) / 100)
            percent = part.get("borrowingLimitPercent")
            level.borrowable = math.inf if percent is None else round(nominal * percent / 100)
            queuing = part.get("limitResponse", {}).get("queuing", {})
            length = queuing.get("queueLengthLimit", 0)
            level.most_of_flow = length * queuing.get("handSize", 0)
            level.most_waiting = length * queuing.get("queues", 0)

    def try_acquire(self, flow: Flow) -> bool:
        """Try to give a new request a seat, and tell whether it got one.

        It gets none if its priority level is full or has queued requests.
        """
        level = self.levels[flow.level]
        if level.waiting or not self._has_free_seat(level):
            return False
        level.executing += 1
        return True

    def release(self, flow: Flow) -> None:
        """Free the seat that a request of `flow` held."""
        self.levels[flow.level].executing -= 1

    def enqueue(self, flow: Flow, request: T) -> str:
        """Queue a request and return "", or reject it: `queue-full` or `concurrency-limit`."""
        level = self.levels[flow.level]
        if not level.most_waiting:
            return "concurrency-limit"
        queued = len(level.queues.get(flow, ()))
        if queued >= level.most_of_flow or level.waiting >= level.most_waiting:
            return "queue-full"
        level.queues.setdefault(flow, deque()).append(request)
        level.waiting += 1
        self.waiting += 1
        return ""

    def withdraw(self, flow: Flow, request: T) -> None:
        """Take a waiting request out of its queue."""
        level = self.levels[flow.level]
        level.queues[flow].remove(request)
        if not level.queues[flow]:
            del level.queues[flow]
        level.waiting -= 1
        self.waiting -= 1

    def dispatch(self) -> Iterator[T]:
        """Give free seats to queued requests, one flow after another, and yield each request."""
        for level in self.levels.values():
            while level.waiting and self._has_free_seat(level):
                flow = next(iter(level.queues))
                queue = level.queues[flow] = level.queues.pop(flow)  # goes to the end
                request = queue[0]
                self.withdraw(flow, request)
                level.executing += 1
                yield request

    def _has_free_seat(self, level: PriorityLevel[T]) -> bool:
        if level.exempt or level.executing < level.nominal:
            return True
        if level.executing >= level.nominal + level.borrowable:
            return False
        spare = 0
        for other in self.levels.values():
            idle = other.nominal - other.executing  # negative: what it has borrowed
            spare += min(other.lendable, max(0, idle) if other.exempt else idle)
        return spare > 0
