"""When a member pings, repeats a leadership transfer, and trusts its own vote after a start. Pure.

`now` is the event loop's time in seconds.
"""

import math
from dataclasses import dataclass
from typing import Final

_MEASURING_S: Final = 30.0  # after a start, until the round trips are sure to be known


class PingTimer:
    """Decides when the leader sends one follower a `Ping`, which overtakes entries.

    A follower needs one when its heartbeats wait behind entries or behind a lost packet. It may
    then be silent. Or it acknowledges one old message after another, and cannot tell that they are
    old.
    """

    def __init__(self, heartbeat_s: float, now: float) -> None:
        self._heartbeat_s = heartbeat_s
        self.acknowledged_at = now  # the last answer to anything but a `Ping`
        self._checked_at = -math.inf
        self._checked_commit = 0

    def is_due(self, *, matched: int, commit: int, now: float) -> bool:
        """Tell whether to ping now, and record the check: one counts in each heartbeat interval."""
        if now - self._checked_at < self._heartbeat_s:
            return False
        is_behind = matched < self._checked_commit
        is_silent = now - self.acknowledged_at > 1.5 * self._heartbeat_s
        self._checked_at = now
        self._checked_commit = commit
        return is_behind or is_silent


@dataclass(slots=True)
class LeadershipTransfer:
    """A transfer under way.

    The leader appends nothing until `successor` leads, or until `ends_at`.

    Attributes:
        is_link_slow: The leader hands over because its link or CPU is slow. Such a transfer is not
            given up if the successor lacks entries at the end: another voter campaigns anyway.
    """

    successor: str
    ends_at: float
    is_link_slow: bool = False
    timeout_now_sent_at: float = -math.inf

    def take_timeout_now_turn(self, heartbeat_s: float, now: float) -> bool:
        """Tell whether to send `TimeoutNow` now, and if so, record that it is sent."""
        if now - self.timeout_now_sent_at <= heartbeat_s:
            return False
        self.timeout_now_sent_at = now
        return True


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
