"""Judges a member beside its peers: should a leader hand over, and is a member ready? Pure.

No threshold here is derived from the member's own timings, or a slow member would excuse itself.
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

**A slow link or CPU** delays a probe that the leader sends behind its entries. But so do the
entries themselves on a narrow link, and only the leader sends any. So a leader whose probe took
over 0.5 s asks the followers for a *trial*: each sends the others 32 KB, and tells how long that
took. They do so unasked if the leader leaves a probe of theirs unanswered. The leader scales that
to the bytes that were ahead of its probe. It resigns if two of its last five probes took three
times as long, plus 0.5 s. A longer configured election timeout takes the place of these 0.5 s.

    the leader's probes   bytes ahead   trial    limit    resigns
    2 s                   0             3 ms     0.51 s   yes: its link or its CPU is slow
    7 s                   900 KB        3 ms     0.75 s   yes: only its link is narrow
    7 s                   900 KB        260 ms   22 s     no: all links are narrow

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

from wherry.store.raft.latency import TRIAL_BYTES, Latencies

HUNG_DISK_S: Final = 20.0
"""A member whose fsync takes longer stops leading and acknowledging, whatever its peers do."""
EVIDENCE_S: Final = 3.0
"""Older evidence makes no member ready, unless a longer election timeout is configured."""

_MUCH_SLOWER: Final = 3
_DISK_MARGIN_S: Final = 0.1
_PATIENCE_TIMEOUTS: Final = 3  # configured election timeouts that a leader may be late ...
_PATIENCE_WRITES: Final = 10  # ... or so many writes of the followers: the fsyncs of two elections
_LATE_HALF_LIFE_S: Final = 10.0
_BATCH_S: Final = 0.1  # entries that are appended within this time are timed as one
_SLOW_PROBES: Final = 2
_KEPT_PROBES: Final = 5


@dataclass(frozen=True, slots=True)
class Voter:
    """Another voter, as the leader sees it.

    Attributes:
        matched: The last entry that it has acknowledged.
        silent_s: How long ago the leader last heard it.
        reaches: The voters besides the leader that answer it.
        trials_s: How long its trial with each of them took.
    """

    name: str
    matched: int = 0
    silent_s: float = 0.0
    reaches: Collection[str] = ()
    trials_s: Collection[float] = ()


def describe_voters(
    matched: Mapping[str, int], silent_s: Mapping[str, float], latencies: Latencies
) -> list[Voter]:
    """Return the voters that `matched` names, with what they have told of their links."""
    voters = []
    for name, index in matched.items():
        reaches = latencies.round_trips_of(name).keys() & matched.keys()
        trials_s = [each for other, each in latencies.trials_of(name).items() if other in reaches]
        voters.append(Voter(name, index, silent_s[name], reaches, trials_s))
    return voters


@dataclass(slots=True)
class _Batch:
    """Entries up to `index`; `acknowledged_s` has the times of the followers, the fastest first."""

    index: int
    appended_at: float
    acknowledged_s: list[float] = field(default_factory=list)


class DiskHealth:
    """Compares a leader's disk with its followers'; `election_s` is the configured timeout."""

    def __init__(self, election_s: float, now: float) -> None:
        self._election_s = election_s
        self._unsynced: deque[_Batch] = deque()
        self._late_s = 0.0
        self._judged_at = now

    def judge(
        self, voters: Sequence[Voter], quorum: int, *, last: int, durable: int, now: float
    ) -> str | None:
        """Return why the leader's disk is too slow, or None.

        The disk has the entries up to `durable` of a log up to `last`. Call this after each append,
        acknowledgement and fsync.
        """
        self._time_batches(voters, last, durable, now)
        elapsed_s = now - self._judged_at
        self._judged_at = now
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
        return (
            f"this member's disk is slow: an entry has waited {waited_s:.2f} s for its fdatasync, "
            f"and the followers needed {followers_s:.2f} s"
        )

    def _time_batches(self, voters: Sequence[Voter], last: int, durable: int, now: float) -> None:
        batches = self._unsynced
        while batches and batches[0].index <= durable:
            batches.popleft()
        if last > (batches[-1].index if batches else durable):
            appended_at = now
            if batches and now - batches[-1].appended_at < _BATCH_S:
                # Merge with the last batch. Its acknowledgements do not cover the new entries.
                appended_at = batches.pop().appended_at
            batches.append(_Batch(last, appended_at))
        for batch in batches:
            acknowledged = sum(voter.matched >= batch.index for voter in voters)
            news = acknowledged - len(batch.acknowledged_s)
            batch.acknowledged_s.extend(now - batch.appended_at for _ in range(news))

    def _forgive(self, elapsed_s: float) -> None:
        self._late_s *= 0.5 ** (elapsed_s / _LATE_HALF_LIFE_S)


def _acknowledgements_needed(voters: Sequence[Voter], quorum: int, election_s: float) -> int:
    """Return how many followers must acknowledge an entry to form a quorum without the leader.

    If that many have the entry early, a quorum is fast without the leader's disk.

    A voter that the leader does not hear counts as fast if another follower reaches it, because a
    successor could use it. If none does, the next leader would wait for this disk as well, and an
    election would gain nothing.
    """
    silent = {voter.name for voter in voters if voter.silent_s > 2 * election_s}
    reached = {name for voter in voters if voter.name not in silent for name in voter.reaches}
    return max(1, quorum - len(silent & reached))


@dataclass(slots=True)
class _QueuedProbe:
    sent_at: float
    bytes_ahead: int
    late_s: float
    answers_s: dict[str, float] = field(default_factory=dict)

    def took_s(self, voters: Collection[str], quorum: int) -> float:
        """Return how long a quorum needed to answer; infinite if none has."""
        return _quorum_s([each for name, each in self.answers_s.items() if name in voters], quorum)


class LinkHealth:
    """Compares a leader's link and CPU with its followers', during one term."""

    def __init__(self, election_s: float) -> None:
        self._margin_s = election_s
        self._probes: deque[_QueuedProbe] = deque(maxlen=_KEPT_PROBES)
        self.probed_index = 0  # the log's last entry at the last probe

    def record_probe(self, bytes_ahead: int, now: float, heartbeat_at: float = 0.0) -> None:
        """Record a probe.

        If the heartbeat that was due at `heartbeat_at` is late, that time counts.

        A process that gets the CPU in rare slices, as under a quota, sends a probe and receives the
        answer within one slice. Its round trip looks fast, and only the late heartbeat shows it.
        """
        late_s = max(0.0, now - heartbeat_at) if heartbeat_at else 0.0
        self._probes.append(_QueuedProbe(now, bytes_ahead, late_s))

    def record_answer(self, member: str, sent_at: float, now: float) -> None:
        """Record an answer, which also stands for earlier probes: these may have been lost."""
        for probe in self._probes:
            if probe.sent_at <= sent_at:
                probe.answers_s.setdefault(member, now - probe.sent_at)

    def seems_slow(self, voters: Sequence[Voter], quorum: int, now: float) -> bool:
        """Whether the followers should make a trial."""
        return bool(self._slow_probes_s(voters, quorum, 0.0, now))

    def judge(self, voters: Sequence[Voter], quorum: int, now: float) -> str | None:
        """Return why the leader's link or CPU is too slow, or None."""
        trials = [(_quorum_s(voter.trials_s, quorum), voter.name) for voter in voters]
        trial_s, best = min(trials, default=(math.inf, ""))
        slow_s = self._slow_probes_s(voters, quorum, trial_s, now)
        if len(slow_s) < _SLOW_PROBES:
            return None
        return (
            f"this member's link or CPU is slow: a probe to a quorum took {max(slow_s):.2f} s, "
            f"and {best} sent {TRIAL_BYTES >> 10} KB to a quorum in {trial_s:.2f} s"
        )

    def _slow_probes_s(
        self, voters: Sequence[Voter], quorum: int, trial_s: float, now: float
    ) -> list[float]:
        """Return the times of the probes that were too slow, also of those that still wait."""
        names = {voter.name for voter in voters}
        slow_s: list[float] = []
        for probe in self._probes:
            followers_s = trial_s * max(1.0, probe.bytes_ahead / TRIAL_BYTES)
            limit_s = _MUCH_SLOWER * followers_s + self._margin_s
            waited_s = probe.late_s + min(probe.took_s(names, quorum), now - probe.sent_at)
            if waited_s > limit_s:
                slow_s.append(waited_s)
        return slow_s


def _quorum_s(times_s: Collection[float], quorum: int) -> float:
    """Return how long a member waits for a quorum that includes itself.

    `times_s` has the time that each other member takes. With too few of them the wait is infinite.
    """
    ascending = [0.0, *sorted(times_s)]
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
    """Return why a follower is not ready, or None if it is ready.

    The follower was last up to date `behind_s` ago, and has waited `unanswered_s` for its leader.
    It is not ready if either time exceeds `evidence_s`.
    """
    if behind_s > evidence_s:
        return NotReady.CATCHING_UP
    return NotReady.UNANSWERED if unanswered_s > evidence_s else None


def judge_leader(voters: Sequence[Voter], quorum: int, evidence_s: float) -> NotReady | None:
    """Judge a leader, which may need ten seconds to step down if some member's disk is slow."""
    heard = 1 + sum(voter.silent_s <= evidence_s for voter in voters)
    return NotReady.NO_QUORUM if heard < quorum else None


def full_disks_needed(is_full: Mapping[str, bool], quorum: int) -> tuple[str, ...]:
    """Return those of the active voters whose disk is full, unless the others are a quorum."""
    full = tuple(sorted(name for name in is_full if is_full[name]))
    return full if len(is_full) - len(full) < quorum else ()
