"""Judges a member beside its peers: should a leader hand over, and is a member ready? Pure.

No limit in here follows the member's own measurements, because it would follow the member's fault.
That rules out the measured election timeout, too: one slow disk raises it on every member.

**A slow disk.** Leader and followers write each entry at the same time, so the leader can compare
how long it needs with how long a quorum needs without it. Its own write is *late* after three times
that, plus 0.1 s. Equal disks are never late: an entry waits for two fsyncs at most. The leader adds
up the time that it is late, and hands over when that exceeds what an election would cost.

    followers   leader            late after   hands over
    2 ms        one of 1.2 s      0.1 s        no: it has lost 1.1 s of the 1.5 s that are allowed
    2 ms        1 s, every time   0.1 s        during the second fsync
    2 ms        hangs             0.1 s        after 1.6 s
    3 s         3 s               9.1 s        no

**A slow link or CPU** shows in the round trips, which the members tell each other. The leader hands
over to a follower that reaches a quorum three times as fast, and more than 0.5 s faster. But on
equally narrow links only the leader's queue is full, because only the leader sends entries. So round
trips do not count while a link of 500 kbit/s would still be busy with what the leader has sent.

**Readiness** needs recent evidence. A follower has applied a commit index that the leader announced
within the last 3 s, and the leader answers it. A leader has heard a quorum within that time.

`now` is the event loop's time in seconds.
"""

import math
from collections import deque
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from wherry.store.raft.latency import Latencies

HUNG_DISK_S: Final = 20.0
"""A member whose fsync takes longer stops leading and acknowledging, whatever its peers do."""
EVIDENCE_S: Final = 3.0
"""Older evidence makes no member ready, unless a longer election timeout is configured."""

_MUCH_SLOWER: Final = 3
_DISK_MARGIN_S: Final = 0.1
_LINK_MARGIN_S: Final = 0.5
_PATIENCE_TIMEOUTS: Final = 3  # configured election timeouts that a leader may be late ...
_PATIENCE_WRITES: Final = 10  # ... or so many writes of the followers: the fsyncs of two elections
_LATE_HALF_LIFE_S: Final = 10.0
_BATCH_S: Final = 0.1  # entries that are appended within this time are timed as one
_LINK_PAUSE_S: Final = 6.0  # until the round trips are measured anew
_NARROW_BYTES_PER_S: Final = 62_500
_LONGEST_QUEUE_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Voter:
    """Another voter, as the leader sees it.

    Attributes:
        matched: The last entry that it has acknowledged.
        silent_s: How long ago the leader last heard it.
        round_trip_s: Between it and the leader; infinite if unknown.
        reaches: Its round trips to the voters besides the leader; earlier releases tell none.
    """

    name: str
    matched: int = 0
    silent_s: float = 0.0
    round_trip_s: float = math.inf
    reaches: Mapping[str, float] = field(default_factory=dict)


def describe_voters(
    matched: Mapping[str, int], silent_s: Mapping[str, float], latencies: Latencies
) -> list[Voter]:
    """Return the voters that `matched` names, with the round trips to them and among them."""
    round_trips_s = latencies.round_trips_s
    voters = []
    for name, index in matched.items():
        told = latencies.reached_by(name)
        reaches = {other: seconds for other, seconds in told.items() if other in matched}
        own_s = round_trips_s.get(name, math.inf)
        voters.append(Voter(name, index, silent_s[name], own_s, reaches))
    return voters


@dataclass(frozen=True, slots=True)
class Handover:
    """A leader's decision to transfer leadership; `to` is None for the most up-to-date voter."""

    to: str | None
    why: str


@dataclass(slots=True)
class _Batch:
    """Entries up to `index`; `acknowledged_s` has the times of the followers, the fastest first."""

    index: int
    appended_at: float
    acknowledged_s: list[float] = field(default_factory=list)


