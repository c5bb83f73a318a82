"""Keeps the measured round trips and fsync times, and derives the election timeout. Pure.

    election timeout = 10 round trips + 5 fsyncs, each of the slowest voter

It stays between the configured timeout and `MAX_ELECTION_S`. Ten round trips is etcd's advice. Five
fsyncs leave a margin of one, because an election waits for four in a row:

    1. The candidate saves its vote for itself.
    2. A voter saves the new term.
    3. That voter saves its vote.
    4. The new leader saves its first entry.

Examples of the timeout:

    round trip   fsync     timeout
    0.3 ms       2 ms      0.5 s    the lower bound
    100 ms       2 ms      1.01 s
    0.3 ms       300 ms    1.5 s

One pause of a process or a disk must not make the next failover slow. So a round trip is the lowest
of the last three, and an fsync time the median of the last nine.

The timeout rises at once, but it falls slowly. Each member sends its current timeout to the others
in its probes, and they conclude from it how long an election may take. But the member's running
election timer was set from an earlier timeout. After a sudden fall, that timer would run much
longer than the others expect.
"""

import math
from collections import deque
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

MAX_ELECTION_S: Final = 5.0
PROBE_S: Final = 2.0
TRIAL_BYTES: Final = 32 << 10
"""The size of the probes with which followers try their links to each other."""
_ROUND_TRIPS: Final = 10
_FSYNCS: Final = 5
_ROUND_TRIP_SAMPLES: Final = 3
_FSYNC_SAMPLES: Final = 9
_ELECTION_HALF_LIFE_S: Final = 15.0
_SLOW_FSYNC_S: Final = 0.025
_STALL_S: Final = 0.1
_LONE_STALL_S: Final = 1.0  # a member without peers sends no heartbeats; only its clients wait
_PEAK_HALF_LIFE_S: Final = 60.0
"""The longest recent fsync time is halved once in this period. A stall of 3 s thus makes a disk
count as slow for five minutes, and a stall of 0.2 s for one minute."""


@dataclass(slots=True)
class _Peer:
    sampled_at: float
    answered_up_to: float  # when the last probe that it answered was sent
    round_trips_s: deque[float] = field(default_factory=lambda: deque(maxlen=_ROUND_TRIP_SAMPLES))
    fsync_s: float = 0.0
    told_round_trips_s: Mapping[str, float] = field(default_factory=dict)  # to the other members
    # How long it needed to send a probe of `TRIAL_BYTES` to each other follower and get the reply.
    large_probe_times_s: Mapping[str, float] = field(default_factory=dict)


