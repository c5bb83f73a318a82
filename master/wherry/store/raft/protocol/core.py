"""`RaftCore`: the Raft protocol of one member. It passes ticks and messages to its parts.

The path of a command:

1. `Proposals.add` queues it at the leader.
2. In the next tick, `Leader.append_queued` adds it to the log, and `Replication.send_appends`
   sends it.
3. The leader syncs its log, while each `Follower` appends the entry, syncs and acknowledges.
4. `Replication.on_ack` raises that follower's match index.
5. In the next tick, `Replication.advance_commit` commits the entry, and `_apply_committed` applies
   it and replies.

On a slow disk the log is synced in a thread, while heartbeats and their answers go on. Terms and
votes are always synced at once (ADR 190).
"""

import logging
from collections.abc import Callable
from typing import Final, Generic, TypeVar

from wherry.store.raft import health
from wherry.store.raft import message as msg
from wherry.store.raft.entry import COMMAND, CONFIGURATION, NOOP
from wherry.store.raft.latency_monitor import LatencyMonitor
from wherry.store.raft.protocol.election import Election
from wherry.store.raft.protocol.follower import Follower
from wherry.store.raft.protocol.leader import Leader
from wherry.store.raft.protocol.member import Member
from wherry.store.raft.protocol.membership import Membership
from wherry.store.raft.protocol.proposals import MAX_BATCH
from wherry.store.raft.snapshot import SnapshotHeader

log = logging.getLogger(__name__)
R = TypeVar("R")

_TAIL_BYTES: Final = 16 << 20  # behind the newest snapshot, for members that are a little late
_SOLE_VOTER_COMMIT_DEFERRALS: Final = 12
"""Seconds for which a sole voter's commit index waits to share a write (`Wal.save_commit`)."""


