"""Deadlines of leases, kept in the leader's memory. Pure.

The replicated state has the leases and their TTLs. Only the leader knows when each was last
renewed, on its own monotonic clock, so a renewal costs no log entry. A new leader gives every lease
its full TTL again. When a lease ends, the leader proposes `Expire` with the serial number of the
grant, so that a lease which was granted again meanwhile survives.
"""

import heapq
from collections.abc import Mapping

from wherry.store.mvcc.keyspace import GrantedLease


class Lessor:
    """Tracks when each lease expires; callers pass the monotonic time as `now`."""

    def __init__(self) -> None:
        self._epoch = -1
        self._deadlines: dict[int, tuple[float, int]] = {}  # lease -> (deadline, serial)
        self._queue: list[tuple[float, int, int]] = []  # (deadline, lease, serial), some outdated

    def sync(self, leases: Mapping[int, GrantedLease], epoch: int, now: float) -> None:
        """Update the deadlines to match `leases`; a new lease gets its full TTL from `now`.

        `epoch` changes whenever `leases` does.
        """
        if epoch == self._epoch:
            return
        self._epoch = epoch
        self._deadlines = {
            lease: kept for lease, kept in self._deadlines.items() if lease in leases
        }
        for lease, one in leases.items():
            known = self._deadlines.get(lease)
            if known is None or known[1] != one.serial:
                self._set_deadline(lease, one.serial, now + one.ttl_s)

    def renew(self, lease: int, one: GrantedLease, now: float) -> None:
        """Give a lease its full TTL again."""
        self._set_deadline(lease, one.serial, now + one.ttl_s)

    def _set_deadline(self, lease: int, serial: int, deadline: float) -> None:
        self._deadlines[lease] = (deadline, serial)
        heapq.heappush(self._queue, (deadline, lease, serial))
        if len(self._queue) > 64 + 4 * len(self._deadlines):
            self._queue = [(at, each, no) for each, (at, no) in self._deadlines.items()]
            heapq.heapify(self._queue)

    def remaining_s(self, lease: int, now: float) -> float:
        """Return the seconds that a lease has left; 0 for an expired or unknown lease."""
        known = self._deadlines.get(lease)
        return max(0.0, known[0] - now) if known else 0.0

    def next_deadline(self) -> float | None:
        """Return the earliest lease deadline, or None if there are no leases."""
        while self._queue:
            deadline, lease, serial = self._queue[0]
            if self._deadlines.get(lease) == (deadline, serial):
                return deadline
            heapq.heappop(self._queue)
        return None

    def expired_leases(self, now: float) -> list[tuple[int, int]]:
        """Return (lease, serial) for every lease that has expired.

        A lease is returned again by each call until it has been revoked.
        """
        over: list[tuple[float, int, int]] = []
        while (deadline := self.next_deadline()) is not None and deadline <= now:
            over.append(heapq.heappop(self._queue))
        for entry in over:  # stays due until the state no longer has it
            heapq.heappush(self._queue, entry)
        return sorted((lease, serial) for _, lease, serial in over)

    def clear(self) -> None:
        """Drop all deadlines, because this member does not lead any more."""
        self._epoch = -1
        self._deadlines.clear()
        self._queue.clear()
