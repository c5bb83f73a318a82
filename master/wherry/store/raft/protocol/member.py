"""`Member`: the log, the connections, the clock and the settings that a core's parts share."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any, Protocol

from wherry.store.members.membership import MemberConfiguration
from wherry.store.raft.disk import Disk
from wherry.store.raft.health import EVIDENCE_S, HUNG_DISK_S
from wherry.store.raft.latency import Latencies
from wherry.store.raft.link import PeerLink
from wherry.store.raft.message import SnapshotChunk
from wherry.store.raft.protocol.syncobj import Terms
from wherry.store.raft.state_machine import RaftConfig
from wherry.store.raft.wal import Wal
from wherry.store.raft.wal_syncer import WalSyncer


class CoreOwner(Protocol):
    """The calls that the core makes to the `RaftNode` that drives it."""

    def apply(self, command: bytes) -> Any:
        """Apply a committed command, and return its result."""
        ...

    def receive_snapshot(self, member: str, chunk: SnapshotChunk) -> None:
        """Handle a piece of a snapshot file that the leader `member` has sent."""
        ...

    def verify_snapshot(self, index: int, term: int) -> None:
        """Verify our snapshot at (`index`, `term`), which a follower reports as damaged."""
        ...

    def schedule_tick(self) -> None:
        """Schedule a call of the core's `tick` for the next turn of the event loop."""
        ...

    def tick_after_sending(self) -> None:
        """Call `tick` after the queued messages have been sent."""
        ...

    def members_changed(self, configuration: MemberConfiguration) -> None:
        """Called when a new membership configuration comes into force."""
        ...

    def on_removed(self) -> None:
        """Called when this member was removed from the cluster, and must stop."""
        ...


@dataclass(frozen=True, slots=True)
class Member:
    """This member of the cluster.

    Attributes:
        wal: Its log, with the commit index.
        now: Returns the event loop's time in seconds, which is virtual in the simulator.
    """

    config: RaftConfig
    terms: Terms
    wal: Wal
    syncer: WalSyncer
    disk: Disk
    link: PeerLink
    latencies: Latencies
    owner: CoreOwner
    rng: Random
    now: Callable[[], float]

    @property
    def election_min_s(self) -> float:
        """Return the shortest election timeout, as adapted to links and disks."""
        return self.latencies.election_s

    @property
    def election_max_s(self) -> float:
        return self.election_min_s * self.config.election_max_s / self.config.election_min_s

    @property
    def evidence_s(self) -> float:
        """Return the age up to which contact with a leader or a quorum makes this member ready."""
        return max(EVIDENCE_S, self.config.election_min_s)

    @property
    def is_disk_hung(self) -> bool:
        return self.syncer.stalled_s > HUNG_DISK_S
