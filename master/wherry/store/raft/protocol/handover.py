"""How a leader gives up its office. `health.py` decides when it is too slow for it.

It *transfers* leadership when it is asked to, or when its disk is slow (thesis, 3.10). It appends
nothing until the successor has the whole log, and then tells that one to campaign.

It *resigns* when its link or its CPU is slow, or when it hears no quorum. A transfer would need
that very link, for the last entries and for the order to campaign. So the leader steps down and
resets its connections, and the others elect a leader as after a crash. The entries that they lack
were not committed, so their clients send them again.
"""

import logging
import math
from dataclasses import dataclass

from wherry.store.raft import health
from wherry.store.raft.entry import bytes_between
from wherry.store.raft.latency_monitor import LatencyMonitor
from wherry.store.raft.message import TimeoutNow
from wherry.store.raft.protocol.election import Election
from wherry.store.raft.protocol.member import Member
from wherry.store.raft.protocol.membership import Membership
from wherry.store.raft.snapshot import PIECE_BYTES

log = logging.getLogger(__name__)


@dataclass(slots=True)
class LeadershipTransfer:
    """A transfer under way. It is given up at `ends_at`."""

    successor: str
    ends_at: float
    urged_at: float = -math.inf  # when `TimeoutNow` was last sent


class Handover:
    """Compares a leader with its followers during one term, and passes leadership on."""

    def __init__(self, member: Member, membership: Membership, election: Election) -> None:
        self._member = member
        self._membership = membership
        self._election = election
        self._disk_health = health.DiskHealth(member.config.election_min_s, member.now())
        self.link_health = health.LinkHealth(member.config.election_min_s)
        self.transfer: LeadershipTransfer | None = None

    def describe_voters(self, now: float) -> list[health.Voter]:
        """Return what this leader knows of the other voters, except those with a new disk."""
        peers = {name: peer for name, peer in self._membership.voters.items() if not peer.is_fresh}
        matched = {name: peer.match_index for name, peer in peers.items()}
        silent_s = {name: now - peer.heard_at for name, peer in peers.items()}
        return health.describe_voters(matched, silent_s, self._member.latencies)

    def start_transfer(self, to: str | None = None) -> bool:
        """Transfer leadership to the voter `to`, or the most up-to-date; False if none can lead."""
        member = self._member
        voters = self._membership.voters
        able = [
            name
            for name, peer in voters.items()
            if to in (None, name) and member.latencies.is_connected(name) and not peer.is_fresh
        ]
        if able:
            successor = max(able, key=lambda name: voters[name].match_index)
            self.transfer = LeadershipTransfer(successor, member.now() + member.election_min_s)
            self.continue_transfer(member.now())
        return bool(able)

    def continue_transfer(self, now: float) -> None:
        member = self._member
        transfer = self.transfer
        if transfer is None:
            return
        peer = self._membership.voters.get(transfer.successor)
        if peer is None or now > transfer.ends_at:
            self.transfer = None
            member.owner.schedule_tick()
        elif (
            peer.match_index == member.wal.last_index
            and now - transfer.urged_at > member.config.heartbeat_s
        ):
            transfer.urged_at = now
            member.link.send(transfer.successor, TimeoutNow(member.terms.term))

    def leave_if_slow(self, now: float) -> None:
        """Transfer leadership or resign, if a quorum would be much faster without this leader."""
        if self.transfer is not None:
            return
        member = self._member
        voters = self.describe_voters(now)
        quorum = self._membership.quorum
        last = member.wal.last_index
        durable = member.wal.durable_index
        if why := self._disk_health.judge(voters, quorum, last=last, durable=durable, now=now):
            if self.start_transfer():
                log.warning("transferring leadership: %s", why)
        elif why := self.link_health.judge(voters, quorum, now):
            self.resign(why)
            self._election.abstain()

    def resign(self, why: str) -> None:
        """Step down, and drop what is under way: while that trickles in, no follower campaigns."""
        log.warning("resigning: %s", why)
        self._member.terms.step_down(self._member.terms.term)
        self._member.link.reset_connections()

    def probe_link(self, monitor: LatencyMonitor, heartbeat_at: float, now: float) -> bool:
        """Send probes that wait behind the entries; return whether this leader seems slow.

        They are sent only if entries were appended since the last one, or if the leader seems slow.
        """
        if not self._membership.voters:
            return False
        link = self.link_health
        last = self._member.wal.last_index
        seems_slow = link.seems_slow(self.describe_voters(now), self._membership.quorum, now)
        if seems_slow or link.probed_index != last:
            link.probed_index = last
            link.record_probe(self._unacknowledged_bytes(), now, heartbeat_at)
            monitor.send_queued_probes(self._membership.voters, now)
        return seems_slow

    def _unacknowledged_bytes(self) -> int:
        """Return about how many bytes of entries and snapshots are under way to all members."""
        entries = self._member.wal.entries
        return sum(
            bytes_between(entries, peer.match_index + 1, peer.next_index)
            if peer.next_index > entries[0][1]
            else PIECE_BYTES
            for name, peer in self._membership.peers.items()
            if self._member.latencies.is_connected(name)
        )
