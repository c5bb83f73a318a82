"""Decides when a member trusts its own vote after a start. Pure.

`now` is the event loop's time in seconds.
"""

import math
from typing import Final

_MEASURING_S: Final = 30.0  # after a start, until the round trips are sure to be known


class RollbackGuard:
    """Keeps a member's pre-vote from counting fully until a leader could have checked its disk.

    A disk that went back to an older copy does not show it, and only a leader can tell. So after a
    start the others get two election timeouts to elect one of themselves (ADR 136). That timeout is
    the longest of all voters. It is stored in the log's META record, and sent in each pre-vote and
    in its answer.

    Attributes:
        is_caught_up: Whether the member has caught up with a leader since it started, or since its
            disk was found to be an older copy.
    """

    def __init__(self, election_min_s: float, election_max_s: float) -> None:
        self._election_min_s = election_min_s
        self._spread = election_max_s / election_min_s
        self._started_at = math.inf
        self._longest_told_s = 0.0
        self.is_caught_up = False

    def record_tick(self, now: float) -> None:
        """Start the guard's time with the first tick: loading the log may have taken long."""
        self._started_at = min(self._started_at, now)

    def record_told_timeout(self, election_s: float) -> None:
        self._longest_told_s = max(self._longest_told_s, election_s)

    def is_unchecked(self, longest_election_s: float, now: float) -> bool:
        """Whether the member has just started, and no leader has checked its disk yet."""
        longest_s = max(longest_election_s, self._longest_told_s) * self._spread
        return not self.is_caught_up and now < self._started_at + 2 * longest_s

    def timeout_to_store(self, measured_s: float, stored_s: float, now: float) -> float:
        """Return the longest election timeout, as the log should store it.

        0 stands for the configured timeout. A lower value than the stored one is returned only when
        a distant leader has had the time to tell its own.
        """
        wanted_s = math.ceil(measured_s) if measured_s > self._election_min_s else 0
        is_measured = self.is_caught_up and now - self._started_at > _MEASURING_S
        return wanted_s if is_measured else max(wanted_s, stored_s)
