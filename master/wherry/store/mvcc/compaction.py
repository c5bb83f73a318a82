"""Decides when the leader compacts old revisions. Pure."""

from collections import deque
from dataclasses import dataclass
from typing import Protocol


@dataclass(frozen=True, slots=True)
class CompactionPolicy:
    """When the leader compacts: every `interval_s` or `burst` revisions, keeping `retain`.

    It also compacts when the state has grown by a quarter, and at least `burst_bytes`, since the
    last compaction was freed. This bounds the history in memory and snapshots at any write rate.
    """

    interval_s: float = 300.0
    retain: int = 10_000
    burst: int = 100_000
    burst_bytes: int = 64 << 20


class Compactable(Protocol):
    """The properties of a state that decide about compaction."""

    @property
    def revision(self) -> int:
        """Return the current revision."""
        ...

    @property
    def compact_revision(self) -> int:
        """Return the oldest revision that may be read."""
        ...

    @property
    def size_bytes(self) -> int:
        """Return the bytes of all keys and values, including old versions."""
        ...

    @property
    def swept(self) -> bool:
        """Whether the memory of all compacted revisions is freed."""
        ...


class Compactor:
    """Decides when to compact one state; times are monotonic seconds."""

    def __init__(self, policy: CompactionPolicy, now: float) -> None:
        self._policy = policy
        self._last = now
        self._measured_at = 0  # the last compaction of which all is freed ...
        self._size = 0  # ... and the state's size then

    def postpone(self, now: float) -> None:
        """Restart the compaction interval at `now`; called while another member leads."""
        self._last = now

    def due_revision(self, state: Compactable, now: float) -> int | None:
        """Return the revision to compact to, or None if no compaction is due."""
        if state.swept and self._measured_at != state.compact_revision:
            self._measured_at = state.compact_revision
            self._size = state.size_bytes
        policy = self._policy
        excess = state.revision - policy.retain - max(state.compact_revision, 1)
        if excess <= 0:
            return None
        grown = state.size_bytes - self._size > max(policy.burst_bytes, self._size // 4)
        if not (grown or now - self._last >= policy.interval_s or excess >= policy.burst):
            return None
        self._last = now
        return state.revision - policy.retain


class EarlyCompaction:
    """Tracks how far a store near its quota may compact without passing a watcher.

    That is the revision which all watchers had reached seven seconds ago: the history's recorder
    closes its watch for five seconds between rounds. A watcher holds it back for 30 s at most.
    """

    def __init__(self) -> None:
        self.revision = 0
        self._sampled_at = float("-inf")
        self._current = deque([0], maxlen=30)  # one sample a second
        self._watched = deque([0], maxlen=8)

    def sample(self, now: float, current: int, watched: int) -> bool:
        """Note the store's and its slowest watcher's revision; False if it is too early for one."""
        if now - self._sampled_at < 1.0:
            return False
        self._sampled_at = now
        self._current.append(current)
        self._watched.append(watched)
        self.revision = max(self._current[0], min(self._watched))
        return True