class Latencies:
    """What one member has measured, and what the others have told it; `now` is in seconds.

    Attributes:
        election_s: The shortest silence after which this member campaigns.
        fsync_s: This member's usual fsync time.
    """

    def __init__(self, election_s: float, *, adapts: bool) -> None:
        self.election_s = self._lowest_s = election_s
        self._highest_s = max(election_s, MAX_ELECTION_S) if adapts else election_s
        self._adapted_at = 0.0
        self._peers: dict[str, _Peer] = {}  # those that are connected
        self._peer_election_s: dict[str, float] = {}  # kept for a member that is away
        # The two zeros keep the first samples, alone, from setting the median.
        self._fsyncs_s = deque([0.0, 0.0], maxlen=_FSYNC_SAMPLES)
        self.fsync_s = 0.0
        self._peak_fsync_s = 0.0
        self._peak_at = 0.0

    def record_fsync(self, seconds: float, now: float) -> None:
        self._fsyncs_s.append(seconds)
        self.fsync_s = sorted(self._fsyncs_s)[(len(self._fsyncs_s) - 1) // 2]
        earlier_s = _decayed(self._peak_fsync_s, now - self._peak_at, _PEAK_HALF_LIFE_S)
        self._peak_fsync_s = max(seconds, earlier_s)
        self._peak_at = now

    @property
    def is_disk_slow(self) -> bool:
        """Whether an fsync in the event loop would be likely to delay a heartbeat.

        On a slow disk, `WalSyncer` runs the fsyncs in a thread. That adds a third to the store's
        CPU time of a write. The thresholds are therefore high enough that a fast disk does not
        count as slow when it pauses briefly.
        """
        stall_s = _STALL_S if self._peers else _LONE_STALL_S
        return self.fsync_s > _SLOW_FSYNC_S or self._peak_fsync_s > stall_s

    def on_connected(self, member: str, now: float) -> None:
        self._peers[member] = _Peer(now, now)

    def on_disconnected(self, member: str) -> None:
        self._peers.pop(member, None)

    def is_connected(self, member: str) -> bool:
        return member in self._peers

    def record_probe(
        self, member: str, fsync_s: float, election_s: float, round_trips_s: Mapping[str, float]
    ) -> None:
        """Record the fsync time, election timeout and round trips that `member` reports."""
        self._peer_election_s[member] = election_s
        if member in self._peers:
            self._peers[member].fsync_s = fsync_s
            self._peers[member].told_round_trips_s = round_trips_s

    def record_reply(self, member: str, sent_at: float, now: float) -> bool:
        """Record a probe's round trip; return False if it overlaps the last one, and is ignored.

        A member that was frozen answers many probes at once, which is one sample.
        """
        peer = self._peers.get(member)
        if peer is None or sent_at > now:
            return False
        peer.answered_up_to = max(peer.answered_up_to, sent_at)
        if sent_at < peer.sampled_at:
            return False
        peer.round_trips_s.append(now - sent_at)
        peer.sampled_at = now
        return True

    @property
    def round_trips_s(self) -> dict[str, float]:
        """Return the round trip to each member of which there are enough samples."""
        return {
            name: min(peer.round_trips_s)
            for name, peer in self._peers.items()
            if len(peer.round_trips_s) == _ROUND_TRIP_SAMPLES
        }

    def unanswered_s(self, member: str, now: float) -> float:
        """Return how long the oldest unanswered probe to `member` has waited.

        The time is infinite if there is no connection to `member`.
        """
        peer = self._peers.get(member)
        if peer is None:
            return math.inf
        # The oldest unanswered probe left one interval after the last answered one.
        return max(0.0, now - peer.answered_up_to - PROBE_S)

    def is_overdue(self, member: str, now: float) -> bool:
        """Whether `member` is connected, and has not answered the last probe before the next."""
        return member in self._peers and self.unanswered_s(member, now) > PROBE_S / 2

    def round_trips_of(self, member: str) -> Mapping[str, float]:
        """Return the round trips that `member` has told of."""
        return self._peers[member].told_round_trips_s if member in self._peers else {}

    def record_told_trials(self, member: str, trials_s: Mapping[str, float]) -> None:
        if member in self._peers:
            self._peers[member].large_probe_times_s = trials_s

    def trials_of(self, member: str) -> Mapping[str, float]:
        """Return how long `member` has lately needed to send `TRIAL_BYTES`, by receiving member."""
        return self._peers[member].large_probe_times_s if member in self._peers else {}

    def adapt(self, voters: Collection[str], now: float) -> None:
        """Compute `election_s` anew; `voters` are the other members that an election may need."""
        round_trips_s = [each for name, each in self.round_trips_s.items() if name in voters]
        fsyncs_s = [peer.fsync_s for name, peer in self._peers.items() if name in voters]
        needed_s = _ROUND_TRIPS * max(round_trips_s, default=0.0)
        needed_s += _FSYNCS * max([self.fsync_s, *fsyncs_s])
        earlier_s = _decayed(self.election_s, now - self._adapted_at, _ELECTION_HALF_LIFE_S)
        self.election_s = min(self._highest_s, max(self._lowest_s, needed_s, earlier_s))
        self._adapted_at = now

    def longest_election_s(self, voters: Collection[str]) -> float:
        """Return the longest election timeout of this member and of `voters`, as far as known."""
        return max([self.election_s, *(self._peer_election_s.get(name, 0.0) for name in voters)])


def _decayed(value: float, elapsed_s: float, half_life_s: float) -> float:
    return float(value * 0.5 ** (elapsed_s / half_life_s))
