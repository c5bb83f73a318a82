"""`Leader`: one term of leadership, with the commands and reads that wait in it.

The object is made when the member wins an election, and dropped when it ceases to lead. So nothing
that waits or was measured in one term can be mistaken for a later term's.
"""

from dataclasses import dataclass
from typing import Generic, TypeVar

from wherry.store.raft.entry import COMMAND
from wherry.store.raft.protocol.election import Election
from wherry.store.raft.protocol.handover import Handover
from wherry.store.raft.protocol.member import Member
from wherry.store.raft.protocol.membership import Membership
from wherry.store.raft.protocol.proposals import Proposals
from wherry.store.raft.protocol.read_rounds import ReadReply, ReadRounds
from wherry.store.raft.protocol.reconfiguration import Reconfiguration
from wherry.store.raft.protocol.replication import Replication

R = TypeVar("R")


@dataclass(frozen=True, slots=True)
class FollowerTerm:
    """The name and Raft term (0: unknown) of the follower that forwarded a read request.

    If that is still the leader's term, and the two are a majority (two of three), no other leader
    can have been elected before the request. The leader then needs no heartbeat round (ADR 8).
    """

    member: str
    term: int


class Leader(Generic[R]):
    """Appends commands, answers ReadIndex requests, and resigns without a quorum."""

    def __init__(self, member: Member, membership: Membership, election: Election) -> None:
        self._member = member
        self._membership = membership
        self._wal = member.wal
        self.proposals = Proposals[R]()
        self._reads = ReadRounds()
        self.replication = Replication(member, membership, self._reads)
        self.reconfiguration = Reconfiguration(member, membership, self.replication)
        self.handover = Handover(member, membership, election)
        self._told_commit = 0  # the commit index that was last sent to the followers
        self.replication.send_appends()

    def tick(self, applied: int, now: float, *, has_probed: bool) -> None:
        """Do the leader's part of a tick, after the committed entries were applied."""
        if self._member.is_disk_hung and self._membership.voters:
            self.handover.resign("this member's disk hangs")
            return
        if not self._hears_quorum(now):
            self.handover.resign("this member does not hear a quorum")
            return
        self._append_and_send(now)
        self.finish_reads(applied)
        self.handover.continue_transfer(now)
        self.reconfiguration.replace_and_promote(now)
        if has_probed or self._member.latencies.is_disk_slow:
            self.handover.leave_if_slow(now)

    @property
    def next_tick_time(self) -> float:
        transfer = self.handover.transfer
        heartbeat_at = self.replication.heartbeat_at
        return heartbeat_at if transfer is None else min(heartbeat_at, transfer.ends_at)

    def _hears_quorum(self, now: float) -> bool:
        """Check-quorum (thesis, 6.2): whether a majority was heard within an election timeout."""
        since = now - self._member.election_max_s
        heard = sum(peer.heard_at > since for peer in self._membership.voters.values())
        return 1 + heard >= self._membership.quorum

    def give_up_requests(self) -> None:
        """Answer all that waits, so that its clients turn to the next leader."""
        self.reconfiguration.give_up()
        self.proposals.give_up()
        self._reads.refuse_all()

    # ---- commands

    def append_queued(self) -> bool:
        """Append a batch of the queued commands; return whether there was one."""
        if self.handover.transfer is not None or not self.proposals.has_queued:
            return False
        for command in self.proposals.take_batch(self._wal.last_index + 1):
            self.replication.append(COMMAND + command)
        return True

    def _append_and_send(self, now: float) -> None:
        """Append queued commands, and send them to each follower in one message.

        The next tick syncs this member's own log, after the messages have left, so that the disks
        of leader and followers work at the same time.
        """
        has_appended = self.append_queued()
        has_reads = self._begin_reads()
        is_due = self._wal.commit != self._told_commit or now > self.replication.heartbeat_at
        if has_appended or has_reads or is_due:
            self._told_commit = self._wal.commit
            self.replication.send_appends()
        if has_appended:
            self._member.owner.tick_after_sending()

    # ---- reads

    def read_index(self, reply: ReadReply, follower: FollowerTerm | None) -> None:
        """Give `reply` the index that must be applied before a linearizable read (thesis, 6.4)."""
        if follower is not None and self._forms_quorum_with(follower):
            reply(self._wal.commit)
        else:
            self._reads.add(reply)
            self._member.owner.schedule_tick()

    def _forms_quorum_with(self, follower: FollowerTerm) -> bool:
        """Whether `follower` is in this leader's term, and the two together are a majority."""
        peer = self._membership.voters.get(follower.member)
        return (
            follower.term == self.replication.term
            and peer is not None
            and not peer.is_fresh
            and self._membership.quorum <= 2
            and self.replication.has_committed
        )

    def _begin_reads(self) -> bool:
        """Start a round of heartbeats for queued reads, once an entry of this term is committed."""
        return self.replication.has_committed and self._reads.begin(self._wal.commit)

    def finish_reads(self, applied: int) -> None:
        voters = self._membership.voters.values()
        self._reads.finish((peer.confirmed_round for peer in voters), applied)
