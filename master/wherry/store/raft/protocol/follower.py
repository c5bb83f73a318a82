"""Replication on a follower: it compares the leader's entries with its log, and acknowledges.

`log_matching.py` decides what happens to the entries. A follower acknowledges only what is durable,
and names the term, so that a late acknowledgement of an old term is ignored. It commits only
entries that it has compared with the leader's.

**A rolled-back disk**, restored from a backup or a VM snapshot, has lost entries as a new disk has,
but nothing on it shows that. So every member remembers how far the logs of the others are known to
reach, and as leader it sends that index in each message (`held`). A follower whose log ends before
it is fresh until it has caught up; if its id was replaced meanwhile, it also asks for a new one.
Until a leader has reached the member nobody can know, so `RollbackGuard` covers the time after a
start. `divergence.py` handles the rest.
"""

import logging

from wherry.store.raft import message as msg
from wherry.store.raft.divergence import DivergedError, cluster_moved_on_error, first_conflict_index
from wherry.store.raft.health import CommitEvidence
from wherry.store.raft.protocol.acks import AckQueue
from wherry.store.raft.protocol.election import Election
from wherry.store.raft.protocol.log_matching import AppendMissing, RejectEntries, match_entries
from wherry.store.raft.protocol.member import Member
from wherry.store.raft.protocol.membership import Membership

log = logging.getLogger(__name__)

LeaderMessage = msg.Append | msg.Heartbeat | msg.SnapshotChunk | msg.Ping


class Follower:
    """Handles the messages of leaders.

    Attributes:
        evidence: When this member last had everything that its leader had committed.
        room: The free space on this member's disk, which its acknowledgements report.
    """

    def __init__(self, member: Member, membership: Membership, election: Election) -> None:
        self._member = member
        self._membership = membership
        self._election = election
        self._terms = member.terms
        self._wal = member.wal
        self.evidence = CommitEvidence(member.evidence_s)
        self.room = msg.DiskSpaceLevel.ENOUGH
        self._acks = AckQueue()
        self._heard_round = (0, 0)  # a term, and the newest ReadIndex round of its leader
        self._matched = ("", 0, 0)  # a leader, its term, and up to where this log matches its log

    def receive(self, leader: str, message: LeaderMessage, applied: int) -> None:
        """Handle a message of `leader`, which this log may not list yet.

        Raises:
            DivergedError: this member has committed what the leader does not have.
        """
        if message.term < self._terms.term:
            self._member.link.send(leader, msg.StaleTerm(self._terms.term))
            return
        self._detect_divergence(leader, message)
        self._terms.follow(leader, message.term)
        self._election.on_leader_contact()
        self._heard_round = max(self._heard_round, (message.term, message.read))
        match message:
            case msg.Append():
                self._on_append(leader, message)
                self.evidence.record_announcement(message.commit, applied, self._election.heard_at)
            case msg.Ping():
                self._on_ping(leader, message)
                self.evidence.record_announcement(message.commit, applied, self._election.heard_at)
            case msg.SnapshotChunk():
                self._member.owner.receive_snapshot(leader, message)
            case msg.Heartbeat():
                # The leader's log has everything that is committed here. This repeats the
                # acknowledgement of an installed snapshot, in case it was lost.
                self.acknowledge(leader, self._wal.commit + 1)

    def _on_append(self, leader: str, message: msg.Append) -> None:
        wal = self._wal
        decision = match_entries(
            wal,
            commit=wal.commit,
            last=wal.last_index,
            prev_index=message.prev_index,
            prev_term=message.prev_term,
            terms=[entry[2] for entry in message.entries],
        )
        if isinstance(decision, RejectEntries):
            self._queue_ack(leader, decision.next_index, message.read, reset=True)
            return
        if isinstance(decision, AppendMissing):
            if decision.prev_index < wal.last_index:
                wal.truncate_from(decision.prev_index + 1)
            for entry in message.entries[decision.skip :]:
                wal.append(*entry)
            self._membership.adopt_latest()
        matched = max(wal.commit, message.prev_index + len(message.entries))
        self._matched = (leader, message.term, matched)
        self._commit_matched(message.commit)
        self.acknowledge(leader, matched + 1)
        guard = self._election.guard
        if not guard.is_caught_up and wal.commit >= message.commit:
            is_complete = wal.last_index >= message.held
            guard.is_caught_up = is_complete and wal.term_at(wal.commit) == message.term

    def _on_ping(self, leader: str, ping: msg.Ping) -> None:
        # A ping compares no log, so it commits only what an earlier message has matched.
        if self._matched[:2] == (leader, ping.term):
            self._commit_matched(ping.commit)
        # Neither a success nor a rejection: this only shows that the member is alive.
        self._queue_ack(leader, 0, self._round)

    def _commit_matched(self, leader_commit: int) -> None:
        self._wal.commit = max(self._wal.commit, min(leader_commit, self._matched[2]))

    # ---- acknowledgements

    @property
    def _round(self) -> int:
        term, number = self._heard_round
        return number if term == self._terms.term else 0

    def acknowledge(self, leader: str, next_index: int) -> None:
        """Queue the word that this log matches the leader's up to the entry before `next_index`."""
        self._queue_ack(leader, next_index, self._round, success=True)

    def _queue_ack(
        self, leader: str, next_index: int, read: int, *, success: bool = False, reset: bool = False
    ) -> None:
        own_id = self._membership.member_id
        ack = msg.Ack(
            self._terms.term, read, next_index, success, reset, self._wal.fresh, own_id, self.room
        )
        self._acks.add(leader, ack)

    def flush_acks(self) -> None:
        """Send the queued acknowledgements, as far as the log is durable."""
        if self._acks.is_empty:
            return
        term = self._terms.term
        durable = self._wal.durable_index
        if waiting := self._acks.take_held_back(term, durable):
            self.acknowledge(waiting.leader, waiting.next_index)
        if not self._member.is_disk_hung:
            for leader, ack in self._acks.take(term, durable):
                self._member.link.send(leader, ack)

    # ---- disks that went back

    def _detect_divergence(self, leader: str, message: LeaderMessage) -> None:
        wal = self._wal
        config = self._member.config
        membership = self._membership
        if self._terms.is_leader and not membership.voters:
            # Another leader exists, so the others have changed the membership without this member.
            raise cluster_moved_on_error(config.name, config.cluster, leader, membership.latest[1])
        if isinstance(message, msg.Append):
            index = first_conflict_index(wal.entries, wal.commit, message)
            if index is not None:
                raise DivergedError(
                    f"the log of {config.name} differs at entry {index} from that of the "
                    f"leader {leader}: a master was rolled back, and an election followed",
                    config.cluster,
                    membership.committed_members or membership.configuration_at(0)[1],
                )
            if peer := membership.peers.get(leader):  # a leader's disk has what it commits
                peer.held_index = max(peer.held_index, message.commit)
        if wal.last_index < message.held and not wal.fresh:
            self._mark_rolled_back(
                f"its log ends at entry {wal.last_index}, and had reached {message.held}"
            )

    def on_removed(self, *, replaced: bool) -> None:
        """React to the removal of this member's id: ask for a new one if `replaced`, else stop."""
        if replaced and not self._terms.is_leader:
            new_id = self._member.rng.getrandbits(63) | 1
            self._mark_rolled_back("its member id was replaced since", new_id)
        else:
            self._member.owner.on_removed()

    def _mark_rolled_back(self, why: str, new_id: int = 0) -> None:
        log.warning("this member's directory is an older copy: %s; it catches up", why)
        self._wal.mark_data_lost(new_id)
        self._election.guard.is_caught_up = False
        self._acks = AckQueue()