class RaftCore(Generic[R]):
    """Runs no task of its own: `RaftNode` calls `tick` and `receive`.

    Attributes:
        leading: This member's term of leadership; None while it does not lead.
        applied: The index of the last applied entry.
    """

    def __init__(self, member: Member, monitor: LatencyMonitor) -> None:
        self._member = member
        self._monitor = monitor
        self._wal = member.wal
        self.terms = member.terms
        self.membership = Membership(member)
        self.election = Election(member, self.membership)
        self.follower = Follower(member, self.membership, self.election)
        self.leading: Leader[R] | None = None
        self.applied = 1  # every log begins with the same empty entry
        self._save_commit_at = 0.0

    # ---- status

    @property
    def active_leader(self) -> str | None:
        """Return the leader's name, unless it has fallen silent or closed its connection.

        `Terms.leader` changes only with the term, and pre-vote keeps the term without a quorum.
        """
        silent_s = self._member.now() - self.election.heard_at
        if self.terms.is_leader or silent_s < 2 * self._member.election_max_s:
            return self.terms.leader
        return None

    @property
    def is_settled(self) -> bool:
        """Whether this member has a leader and has applied a commit index of the current term."""
        return (
            self.active_leader is not None
            and self.applied >= self._wal.commit
            and self._wal.term_at(self._wal.commit) == self.terms.term
        )

    def why_not_ready(self) -> health.NotReady | None:
        """Return why this member cannot be relied on for reads and events; None if it can."""
        member = self._member
        leader = self.active_leader
        now = member.now()
        if leader is None:
            return health.NotReady.NO_LEADER
        if not self.is_settled:
            return health.NotReady.CATCHING_UP
        if leading := self.leading:
            voters = leading.handover.describe_voters(now)
            return health.judge_leader(voters, self.membership.quorum, member.evidence_s)
        return health.judge_follower(
            behind_s=now - self.follower.evidence.current_at,
            unanswered_s=member.latencies.unanswered_s(leader, now),
            evidence_s=member.evidence_s,
        )

    # ---- ticks

    def tick(self) -> None:
        """Perform one tick: campaign, sync, acknowledge, commit, apply, append, send."""
        now = self._member.now()
        is_probe_due = now >= self._monitor.probe_at
        if is_probe_due:
            self._probe(now)
        self.election.tick(now)
        self._adopt_role()
        leading = self.leading
        is_alone = not self.membership.voters
        if leading and is_alone:
            leading.append_queued()  # so that a command takes one tick and not two
        self._member.syncer.sync()
        self.follower.flush_acks()
        if now >= self._save_commit_at:
            self._save_commit(now, is_alone=is_alone)
        if leading:
            leading.replication.advance_commit()
        self._apply_committed()
        if leading:
            leading.tick(self.applied, self._member.now(), has_probed=is_probe_due)
            self._adopt_role()
        if self._wal.fresh:
            self._clear_fresh_if_caught_up()

    def next_tick_time(self) -> float:
        """Return the loop time by which `tick` must be called even if no event occurs."""
        if self.leading:
            return self.leading.next_tick_time
        return min(self._monitor.probe_at, self.election.deadline)

    def _adopt_role(self) -> None:
        """Begin or end a term of leadership, if the member's role has changed."""
        name = self._member.config.name
        if self.terms.is_leader and self.leading is None:
            log.info("leading", extra={"member": name, "term": self.terms.term})
            self.leading = Leader(self._member, self.membership, self.election)
        elif not self.terms.is_leader and (former := self.leading):
            log.info("no longer the leader", extra={"member": name})
            self.leading = None
            self.membership.reset_progress()
            self.election.postpone()
            former.give_up_requests()

    def _probe(self, now: float) -> None:
        """Measure the round trip to all members, and adapt the election timeout."""
        voters = self.membership.voters
        leader = self.active_leader
        seems_slow = False
        if self.leading:
            heartbeat_at = self.leading.replication.heartbeat_at
            seems_slow = self.leading.handover.probe_link(self._monitor, heartbeat_at, now)
        elif leader and self._member.latencies.is_overdue(leader, now):
            # The leader's own request for a trial may be stuck on the link that is in doubt.
            self._monitor.start_trial(leader, now)
        self._monitor.probe(self.membership.peers, voters, now, wants_trial=seems_slow)
        self.election.store_longest_timeout(now)

    def _save_commit(self, now: float, *, is_alone: bool) -> None:
        # A sole voter's durable entries are all committed, so its commit index need not be on disk
        # soon. In a larger cluster it must be, to detect divergence after a restart; but on a slow
        # disk it is deferred once, because the next entry would wait for its fsync.
        self._save_commit_at = now + 1
        deferrals = 1 if self._member.latencies.is_disk_slow else 0
        self._wal.save_commit(_SOLE_VOTER_COMMIT_DEFERRALS if is_alone else deferrals)

    def _apply_committed(self) -> None:
        wal = self._wal
        first = self.applied + 1 - wal.entries[0][1]
        count = min(MAX_BATCH, wal.commit - self.applied)
        for entry, index, _ in wal.entries[first : first + count]:
            self.applied = index
            kind = entry[:1]
            if kind == COMMAND:
                result = self._member.owner.apply(entry[1:])
                if self.leading:
                    self.leading.proposals.finish(index, result)
            elif kind == CONFIGURATION:
                self._apply_configuration(index, entry[1:])
            elif kind != NOOP:
                raise AssertionError(f"entry {index} has a command of type {kind!r}")
        self.follower.evidence.record_applied(self.applied)
        if self.applied < wal.commit:
            self._member.owner.schedule_tick()

    def _apply_configuration(self, index: int, payload: bytes) -> None:
        membership = self.membership
        membership.commit(payload)
        members = [f"{m.key}:{m.id:x}{'?' if m.learner else ''}" for m in membership.agreed.members]
        log.info("members", extra={"members": members})
        if self.leading:
            self.leading.reconfiguration.on_applied(index)
        if self._wal.member_id in membership.agreed.removed:
            self.follower.on_removed(replaced=membership.is_still_member(self._member.config.name))

    def _clear_fresh_if_caught_up(self) -> None:
        """Let a fresh member's vote count fully, once it has caught up in the current term.

        A disk without a member id waits for the leader, which knows whether the member had another.
        """
        wal = self._wal
        is_current = 0 < self.terms.term == wal.term_at(wal.commit)
        if wal.member_id and self.election.guard.is_caught_up and is_current:
            wal.become_voter()

    # ---- messages and connections

    def receive(self, name: str, message: msg.Message) -> bool:
        """Handle a Raft message from the member `name`; return whether `tick` must follow."""
        needs_tick = True
        match message:
            case msg.Ack() | msg.SnapshotAck():
                needs_tick = self._on_ack(name, message)
            case msg.Append() | msg.Heartbeat() | msg.SnapshotChunk() | msg.Ping():
                standing = (self.terms.leader, self.terms.term)
                self.follower.receive(name, message, self.applied)
                is_idle = self._wal.is_durable and self._wal.commit == self.applied
                if is_idle and not self._wal.fresh:  # a heartbeat that changes nothing
                    self.follower.flush_acks()
                    needs_tick = standing != (self.terms.leader, self.terms.term)
            case msg.Probe() | msg.ProbeReply():
                needs_tick = self._on_probe(name, message)
            case msg.Removed(member_id, replaced):
                if member_id == self.membership.member_id:
                    self.follower.on_removed(replaced=replaced)
            case msg.Payload():
                raise AssertionError("payloads are for the layer above")
            case _:
                self.election.receive(name, message)
        self._adopt_role()
        return needs_tick

    def _on_ack(self, name: str, ack: msg.Ack | msg.SnapshotAck) -> bool:
        if ack.term > self.terms.term and name in self.membership.peers:
            self.election.receive(name, msg.StaleTerm(ack.term))
            return True
        if self.leading is None:
            return False
        has_news = self.leading.replication.on_ack(name, ack)
        self.leading.finish_reads(self.applied)  # at once: reads need no further tick
        return has_news or self.leading.handover.transfer is not None

    def _on_probe(self, name: str, message: msg.Probe | msg.ProbeReply) -> bool:
        now = self._member.now()
        self._monitor.receive(name, message, now)
        if self.leading and isinstance(message, msg.ProbeReply) and message.is_queued:
            self.leading.handover.link_health.record_answer(name, message.sent_at, now)
        return self._monitor.probe_at <= now

    def on_partial_message(self, name: str) -> None:
        """Count the first bytes of a large message as contact with the member `name`."""
        if self.leading and name in self.membership.peers:
            self.membership.peers[name].heard_at = self._member.now()
        elif self.terms.leader == name:
            self.election.on_leader_contact()

    def on_disconnected(self, name: str) -> None:
        """End a snapshot transfer to `name`: it will begin again with the newest snapshot."""
        if peer := self.membership.peers.get(name):
            peer.snapshot = None

    def on_blocked(self, seconds: float) -> None:
        """Do not count a long fsync in the event loop as silence of the others.

        When shared storage stalls, all members stand still at once, and none has heard another.
        """
        if seconds > self._member.config.heartbeat_s:
            self.election.deadline += seconds
            for peer in self.membership.peers.values():
                peer.heard_at += seconds

    # ---- snapshots

    def install_snapshot(self, header: SnapshotHeader, replace_state: Callable[[], None]) -> bool:
        """Replace state and log by a durable snapshot; False if the state is already newer."""
        if header.index <= self.applied:
            return False
        replace_state()
        if self._wal.term_at(header.index) != header.term:
            self._wal.reset(header.index, header.term)
        self.resume_from_snapshot(header)
        return True

    def resume_from_snapshot(self, header: SnapshotHeader) -> None:
        """Go on from the snapshot that the state machine was restored from."""
        self.membership.restore(header.members_index, header.members)
        self.applied = header.index
        self._wal.commit = max(self._wal.commit, header.index)

    def acknowledge_snapshot(self, leader: str, next_index: int) -> None:
        """Acknowledge an installed snapshot, so that the leader continues at `next_index`."""
        self.follower.acknowledge(leader, next_index)
        self._member.owner.schedule_tick()

    def drop_entries_before(self, index: int) -> None:
        """Free the entries that the snapshot at `index` covers, unless a transfer needs them."""
        peers = self.membership.peers.values()
        being_sent = [peer.snapshot.id.index for peer in peers if peer.snapshot is not None]
        self._wal.free_memory_before(min([index, *being_sent]), _TAIL_BYTES)