class LeaderHealth:
    """Compares a leader with its followers during one term; `election_s` is the configured timeout.

    Attributes:
        sent_bytes: The leader adds the entries and snapshots that it sends; `judge_links` takes them.
    """

    def __init__(self, election_s: float, now: float) -> None:
        self._election_s = election_s
        self._unsynced: deque[_Batch] = deque()
        self._late_s = 0.0
        self._disk_judged_at = now
        self._links_due_at = now + _LINK_PAUSE_S
        self._links_judged_at = now
        self._queue_s = 0.0
        self.sent_bytes = 0

    def judge_disk(
        self, voters: Sequence[Voter], quorum: int, *, last: int, durable: int, now: float
    ) -> Handover | None:
        """Decide on the leader's disk, which has the entries up to `durable` of a log up to `last`.

        Call it after each append, acknowledgement and fsync.
        """
        self._time_batches(voters, last, durable, now)
        elapsed_s = now - self._disk_judged_at
        self._disk_judged_at = now
        needed = _acknowledgements_needed(voters, quorum, self._election_s)
        oldest = self._unsynced[0] if self._unsynced else None
        if oldest is None or len(oldest.acknowledged_s) < needed:
            self._forgive(elapsed_s)
            return None
        followers_s = oldest.acknowledged_s[needed - 1]
        waited_s = now - oldest.appended_at
        overdue_s = waited_s - (_MUCH_SLOWER * followers_s + _DISK_MARGIN_S)
        if overdue_s <= 0:
            self._forgive(elapsed_s)
            return None
        self._late_s += min(elapsed_s, overdue_s)
        patience_s = max(_PATIENCE_TIMEOUTS * self._election_s, _PATIENCE_WRITES * followers_s)
        if self._late_s <= patience_s:
            return None
        self._late_s = 0.0
        return Handover(
            None,
            f"this member's disk is slow: an entry has waited {waited_s:.2f} s for its fdatasync, "
            f"and the followers needed {followers_s:.2f} s",
        )

    def _time_batches(self, voters: Sequence[Voter], last: int, durable: int, now: float) -> None:
        batches = self._unsynced
        while batches and batches[0].index <= durable:
            batches.popleft()
        if last > (batches[-1].index if batches else durable):
            is_recent = batches and now - batches[-1].appended_at < _BATCH_S
            batches.append(_Batch(last, batches.pop().appended_at if is_recent else now))
        for batch in batches:
            acknowledged = sum(voter.matched >= batch.index for voter in voters)
            news = acknowledged - len(batch.acknowledged_s)
            batch.acknowledged_s.extend(now - batch.appended_at for _ in range(news))

    def _forgive(self, elapsed_s: float) -> None:
        self._late_s *= 0.5 ** (elapsed_s / _LATE_HALF_LIFE_S)

    def judge_links(self, voters: Sequence[Voter], quorum: int, now: float) -> Handover | None:
        """Decide on the leader's round trips, which a slow link or a slow CPU lengthens."""
        self._wait_for_own_queue(now)
        if now < self._links_due_at or not voters:
            return None
        own_s = _quorum_round_trip_s([voter.round_trip_s for voter in voters], quorum)
        best_s, best = min(
            (_quorum_round_trip_s(voter.reaches.values(), quorum), voter.name) for voter in voters
        )
        if math.isinf(own_s) or own_s <= _MUCH_SLOWER * best_s + _LINK_MARGIN_S:
            return None
        self._links_due_at = now + _LINK_PAUSE_S
        return Handover(
            best,
            f"this member's link or CPU is slow: its round trip to a quorum takes {own_s:.2f} s, "
            f"and that of {best} takes {best_s:.2f} s",
        )

    def _wait_for_own_queue(self, now: float) -> None:
        queue_s = self._queue_s + self.sent_bytes / _NARROW_BYTES_PER_S
        queue_s -= now - self._links_judged_at
        self._queue_s = min(max(0.0, queue_s), _LONGEST_QUEUE_S)
        self._links_judged_at = now
        self.sent_bytes = 0
        if self._queue_s > _LINK_MARGIN_S:
            self._links_due_at = now + _LINK_PAUSE_S


def _acknowledgements_needed(voters: Sequence[Voter], quorum: int, election_s: float) -> int:
    """Return how many followers must have an entry to show that a quorum is fast without the leader.

    A voter that the leader does not hear counts as fast if another follower reaches it. If none does,
    the next leader would wait for this disk as well, and an election would gain nothing.
    """
    silent = {voter.name for voter in voters if voter.silent_s > 2 * election_s}
    reached = {name for voter in voters if voter.name not in silent for name in voter.reaches}
    return max(1, quorum - len(silent & reached))


def _quorum_round_trip_s(round_trips_s: Collection[float], quorum: int) -> float:
    """Return how long a member with these round trips waits for a quorum that includes itself."""
    ascending = [0.0, *sorted(round_trips_s)]
    return ascending[quorum - 1] if len(ascending) >= quorum else math.inf


class CommitEvidence:
    """Tells a follower when it last had everything that the leader had committed.

    Example: the leader announces commit index 7 at second 10, and 9 at second 11. Once the follower
    has applied entry 8, it was `current_at` second 10, however long the entry took to arrive.
    """

    def __init__(self, evidence_s: float) -> None:
        self._evidence_s = evidence_s
        self._highest = 0
        self._unapplied: deque[tuple[int, float]] = deque()  # commit index, when it was announced
        self.current_at = -math.inf

    def record_announcement(self, commit: int, applied: int, now: float) -> None:
        """Record the commit index of a leader's message.

        A message that has waited behind entries names an old index. It stands for the highest one
        that is known, which a ping has brought meanwhile.
        """
        self._highest = max(self._highest, commit)
        unapplied = self._unapplied
        while unapplied and unapplied[0][1] < now - self._evidence_s:
            unapplied.popleft()
        unapplied.append((self._highest, now))
        self.record_applied(applied)

    def record_applied(self, applied: int) -> None:
        unapplied = self._unapplied
        while unapplied and unapplied[0][0] <= applied:
            self.current_at = unapplied.popleft()[1]


class NotReady(Enum):
    """Why a member is not ready; `/readyz` shows the value."""

    NO_LEADER = "no leader"
    CATCHING_UP = "catching up with the leader"
    UNANSWERED = "the leader does not answer this member"
    NO_QUORUM = "this leader does not hear a quorum"


def judge_follower(*, behind_s: float, unanswered_s: float, evidence_s: float) -> NotReady | None:
    """Judge a follower that was current `behind_s` ago, and has waited `unanswered_s` for its leader."""
    if behind_s > evidence_s:
        return NotReady.CATCHING_UP
    return NotReady.UNANSWERED if unanswered_s > evidence_s else None


def judge_leader(voters: Sequence[Voter], quorum: int, evidence_s: float) -> NotReady | None:
    """Judge a leader, which may need ten seconds to step down if some member's disk is slow."""
    heard = 1 + sum(voter.silent_s <= evidence_s for voter in voters)
    return NotReady.NO_QUORUM if heard < quorum else None
