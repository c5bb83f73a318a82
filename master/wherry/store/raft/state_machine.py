"""The types that a caller passes to `RaftNode`, and those that it gets back.

The caller passes the `StateMachine` that Raft replicates, and the member's settings (`RaftConfig`).
`NoResult` says why a command or a read has no result. `JoinResult` is the answer to a member that
joins. The store's own state machine is in `wherry.store.mvcc`.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from enum import Enum
from typing import Protocol, TypeVar

from wherry.api.errors import ConfigError
from wherry.store.raft.wal import SEGMENT_BYTES

R_co = TypeVar("R_co", covariant=True)


class NoResult(Enum):
    """Why a command or read got no result from this member; the reason decides how to retry."""

    NOT_LEADER = "not leader"  # not proposed: send it to the leader
    UNKNOWN = "leader changed"  # perhaps applied: repeat it with the same seq
    BUSY = "too many requests"  # not proposed: repeat it later


class FrozenStateView(Protocol):
    """A frozen view of the state, readable in chunks while the state changes."""

    def chunks(self) -> Iterator[bytes]:
        """Yield the serialized state in chunks of a few hundred kilobytes."""
        ...


class Restorer(Protocol):
    """Rebuilds a state from a snapshot's chunks, then replaces the live state atomically."""

    def feed(self, chunk: bytes) -> None:
        """Take the snapshot's next chunk; the live state is not touched yet."""
        ...

    def finish(self) -> None:
        """Replace the live state with the one built from the chunks."""
        ...


class StateMachine(Protocol[R_co]):
    """The deterministic state machine that Raft replicates."""

    def apply(self, data: bytes) -> R_co:
        """Apply one committed command and return its result; an exception stops the process."""
        ...

    def snapshot(self) -> AbstractContextManager[FrozenStateView]:
        """Return a context manager that holds a frozen view of the current state."""
        ...

    def restorer(self) -> Restorer:
        """Return a `Restorer` that replaces the state with a snapshot's."""
        ...


@dataclass(frozen=True, slots=True)
class JoinResult:
    """What a member learned on joining: its `id`, and the cluster's membership at that time."""

    id: int
    encoded_membership: bytes


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """The settings of one member, with the cluster's initial members.

    Attributes:
        name: This member; one of `members`.
        members: All names at the beginning, the same on every member; 1, 3 or 5 of them.
        cluster: Identity of the cluster; members of different clusters refuse each other.
        heartbeat_s: A leader says at least this often that it leads.
        election_min_s: Silence after which a member may campaign, at the earliest ...
        election_max_s: ... and at the latest; also how long a leader leads without a majority.
        adapts_election: Whether both grow on slow links and disks (`latency.py`).
        tick_s: How late a timeout may fire. Timeouts that are due within this time share one tick.
        snapshot_count: Entries after which a snapshot is taken.
        segment_bytes: Size at which the log goes on in another file.
        snapshot_log_bytes: Size of the commands after which a snapshot is taken in any case.
        peers: Where each of `members` listens, as host:port. It is empty if the members reach each
            other by name, as in the simulated network of the tests.
        joined: This member's id and the membership when it joined: from its disk if it has run
            before, or from the cluster's answer to its join. It overrides `members`, of which only
            the addresses are then used.
    """

    name: str
    members: tuple[str, ...]
    cluster: str
    heartbeat_s: float = 0.1
    election_min_s: float = 0.5
    election_max_s: float = 1.0
    tick_s: float = 0.002
    snapshot_count: int = 10_000
    segment_bytes: int = SEGMENT_BYTES
    snapshot_log_bytes: int = 64 << 20
    peers: tuple[str, ...] = ()
    joined: JoinResult | None = None
    adapts_election: bool = True

    def check(self) -> None:
        """Raise `ConfigError` if the settings cannot work."""
        if self.joined is None and self.name not in self.members:
            raise ConfigError(f"member {self.name!r} is not in the cluster {list(self.members)}")
        count = len(self.members)
        if self.joined is None and (len(set(self.members)) != count or count not in (1, 3, 5)):
            raise ConfigError(
                f"a cluster has 1, 3 or 5 members of different names, not {list(self.members)}"
            )
        if not 3 * self.heartbeat_s < self.election_min_s < self.election_max_s:
            raise ConfigError(
                "the election timeout must be more than 3 heartbeats, and its maximum more than "
                f"its minimum: {self.heartbeat_s}, {self.election_min_s}, {self.election_max_s}"
            )
