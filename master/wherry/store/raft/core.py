"""One Raft member, with elections and replication: PySyncObj 0.3.17, its unsafe parts replaced.

PySyncObj keeps terms, votes, roles, nextIndex, matchIndex and the commit rule. Everything
that its own version does unsafely (measured: docs/adr/0001) is replaced, through its public
`transportClass` and by overriding private methods:

    PySyncObj                                 replaced by
    ---------                                 -----------
    journal without fsync or checksums        `Wal`; no ack and no commit before `sync`
    pickle on every wire, and in commands     typed messages; commands are opaque bytes
    deletes matching entries                  `match_entries`
    sends as long as its heartbeat lasts      `_send_entries`, `_send_snapshot`
    acks without a term; rewinds nextIndex    `_on_ack`
    silence towards a stale leader            `StaleTerm`
    commits over an unmatched log             commit indexes are clamped to what matched
    counts the leader's unsynced entries      `_limit_commit_to_durable`
    no pre-vote, 30 s of deposed leadership   `_start_pre_vote`; check-quorum in 1 s
    membership pickled, without learners      `change_members`
    no linearizable reads                     ReadIndex: `read_index`
    exceptions in apply retried for ever      fail-stop
    forks to dump, pickles the dump           `snapshot.py`
    own thread and poller                     driven by `RaftNode` in the event loop
    `random`, the system's monotonic clock    an injected `Random`, the loop's time

`syncobj.py` is the only module that knows PySyncObj's name-mangled attributes. This one overrides
two of its methods, `_onTick` and `_checkCommandsToApply`, and exchanges message dicts with it.

**The path of a command.** PySyncObj's `_onTick` campaigns if the election deadline has passed,
advances a leader's commit index, and then calls `_apply_committed` and `_checkCommandsToApply`.

1. `propose` queues the command.
2. In the next tick, `_append_queued` adds it to the log, and `_send_appends` sends it.
3. The leader syncs its log, while each follower runs `_on_append`, syncs and acknowledges.
4. `_process_ack` raises the follower's match index.
5. In the next tick PySyncObj commits the entry, and `_apply_committed` applies it and replies.

**Elections.** A member raises its term only after a majority has said that it would vote for it
(pre-vote), and members do not say so while they hear a leader. So a member that was cut off, or
that receives nothing, does not disturb the others when it comes back.

A member is *fresh* (`wal.py`) while its disk is new or was rolled back. It may have acknowledged
entries, or voted, and forgotten it. Its vote counts only if all members vote, because then no
member can have more entries than the candidate. The first leader of a new cluster is elected in
this way, because all members are fresh. "All members" includes those that the fresh member learned
of when it joined (`Wal.base`), since a candidate's log may be old and list fewer. Example: b and c
of a, b, c get new disks, and a is down. If b and c alone could elect a leader, an entry that a and
b had acknowledged would be lost; so they wait for a.

**A rolled-back disk**, restored from a backup or a VM snapshot, has lost entries as a new disk has,
but nothing on it shows that. So every member remembers how far the logs of the others are known to
reach, and as leader it sends that index in each message (`held`). A follower whose log ends before
it is fresh until it has caught up; if its id was replaced meanwhile, it also asks for a new one.
Until a leader has reached the member nobody can know, so `timers.RollbackGuard` covers the time
after a start. `divergence.py` handles the rest.

**Replication.** `log_matching.py` decides what a follower does with entries. A follower
acknowledges only what is durable, and names the term, so that a late acknowledgement of an old term
is ignored. A follower commits only entries that it has compared with the leader's.

**Slow links and disks** (ADR 190). A `Ping` overtakes entries, and the bytes of an incomplete
message count as contact. On a slow disk the log is synced in a thread, while heartbeats and their
answers go on. Terms and votes are always synced at once. The core only carries out what
`latency.py` (the election timeout), `health.py` (handing over, readiness) and `timers.py` decide.

**Members** change one at a time, by entries of the log:

* The newest configuration in the log is in force from the moment that it is appended, and no
  longer when it is cut off (`_adopt_latest_configuration`; Raft's thesis, 4.1).
* A leader changes it only when an entry of its own term and the previous change are both committed.
  Without the first condition, two leaders could commit with majorities that do not overlap.
* A leader never removes itself: it transfers leadership before (`Replica`). So a leader is a voter.
* Learners are among `_peers`, which are sent everything, and not among `_other_voters`, by which
  PySyncObj counts.
* A member has a name, which stays, and an id, which belongs to its disk. The leader recognises a
  new disk by another id under a known name. It makes the member a learner under that id, and a
  voter when it has caught up.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from random import Random
from typing import Any, Final, Generic, TypeVar

import msgspec

from wherry.store.members.membership import (
    UNHEALTHY,
    Change,
    MemberConfiguration,
    MemberError,
    MemberInfo,
    PromoteMember,
    ReplaceMember,
    ReplicationProgress,
    apply_change,
    decode,
    encode,
    initial_configuration,
    with_peer_addresses,
)
from wherry.store.raft import health
from wherry.store.raft import message as msg
from wherry.store.raft.acks import AckQueue
from wherry.store.raft.divergence import (
    DivergedError,
    cluster_moved_on_error,
    entry_checksum,
    first_conflict_index,
    lacks_membership_change,
)
from wherry.store.raft.entry import CONFIGURATION, NOOP, batch_from, bytes_between
from wherry.store.raft.latency_monitor import LatencyMonitor
from wherry.store.raft.log_matching import (
    AlreadyMatched,
    AppendMissing,
    RejectEntries,
    match_entries,
)
from wherry.store.raft.proposals import MAX_BATCH, Proposals, Reply
from wherry.store.raft.read_rounds import ReadReply, ReadRounds
from wherry.store.raft.snapshot import PIECE_BYTES, SnapshotHeader
from wherry.store.raft.state_machine import NoResult, RaftConfig
from wherry.store.raft.syncobj import CoreOwner, Member, SyncObjMember, loop_time
from wherry.store.raft.timers import LeadershipTransfer, PingTimer, RollbackGuard
from wherry.store.raft.transfer import SnapshotTransfers
from wherry.store.raft.wal import Wal
from wherry.store.raft.wal_syncer import WalSyncer

log = logging.getLogger(__name__)
R = TypeVar("R")

COMMAND: Final = b"\x10"  # our type byte; PySyncObj's own are 0 to 3
_TAIL_BYTES: Final = 16 << 20  # behind the newest snapshot, for members that are a little late
_MAX_APPEND_BYTES: Final = 512 << 10  # a broken connection loses the message that is under way
_SOLE_VOTER_COMMIT_DEFERRALS: Final = 12
"""Seconds for which a sole voter's commit index waits to share a write (`Wal.save_commit`)."""
_LOOK_S: Final = 0.1  # how often the leader tries to replace and promote members with new disks
MembersReply = Callable[[tuple[MemberInfo, ...] | MemberError | NoResult], None]


@dataclass(frozen=True, slots=True)
class FollowerTerm:
    """The name and Raft term (0: unknown) of the follower that forwarded a read request.

    If that is still the leader's term, and the two are a majority (two of three), no other leader
    can have been elected before the request. The leader then needs no heartbeat round (ADR 8).
    """

    member: str
    term: int


def initial_membership(config: RaftConfig) -> bytes:
    """Return the encoded membership with which a member with an empty disk starts."""
    if config.joined is not None:
        return config.joined.encoded_membership
    return encode(initial_configuration(config.cluster, config.members, config.peers))


class RaftCore(SyncObjMember, Generic[R]):
    """The Raft protocol of one member: elections, replication, membership and ReadIndex.

    It runs no task of its own: `RaftNode` calls `tick` and `receive`.
    """

    def __init__(
        self,
        config: RaftConfig,
        wal: Wal,
        transfers: SnapshotTransfers,
        owner: CoreOwner[R],
        rng: Random,
        syncer: WalSyncer,
        monitor: LatencyMonitor,
    ) -> None:
        self._syncer = syncer
        self._monitor = monitor
        # Commands and reads.
        self._proposals = Proposals[R]()
        self._reads = ReadRounds()
        self._told = 0  # the commit index that was last sent to followers
        self._standing = (False, 0)  # whether this member leads, in which term
        self._leader_transfer: LeadershipTransfer | None = None
        # Health.
        self._loop = asyncio.get_running_loop()  # /metrics reads `active_leader` in another thread
        self._evidence_s = max(health.EVIDENCE_S, config.election_min_s)
        self._evidence = health.CommitEvidence(self._evidence_s)
        self._disk_health = health.DiskHealth(config.election_min_s, loop_time())
        self._link_health = health.LinkHealth(config.election_min_s)
        # Members.
        addresses = dict(zip(config.members, config.peers, strict=False))
        first = with_peer_addresses(decode(wal.base or initial_membership(config)), addresses)
        # The next two are (log index, encoding). The base is the initial membership, or that of a
        # restored snapshot. The latest is the newest in the log, or else the base.
        self._base_membership: tuple[int, bytes] = (0, encode(first))
        self._latest_membership: tuple[int, bytes] = (-1, b"")
        self.configuration = first  # the latest, decoded; in force even before it is committed
        self.agreed = first  # the newest that is applied
        self._changing: tuple[int, int, MembersReply] | None = None  # index, term
        self._proposed_ids: dict[str, int] = {}  # by name: the id that a member's new disk asks for
        self._acked_ids: dict[str, int] = {}  # by name: the id in a member's acks of this term
        self._fresh_peers: set[Member] = set()  # the members whose last ack said `fresh`
        self._look_again_at = 0.0
        self._held_index: dict[str, int] = {}  # by name: a committed index that the member has had
        self.room = msg.DiskSpaceLevel.ENOUGH  # on this member's disk ...
        self._rooms: dict[Member, msg.DiskSpaceLevel] = {}  # ... and on those of its followers
        # Entries and acknowledgements.
        self._snapshot_transfers = transfers
        self._heard_read: tuple[int, int] = (0, 0)  # term, number: returned in acks
        self._acks = AckQueue()
        self._rewound_in: dict[Member, int] = {}  # the round in which nextIndex last went back
        self._pings: dict[Member, PingTimer] = {}
        # (leader, term, index): this log matches that leader's log of that term up to the index.
        self._matched = (Member(""), 0, 0)
        self._commit_before_tick = 0
        # Elections.
        self._heard_at = float("-inf")  # time of the last message of a leader
        self._pre_term = 0
        self._pre_votes: dict[Member, msg.PreVoteGranted] = {}
        self._unanimous = False  # this campaign needs the votes of all members
        self._votes: set[Member] = set()  # votes for this candidate in this term ...
        self._counted: set[Member] = set()  # ... and those that were passed to PySyncObj
        self._won_pre_vote = False  # lets the next tick, and only that one, begin a campaign
        self._guard = RollbackGuard(config.election_min_s, config.election_max_s)
        self._candidate_log = (0, 0)  # index and term of the last entry of the last candidate
        super().__init__(config, wal, owner, rng, monitor.latencies)
        self._adopt_latest_configuration()

    # ---- status and requests, passed on by RaftNode

    @property
    def active_leader(self) -> str | None:
        """Return the leader's name, unless it has fallen silent or closed its connection.

        `leader` changes only with the term, and pre-vote keeps the term while there is no quorum.
        """
        if self.is_leader or self._loop.time() - self._heard_at < 2 * self._election_max_s:
            return self.leader
        return None

    @property
    def is_settled(self) -> bool:
        """Whether this member has a leader and has applied a commit index of the current term."""
        return (
            self.active_leader is not None
            and self.applied >= self.commit_index
            and self._wal.term_at(self.commit_index) == self.term
        )

    def why_not_ready(self) -> health.NotReady | None:
        """Return why this member cannot be relied on for reads and events; None if it can."""
        leader = self.active_leader
        now = self._loop.time()
        if leader is None:
            return health.NotReady.NO_LEADER
        if not self.is_settled:
            return health.NotReady.CATCHING_UP
        if self.is_leader:
            return health.judge_leader(self._voter_health(now), self._quorum, self._evidence_s)
        return health.judge_follower(
            behind_s=now - self._evidence.current_at,
            unanswered_s=self._latencies.unanswered_s(leader, now),
            evidence_s=self._evidence_s,
        )

    def propose(self, command: bytes, reply: Reply[R]) -> None:
        """Queue a command for the log; `reply` gets its result once applied, or a `NoResult`."""
        if self.is_leader:
            self._proposals.add(command, reply)
        else:
            reply(NoResult.NOT_LEADER)

    def read_index(self, reply: ReadReply, follower: FollowerTerm | None = None) -> bool:
        """Run ReadIndex: give `reply` the index to apply before a linearizable read.

        Return True if the request waits for a heartbeat round, which a `follower` in the leader's
        term can make unnecessary.
        """
        if not self.is_leader:
            reply(NoResult.NOT_LEADER)
        elif follower is not None and self._forms_quorum_with(follower):
            reply(self.commit_index)
        else:
            self._reads.add(reply)
            return True
        return False

    def _forms_quorum_with(self, follower: FollowerTerm) -> bool:
        """Whether `follower` is in this leader's term, and the two together are a majority."""
        node = self._peers.get(follower.member)
        return (
            follower.term == self.term
            and node in self._other_voters
            and node not in self._fresh_peers
            and len(self._other_voters) <= 2  # two of three
            and self.commit_index >= self._noop_index
        )

    def transfer_leadership(self, to: str | None = None, extra_s: float = 0.0) -> bool:
        """Start a leadership transfer to the voter `to`, or to the most up-to-date voter.

        Return False if this member does not lead or no voter qualifies. Nothing is appended during
        the transfer, so that the successor has the whole log when it campaigns. A leader with a
        slow link allows `extra_s` more for that.
        """
        successor = self._choose_successor(to)
        if not self.is_leader or successor is None:
            return False
        ends_at = loop_time() + self._election_min_s + extra_s
        self._leader_transfer = LeadershipTransfer(successor.id, ends_at, is_link_slow=extra_s > 0)
        self._drive_leader_transfer()
        return True

    def _choose_successor(self, name: str | None = None) -> Member | None:
        """Return the voter `name`, or else the most up-to-date voter; None if it cannot lead."""
        ready = [
            node
            for node in self._connected_members & self._other_voters
            if name in (None, node.id) and node not in self._fresh_peers
        ]
        return min(ready, key=lambda n: (-self._match_index.get(n, 0), str(n.id)), default=None)

    def _force_leader_transfer(self) -> bool:
        """End a slow leader's transfer by an election, although entries are still under way.

        The link may have become narrower since the transfer began. A leader that went on would
        queue even more entries, and while those trickle in, no follower campaigns by itself.
        The entries that the successor lacks are not committed, so their clients send them again.

        Return False if no such transfer is under way, or no voter has all committed entries.
        """
        transfer = self._leader_transfer
        if transfer is None or not transfer.is_link_slow:
            return False
        successor = self._choose_successor()
        if successor is None or self._match_index.get(successor, 0) < self.commit_index:
            return False
        self._send(successor, msg.TimeoutNow(self.term))
        # Still append nothing, until the election has had its time.
        self._leader_transfer = LeadershipTransfer(successor.id, loop_time() + self._election_min_s)
        return True

    def _drive_leader_transfer(self) -> None:
        transfer = self._leader_transfer
        if transfer is None:
            return
        now = loop_time()
        node = Member(transfer.successor)
        if now > transfer.ends_at or node not in self._other_voters:
            if not self._force_leader_transfer():
                self._leader_transfer = None
            self._owner.schedule_tick()
        elif self._match_index.get(node, 0) == self.last_index and transfer.take_timeout_now_turn(
            self._config.heartbeat_s, now
        ):
            self._send(node, msg.TimeoutNow(self.term))

    def _hand_over_if_slow(self, now: float, *, has_probed: bool) -> None:
        """Transfer leadership if a quorum would be much faster without this leader."""
        is_in_doubt = has_probed or self._latencies.is_disk_slow
        if not (is_in_doubt and self.is_leader) or self._leader_transfer is not None:
            return
        voters = self._voter_health(now)
        durable = self._wal.durable_index
        handover = self._disk_health.judge(
            voters, self._quorum, last=self.last_index, durable=durable, now=now
        ) or self._link_health.judge(voters, self._quorum, now)
        if handover is not None and self.transfer_leadership(handover.to, handover.extra_s):
            log.warning("transferring leadership: %s", handover.why)

    def _probe(self, now: float) -> None:
        """Measure the round trip to all members.

        A leader that has appended entries, or seems slow, also sends probes that wait behind the
        entries in its connections' send queues (`health.py`).
        """
        seems_slow = False
        if self.is_leader and self._other_voters:
            link = self._link_health
            seems_slow = link.seems_slow(self._voter_health(now), self._quorum, now)
            if seems_slow or link.probed_index != self.last_index:
                link.probed_index = self.last_index
                link.record_probe(self._unacknowledged_bytes(), now, self._heartbeat_at)
                self._monitor.send_queued_probes(sorted(self._other_voter_names), now)
        self._monitor.probe(self._peers, self._other_voter_names, now, wants_trial=seems_slow)
        self._update_check_quorum_timeout()
        self._store_election_timeout(now)

    def _unacknowledged_bytes(self) -> int:
        """Return about how many bytes of entries and snapshots are under way to all members."""
        return sum(
            bytes_between(self._wal.entries, self._match_index[node] + 1, self._next_index[node])
            if self._next_index[node] > self._wal.entries[0][1]
            else PIECE_BYTES
            for node in self._connected_members & set(self._peers.values())
        )

    def _voter_health(self, now: float) -> list[health.Voter]:
        """Return what this leader knows of the other voters, except those with a new disk."""
        nodes = self._other_voters - self._fresh_peers
        matched = {node.id: self._match_index.get(node, 0) for node in nodes}
        silent_s = {node.id: now - self._last_response.get(node, -math.inf) for node in nodes}
        return health.describe_voters(matched, silent_s, self._latencies)

    @property
    def _quorum(self) -> int:
        return (len(self._other_voters) + 1) // 2 + 1

    # ---- driven by RaftNode

    def tick(self) -> None:
        """Perform one tick: sync, acknowledge, commit, apply, append, send.

        The only voter of a cluster appends first, so that a command takes one tick and not two.
        """
        now = loop_time()
        self._guard.record_tick(now)
        is_probe_due = now >= self._monitor.probe_at
        if is_probe_due:
            self._probe(now)
        alone = self.is_leader and not self._other_voters
        # A sole voter's durable entries are all committed, so its commit index need not be on disk
        # soon. In a larger cluster it must be, to detect divergence after a restart; but on a slow
        # disk it is deferred once, because the next entry would wait for its fsync.
        deferrals = 1 if self._latencies.is_disk_slow else 0
        self._wal.commit_deferrals = _SOLE_VOTER_COMMIT_DEFERRALS if alone else deferrals
        if alone:
            self._append_queued()
        self._sync_log()
        self._flush_acks()
        self._onTick(0.0)
        self._handle_leadership_change()
        self._clear_fresh_if_caught_up()
        self._evidence.record_applied(self.applied)
        self._hand_over_if_slow(now, has_probed=is_probe_due)
        self._drive_leader_transfer()
        self._replace_and_promote_members()

    def _sync_log(self) -> None:
        self._syncer.sync()

    def next_tick_time(self) -> float:
        """Return the loop time by which `tick` must be called even if no event occurs.

        Every event (a message, a command, a connection) is followed by a tick anyway.
        """
        if self.is_leader:
            # That tick also checks the quorum, and replaces members with new disks.
            if self._leader_transfer is None:
                return self._heartbeat_at
            return min(self._heartbeat_at, self._leader_transfer.ends_at)
        latest = self._monitor.probe_at
        return min(latest, self._election_deadline) if self._voter else latest

    def on_connected(self, name: str) -> None:
        """Record that the connection to the member `name` is up."""
        self._transport.connected(Member(name))
        self._monitor.on_connected(name, loop_time())

    def on_disconnected(self, name: str) -> None:
        """Record that the connection to the member `name` is down; end its snapshot transfer."""
        self._transport.disconnected(Member(name))
        self._snapshot_transfers.stop(name)
        self._latencies.on_disconnected(name)

    def on_blocked(self, seconds: float) -> None:
        """Do not count a long fsync in the event loop as silence of the others.

        When shared storage stalls, all members stand still at once, and none has heard another.
        """
        if seconds > self._config.heartbeat_s:
            self._election_deadline += seconds
            for node in self._last_response:
                self._last_response[node] += seconds

    def on_partial_message(self, name: str) -> None:
        """Count the first bytes of a large message as contact with the member `name`."""
        if self.is_leader and name in self._peers:
            self._last_response[self._peers[name]] = loop_time()
        elif self.leader == name and not (self._is_transfer_target or self._won_pre_vote):
            self._heard_at = loop_time()
            self._postpone_campaign()

    def receive(self, name: str, message: msg.Message) -> bool:
        """Handle a Raft message from the member `name`; return whether `tick` must follow.

        A heartbeat that changes nothing needs no tick. The sender may be unknown to this log.
        """
        if isinstance(message, msg.Probe | msg.ProbeReply):
            self._monitor.receive(name, message, loop_time())
            if isinstance(message, msg.ProbeReply) and message.is_queued:
                self._link_health.record_answer(name, message.sent_at, loop_time())
            return self._monitor.probe_at <= loop_time()
        node = self._peers.get(name) or Member(name)
        before = self._replication_position(node)
        match message:
            case msg.Append():
                self._on_append(node, message)
                self._adopt_latest_configuration()
            case msg.Ack():
                self._on_ack(node, message)
            case msg.Heartbeat() | msg.SnapshotChunk() | msg.Ping():
                self._on_message_without_log(node, message)
            case msg.SnapshotAck():
                self._on_snapshot_ack(node, message)
            case msg.PreVote() | msg.PreVoteGranted() | msg.RequestVote() | msg.Vote():
                self._on_election_message(node, message)
            case msg.StaleTerm() | msg.TimeoutNow() | msg.Removed():
                self._on_control_message(node, message)
            case msg.Payload():
                raise AssertionError("payloads are for the layer above")
        self._handle_leadership_change()
        if isinstance(message, msg.Ack):
            self._finish_reads()  # at once: reads need no further round
        is_handled = self._handle_without_tick(message)
        return not is_handled or self._replication_position(node) != before

    def _replication_position(self, node: Member) -> tuple[str | None, int, int, int]:
        # An ack at or below the commit index commits nothing, so it does not count as a change.
        matched = max(self._match_index.get(node, 0), self.commit_index)
        return self.leader, self.term, self.commit_index, matched

    def _handle_without_tick(self, message: msg.Message) -> bool:
        """Return True if `message` is a routine `Ack` or an empty `Append` that needs no tick.

        Such an `Append` is acknowledged here, since no tick will do it.
        """
        if isinstance(message, msg.Ack):
            return self.is_leader and not (message.reset or self._leader_transfer)
        if not isinstance(message, msg.Append) or message.entries:
            return False
        quiet = self._wal.is_durable and not self._wal.fresh and self.commit_index == self.applied
        if quiet:
            self._flush_acks()
        return quiet

    def install_snapshot(self, header: SnapshotHeader, replace_state: Callable[[], None]) -> bool:
        """Replace state and log by a durable snapshot; False if the state is already newer."""
        index = header.index
        term = header.term
        if index <= self.applied:
            return False
        replace_state()
        if self._wal.term_at(index) != term:
            self._wal.reset(index, term)
        self.restore_configuration(header.members_index, header.members)
        self.applied = index
        self.commit_index = max(self.commit_index, index)
        self._wal.commit = self.commit_index
        self._proposals.give_up_appended(up_to=index)
        return True

    def drop_entries_before(self, index: int) -> None:
        """Free older entries in memory, because a durable snapshot ends with `index`."""
        self._wal.free_memory_before(
            self._snapshot_transfers.oldest_needed_index(index), _TAIL_BYTES
        )

    def resume_from_snapshot(self, header: SnapshotHeader) -> None:
        """Resume from the snapshot that the state machine was restored from at start-up."""
        index = header.index
        self.restore_configuration(header.members_index, header.members)
        self.applied = index
        self.commit_index = max(self.commit_index, index)

    # ---- leading, and ceasing to

    def _handle_leadership_change(self) -> None:
        """Handle the gain or the loss of this member's leadership."""
        standing = (self.is_leader, self.term)
        if standing == self._standing:
            return
        led, earlier_term = self._standing
        self._standing = standing
        self._votes = set()
        self._counted = set()
        if led and self.term == earlier_term:  # it has stepped down, and nobody has campaigned
            self._force_leader_transfer()
        if led:
            self._on_leadership_lost()
        if standing[0]:
            self._told = 0
            self._reads.confirmed.clear()
            log.info("leading", extra={"member": self._config.name, "term": standing[1]})

    def _on_leadership_lost(self) -> None:
        log.info("no longer the leader", extra={"member": self._config.name})
        self._snapshot_transfers.clear()
        self._reads.confirmed.clear()
        self._leader_transfer = None
        self._abort_pending_change()
        if not self.is_leader:
            self._postpone_campaign()
        self._proposals.give_up_appended()
        self._refuse_queued()

    def _refuse_queued(self) -> None:
        """Refuse queued requests, so that their clients send them to the new leader."""
        self._proposals.refuse_queued()
        self._reads.refuse_all()

    # ---- elections

    def on_incoming_closed(self, name: str) -> None:
        """Campaign soon if the leader closed its connection: its process is probably dead."""
        if self.leader == name and not self.is_leader:
            self._heard_at = float("-inf")
            soon = self._rng.uniform(0.1, 0.5) * self._election_min_s
            self._election_deadline = min(self._election_deadline, loop_time() + soon)

    def _on_election_message(
        self,
        node: Member,
        message: msg.PreVote | msg.PreVoteGranted | msg.RequestVote | msg.Vote,
    ) -> None:
        if isinstance(message, msg.PreVote | msg.PreVoteGranted):
            self._guard.record_told_timeout(message.longest_election_s)
        match message:
            case msg.PreVote():
                self._on_pre_vote(node, message)
            case msg.PreVoteGranted(term):
                asked = node in self._other_voters and not self.is_leader
                if asked and term == self._pre_term == self.term + 1:
                    self._pre_votes[node] = message
                    self._count_pre_votes()
            case msg.RequestVote(term, last_index, last_term, unanimous, known):
                if self._wal.fresh and (not unanimous or self._lacks_original_voter(known)):
                    return
                self._candidate_log = (last_index, last_term)
                self._deliver_to_syncobj(
                    node,
                    {
                        "type": "request_vote",
                        "term": term,
                        "last_log_index": last_index,
                        "last_log_term": last_term,
                    },
                )
            case msg.Vote(term):
                if term == self.term and node in self._other_voters:
                    self._count_vote(node)

    def _count_vote(self, node: Member) -> None:
        """Record a vote; pass the votes on to PySyncObj, each once, when they suffice to win.

        PySyncObj also counts this member's own vote. With a new disk that vote must not decide: the
        old disk may have acknowledged entries that none of the other voters has. This member then
        needs a majority without itself, or all votes.
        """
        self._votes = self._votes | {node}
        others = self._other_voters
        enough = True
        if self._unanimous:
            enough = self._votes >= others
        elif self._wal.fresh:
            enough = len(self._votes & others) >= self._quorum
        news = self._votes - self._counted if enough else set()
        self._counted = self._counted | news
        for voter in sorted(news, key=lambda one: str(one.id)):
            self._deliver_to_syncobj(voter, {"type": "response_vote", "term": self.term})

    def _on_pre_vote(self, node: Member, request: msg.PreVote) -> None:
        if self._notify_if_removed(node, request.id):
            return
        if request.term <= self.term:
            self._send(node, msg.StaleTerm(self.term))
            return
        mine = (self._wal.entries[-1][2], self.last_index)
        quiet = loop_time() - self._heard_at >= self._election_min_s
        if not self.is_leader and quiet and (request.last_term, request.last_index) >= mine:
            self._send(node, self._pre_vote_grant(request.term))

    def _pre_vote_grant(self, term: int) -> msg.PreVoteGranted:
        return msg.PreVoteGranted(
            term, self._wal.fresh, self._awaits_rollback_check, self._longest_election_s
        )

    @property
    def _other_voter_names(self) -> set[str]:
        return {node.id for node in self._other_voters}

    @property
    def _longest_election_s(self) -> float:
        """Return the longest election timeout that any voter may have.

        That is the measured one or the one stored in the log, whichever is longer. The stored one
        covers the time after a start, when nothing has been measured yet.
        """
        measured_s = self._latencies.longest_election_s(self._other_voter_names)
        return max(measured_s, self._wal.election_s)

    def _store_election_timeout(self, now: float) -> None:
        measured_s = self._latencies.longest_election_s(self._other_voter_names)
        wanted_s = self._guard.timeout_to_store(measured_s, self._wal.election_s, now)
        if wanted_s != self._wal.election_s:
            self._wal.set_election_timeout(wanted_s)

    @property
    def _awaits_rollback_check(self) -> bool:
        return self._guard.is_unchecked(self._longest_election_s, loop_time())

    def _start_pre_vote(self) -> None:
        """Pre-vote: raise the term only if a majority would vote for this member."""
        retry_s = self._rng.uniform(0.2, 0.5) * self._election_min_s
        self._election_deadline = loop_time() + retry_s
        self._pre_term = self.term + 1
        self._pre_votes = {}
        term = self._wal.entries[-1][2]
        request = msg.PreVote(
            self._pre_term, self.last_index, term, self.member_id, self._longest_election_s
        )
        for node in self._peers.values():
            if node in self._other_voters:
                self._send(node, request)

    def _count_pre_votes(self) -> None:
        """Campaign with a majority of members whose disks are not new, or with all members.

        A member with a new disk may have acknowledged entries, or voted in this term, on the old
        one. If all members vote for this one, that does no harm: none has more entries than this
        member. The first leader of a new cluster is elected in this way, because all its disks are
        new.
        """
        own = self._pre_vote_grant(self._pre_term)
        not_fresh = [one for one in (*self._pre_votes.values(), own) if not one.fresh]
        others = self._other_voters
        half = (len(others) + 1) / 2
        if len(not_fresh) > half and self._wal.fresh and not self._wal.member_id:
            # This disk has no member id yet. The others can elect one of themselves, and that
            # leader then gives this member an id.
            return
        # A member that has just started is `unchecked`: its disk may be an older copy, which no
        # leader has had the time to notice (`RollbackGuard`). Its grant counts like a fresh one.
        majority = sum(not one.unchecked for one in not_fresh) > half
        if majority or self._pre_votes.keys() >= others:
            self._unanimous = not majority
            self._pre_term = 0
            self._pre_votes = {}
            self._won_pre_vote = True
            self._election_deadline = float("-inf")
            self._owner.schedule_tick()

    def _on_stale_term(self, term: int) -> None:
        if term > self.term:
            self._become_leaderless_follower(term)
            self._postpone_campaign()

    def _postpone_campaign(self) -> None:
        self._election_deadline = loop_time() + self._election_timeout()

    def _clear_fresh_if_caught_up(self) -> None:
        """Clear the log's `fresh` flag once the member has caught up in the current term.

        The log is then complete, so the member's vote counts fully. A disk without a member id
        waits for the leader, which knows whether the member had another disk.
        """
        known = self._wal.fresh and self._wal.member_id and self._guard.is_caught_up
        if known and 0 < self.term == self._wal.term_at(self.commit_index):
            self._wal.become_voter()

    def _set_election_deadline(self) -> None:
        """Set the election deadline: never for a learner, at once for the only voter."""
        deadline = self._election_deadline
        if not self._voter:
            self._election_deadline = float("inf")
        elif not self._other_voters:
            self._election_deadline = float("-inf")
        elif math.isinf(deadline):
            self._postpone_campaign()

    def _onTick(self, timeToWait: float = 0.0) -> None:  # noqa: N802, N803
        """Run PySyncObj's tick, but let it campaign only when that is safe.

        PySyncObj campaigns whenever the election deadline has passed, so the deadline is the means
        of control: inf means never, and -inf means now. When an ordinary deadline has passed,
        `_start_pre_vote` moves it on before PySyncObj sees it.
        """
        alone = not self._other_voters
        if self._syncer.stalled_s > health.HUNG_DISK_S:  # check-quorum fails; no campaign follows
            self._last_response.update(dict.fromkeys(self._last_response, -math.inf))
            self._postpone_campaign()
        if not self._voter or (
            self._wal.fresh and (alone or self._lacks_original_voter(self.known_member_ids))
        ):
            # An old configuration in the log may name this member as the only voter.
            self._election_deadline = float("inf")
        elif self._election_deadline == float("inf"):
            self._set_election_deadline()
        elif (
            not self.is_leader
            and not alone
            and not self._won_pre_vote
            and not self._is_transfer_target
            and self._election_deadline <= loop_time()
        ):
            self._start_pre_vote()
        self._won_pre_vote = False
        self._commit_before_tick = self.commit_index
        super()._onTick(timeToWait)

    def _lacks_original_voter(self, known: Iterable[int]) -> bool:
        """Whether the member ids `known` lack a voter that existed when this member joined.

        Such a configuration is old, so even a unanimous vote of its members proves nothing.
        """
        told = decode(self._wal.base).voters if self._wal.base else ()
        ids = set(known)
        return any(one.id not in ids for one in told if one.key != self._config.name)

    def _on_timeout_now(self, node: Member, term: int) -> None:
        """Campaign at once, without pre-vote, because the leader transfers leadership."""
        if not self._voter:
            return
        self._unanimous = self._wal.fresh
        self._deliver_to_syncobj(node, {"type": "timeout_now", "term": term})

    # ---- follower

    def acknowledge_snapshot(self, member: str, next_index: int) -> None:
        """Acknowledge an installed snapshot, so the leader continues at `next_index`."""
        self._queue_ack(Member(member), next_index, success=True, reset=False)
        self._owner.schedule_tick()

    def _accept_term(self, node: Member, term: int) -> bool:
        """Tell whether a leader's `term` is not stale; if it is, reply with `StaleTerm`."""
        if term < self.term:
            self._send(node, msg.StaleTerm(self.term))
            return False
        return True

    def _record_leader_contact(self, node: Member, term: int, read: int, commit: int) -> None:
        """Record contact with the leader `node`: its term, commit index and ReadIndex round.

        PySyncObj gets a message without entries, which sets only term, leader, election deadline
        and commit index. So `commit` must not be beyond what is known to match the leader's log.
        """
        newer = term > self.term
        self._deliver_to_syncobj(
            node, {"type": "append_entries", "term": term, "commit_index": commit}
        )
        if newer and self._wal.fresh:
            # A vote given in this term before the disk was lost must not be given again.
            self._set_term(term, vote=node.id)
        self._heard_at = loop_time()
        self._heard_read = max(self._heard_read, (term, read))

    def _on_append(self, node: Member, message: msg.Append) -> None:
        if not self._accept_term(node, message.term):
            return
        self._detect_log_divergence(node, message)
        entries = message.entries
        decision = match_entries(
            self._wal,
            commit=self.commit_index,
            last=self.last_index,
            prev_index=message.prev_index,
            prev_term=message.prev_term,
            terms=[entry[2] for entry in entries],
        )
        match decision:
            case RejectEntries(next_index):
                self._record_leader_contact(node, message.term, message.read, self.commit_index)
                self._queue_ack(node, next_index, success=False, reset=True, read=message.read)
            case AlreadyMatched(index):
                self._record_leader_contact(
                    node, message.term, message.read, min(message.commit, index)
                )
                self._queue_ack(node, index + 1, success=True, reset=False)
            case AppendMissing(prev_index, prev_term, skip):
                if prev_index < self.commit_index:
                    raise AssertionError(
                        f"cut at {prev_index}, committed up to {self.commit_index}"
                    )
                # The leader's commit index must wait until the entries are appended, just below.
                self._record_leader_contact(node, message.term, message.read, self.commit_index)
                self._deliver_to_syncobj(
                    node,
                    {
                        "type": "append_entries",
                        "term": message.term,
                        "commit_index": message.commit,
                        "prevLogIdx": prev_index,
                        "prevLogTerm": prev_term,
                        "entries": entries[skip:],
                    },
                )
        if not isinstance(decision, RejectEntries):
            self._matched = (node, message.term, message.prev_index + len(entries))
        self._evidence.record_announcement(message.commit, self.applied, self._heard_at)
        if (
            not self._guard.is_caught_up
            and self.commit_index >= message.commit
            and self.last_index >= message.held
        ):
            self._guard.is_caught_up = self._wal.term_at(self.commit_index) == self.term

    def _on_message_without_log(
        self, node: Member, message: msg.Heartbeat | msg.SnapshotChunk | msg.Ping
    ) -> None:
        if not self._accept_term(node, message.term):
            return
        self._detect_log_divergence(node, message)
        commit = self.commit_index
        if isinstance(message, msg.Ping) and message.commit:
            self._evidence.record_announcement(message.commit, self.applied, loop_time())
            # The message compares no log, so it commits only what an earlier one has matched.
            if self._matched[:2] == (node, message.term):
                commit = max(commit, min(message.commit, self._matched[2]))
        self._record_leader_contact(node, message.term, message.read, commit)
        if isinstance(message, msg.SnapshotChunk):
            self._owner.receive_snapshot(str(node.id), message)
        elif isinstance(message, msg.Ping):
            # Neither a success nor a rejection (`reset`): this ack only shows that we are alive.
            self._queue_ack(node, 0, success=False, reset=False)
        else:
            # The leader's log has everything that is committed here. This repeats the
            # acknowledgement of an installed snapshot, in case it was lost.
            self._queue_ack(node, self.commit_index + 1, success=True, reset=False)

    def _queue_ack(
        self, node: Member, next_index: int, *, success: bool, reset: bool, read: int | None = None
    ) -> None:
        """Queue an acknowledgement of the round `read`, by default the latest."""
        if read is None:
            read = self._heard_read[1] if self._heard_read[0] == self.term else 0
        ack = msg.Ack(
            self.term, read, next_index, success, reset, self._wal.fresh, self.member_id, self.room
        )
        self._acks.add(node.id, ack)

    def _flush_acks(self) -> None:
        if self._acks.is_empty:
            return
        term = self.term
        durable = self._wal.durable_index
        if waiting := self._acks.take_held_back(term, durable):
            self._queue_ack(Member(waiting.leader), waiting.next_index, success=True, reset=False)
        if self._syncer.stalled_s <= health.HUNG_DISK_S:
            for leader, ack in self._acks.take(term, durable):
                self._owner.send_message(leader, ack)

    # ---- leader

    def _process_ack(self, node: Member, ack: msg.Ack) -> None:
        if ack.term > self.term:
            self._on_stale_term(ack.term)
            return
        if ack.term != self.term or not self.is_leader:
            return
        if not ack.fresh:  # a new disk may have forgotten a later term
            self._reads.confirm(node.id, ack.read)
        if ack.success or ack.reset:
            self._pings[node].acknowledged_at = loop_time()
        next_index = self._next_index
        match_index = self._match_index
        if ack.reset:  # below the match index if its disk is new, or went back
            match_index[node] = min(match_index[node], ack.next_index - 1)
        before = next_index[node]
        lowest = match_index[node] + 1
        self._deliver_to_syncobj(
            node,
            {
                "type": "next_node_idx",
                "next_node_idx": max(lowest, min(ack.next_index, self.last_index + 1)),
                "reset": ack.reset,
                "success": ack.success,
            },
        )
        if ack.reset and ack.read < self._rewound_in.get(node, 0):
            # Each heartbeat that was under way is rejected too, and must not cause another copy.
            next_index[node] = before
        elif ack.reset:
            # The round number doubles as a sequence number, because every ack returns it. Raising
            # it tells the answers to earlier messages from the answers to later ones.
            self._reads.number += 1
            self._rewound_in[node] = self._reads.number
            self._heartbeat_at = 0.0  # go on in the next tick
        elif ack.success:
            # PySyncObj goes back to what was acknowledged and sends again what is in flight.
            next_index[node] = max(before, next_index[node])
            self._snapshot_transfers.finish_if_caught_up(str(node.id), ack.next_index - 1)

    def _on_snapshot_ack(self, node: Member, ack: msg.SnapshotAck) -> None:
        if ack.term != self.term or not self.is_leader or str(node.id) not in self._peers:
            return
        if not ack.fresh:
            self._reads.confirm(node.id, ack.read)
        now = loop_time()
        self._last_response[node] = now
        if ack.offset == msg.DAMAGED:
            self._owner.verify_snapshot(ack.index, ack.snapshot_term)
        if self._snapshot_transfers.record_ack(str(node.id), ack, now):
            self._send_snapshot(node)

    def handle_outgoing(self, node: Member, message: dict[str, Any]) -> None:
        """Translate a message that PySyncObj wants to send into Wherry's format, and send it."""
        kind = message["type"]
        if kind == "next_node_idx":
            self._queue_ack(
                node,
                message["next_node_idx"],
                success=message["success"],
                reset=message["reset"],
            )
        elif kind == "request_vote":
            self._adopt_initial_id(message["last_log_index"], message["last_log_term"])
            self._wal.sync()
            term = message["term"]
            index = message["last_log_index"]
            known = self.known_member_ids if self._unanimous else ()
            last_term = message["last_log_term"]
            self._send(node, msg.RequestVote(term, index, last_term, self._unanimous, known))
        elif kind == "response_vote":  # this disk now belongs to the member
            self._adopt_initial_id(*self._candidate_log)
            self._wal.sync()
            self._send(node, msg.Vote(message["term"]))
        else:
            raise AssertionError(f"pysyncobj sends {kind}")

    def _send_entries(self, node: Member) -> None:
        """Send new entries to a follower; nextIndex moves past those that are under way."""
        next_index = self._next_index[node]
        held = self._highest_index_held(node)
        while True:
            entries = batch_from(self._wal.entries, next_index, _MAX_APPEND_BYTES)
            prev_term = self._wal.term_at(next_index - 1)
            if prev_term is None:
                raise AssertionError(f"nextIndex of {node.id} is {next_index}: not in the log")
            prev = self._wal.entries[next_index - 1 - self._wal.entries[0][1]]
            append = msg.Append(
                self.term,
                self._reads.number,
                self.commit_index,
                next_index - 1,
                prev_term,
                entries,
                held,
                0 if self._match_index[node] else entry_checksum(prev),
            )
            sent = self._owner.send_message(str(node.id), append)
            if not sent or not entries:
                return
            next_index = self._next_index[node] = entries[-1][1] + 1
            if next_index > self.last_index:
                return

    def _send_snapshot(self, node: Member) -> None:
        self._reads.number += 1  # by which `SnapshotTransfers` knows what an answer refers to
        chunk = self._snapshot_transfers.next_chunk(
            str(node.id), self.term, self._reads.number, loop_time()
        )
        message = chunk or msg.Heartbeat(self.term, self._reads.number)
        self._send(node, msgspec.structs.replace(message, held=self._highest_index_held(node)))

    def _send_appends(self) -> None:
        """Send entries, a piece of a snapshot, or a heartbeat to every member.

        PySyncObj's own method loops until the next heartbeat while a snapshot is under way.
        """
        now = loop_time()
        self._heartbeat_at = now + self._config.heartbeat_s
        first = self._wal.entries[0][1]
        for node in self._peers.values():
            if node not in self._connected_members:
                self._snapshot_transfers.stop(str(node.id))
                continue
            commit = self.commit_index
            if self._pings[node].is_due(matched=self._match_index[node], commit=commit, now=now):
                held = self._highest_index_held(node)
                self._send(node, msg.Ping(self.term, self._reads.number, held, commit))
            if self._next_index[node] > first:
                self._send_entries(node)
            else:
                self._send_snapshot(node)

    # ---- members

    @property
    def member_id(self) -> int:
        """Return this member's id as stored on disk, or the id that a new disk proposes."""
        if self._wal.member_id:
            return self._wal.member_id
        if self._wal.fresh:
            return self._wal.spare
        own = self.configuration.find_by_name(self._config.name)
        return own.id if own is not None else 0

    @property
    def known_member_ids(self) -> tuple[int, ...]:
        now = self.configuration
        return (*(one.id for one in now.voters), *now.removed)

    @property
    def has_quorum_without_self(self) -> bool:
        """Whether the reachable voters would be a majority without this member."""
        active = self.progress.active
        voters = self.configuration.voters
        others = [one for one in voters if one.key != self._config.name]
        if self.is_leader:
            up = [one for one in others if one.id in active]
        else:  # followers say nothing to each other
            up = [one for one in others if self._peers.get(one.key) in self._connected_members]
        return len(up) > len(voters) // 2

    @property
    def progress(self) -> ReplicationProgress:
        """Return which members are up and how far their logs match, as this leader knows it."""
        recent = loop_time() - self._election_max_s
        ids = {one.key: one.id for one in self.configuration.members}
        active = {
            ids[name]
            for name, node in self._peers.items()
            if node in self._connected_members
            and self._last_response.get(node, 0.0) > recent
            and self._acked_ids.get(name) == ids[name]
        }
        matched = {ids[name]: self._match_index.get(node, 0) for name, node in self._peers.items()}
        own = ids.get(self._config.name, 0)
        unsure = {ids[name] for name, node in self._peers.items() if node in self._fresh_peers}
        return ReplicationProgress(
            active | {own}, matched | {own: self.last_index}, self.last_index, unsure
        )

    def full_disk_voters_needed(self, level: msg.DiskSpaceLevel) -> tuple[str, ...]:
        """Return the voters whose disk is at least as full as `level`, if the quorum needs one.

        Return () on a follower, or if the other active voters are a majority without them.
        """
        if not self.is_leader or not (self.room >= level or any(self._rooms.values())):
            return ()
        voters = self.configuration.voters
        active = self.progress.active
        rooms = {str(node.id): said for node, said in self._rooms.items()}
        rooms[self._config.name] = self.room
        up = [one.key for one in voters if one.id in active]
        is_full = {name: rooms.get(name, msg.DiskSpaceLevel.ENOUGH) >= level for name in up}
        return health.full_disks_needed(is_full, len(voters) // 2 + 1)

    @property
    def members_catching_up(self) -> tuple[str, ...]:
        """Return the members that do not count for the quorum yet.

        Those are the members whose disk is new or was rolled back. A follower reports only itself.
        """
        now = self.configuration
        if not self.is_leader:
            behind = (self._wal.fresh and self.term) or self.member_id in now.returning
            return (self._config.name,) if behind else ()
        return self.progress.members_catching_up(now)

    def check_change(
        self, change: Change, new_id: int
    ) -> MemberConfiguration | MemberError | NoResult:
        """Return the configuration after a change, or why it cannot be made now."""
        if not self.is_leader:
            return NoResult.NOT_LEADER
        if self._latest_membership[0] > self.commit_index or self.commit_index < self._noop_index:
            return NoResult.BUSY
        return apply_change(self.configuration, change, new_id, self.progress)

    def change_members(self, change: Change, new_id: int, reply: MembersReply) -> None:
        """Change the configuration; `reply` gets the members once that is committed."""
        wanted = self.check_change(change, new_id)
        if not isinstance(wanted, MemberConfiguration):
            reply(wanted)
            return
        own = wanted.find_by_name(self._config.name)
        if own is None or own.learner:
            reply(UNHEALTHY)
            return
        index = self.last_index + 1
        self._wal.append(CONFIGURATION + encode(wanted), index, self.term)
        self._changing = (index, self.term, reply)
        self._adopt_latest_configuration()
        self._heartbeat_at = 0.0
        self._owner.schedule_tick()

    def configuration_at(self, index: int) -> tuple[int, bytes]:
        """Return the membership in force at log `index`, as (its entry's index, its encoding)."""
        in_log = [
            one for one in self._wal.configurations if self._base_membership[0] < one[0] <= index
        ]
        return in_log[-1] if in_log else self._base_membership

    def restore_configuration(self, index: int, payload: bytes) -> None:
        """Adopt a snapshot's membership; `payload` is empty in snapshots of old releases."""
        if payload:
            self._base_membership = (index, payload)
        self._commit_membership(decode(self._base_membership[1]))
        self._adopt_latest_configuration()

    # ---- putting a membership into force

    def _adopt_latest_configuration(self) -> None:
        """Put the log's newest membership configuration into force, committed or not."""
        in_log = self._wal.configurations
        newest = self._base_membership
        if in_log and in_log[-1][0] > newest[0]:
            newest = in_log[-1]
        if newest == self._latest_membership:
            return
        before = {one.key: one.id for one in self.configuration.members}
        self._latest_membership = newest
        self.configuration = now = decode(newest[1])
        me = self._config.name
        own = now.find_by_name(me)
        self._voter = own is not None and not own.learner
        others = [one for one in now.members if one.key != me]
        gone = [node for name, node in self._peers.items() if now.find_by_name(name) is None]
        changed = {one.key for one in others if before.get(one.key) != one.id}
        self._peers = {one.key: Member(one.key) for one in sorted(others, key=lambda o: o.key)}
        self._other_voters = {self._peers[one.key] for one in others if not one.learner}
        for node in gone:
            self._forget_peer(node)
        for name, node in self._peers.items():
            if name in changed or node not in self._next_index:
                self._forget_peer(node)
                self._init_peer_progress(node)
        self._set_election_deadline()
        self._owner.members_changed(now)

    def _forget_peer(self, node: Member) -> None:
        self._next_index.pop(node, None)
        self._match_index.pop(node, None)
        self._last_response.pop(node, None)
        self._reads.confirmed.pop(node.id, None)
        self._pings.pop(node, None)
        self._rewound_in.pop(node, None)
        self._acked_ids.pop(str(node.id), None)
        self._held_index.pop(str(node.id), None)
        self._rooms.pop(node, None)
        self._snapshot_transfers.stop(str(node.id))

    def _init_peer_progress(self, node: Member) -> None:
        self._next_index[node] = self.last_index + 1
        self._match_index[node] = 0
        self._last_response[node] = loop_time()
        self._pings[node] = PingTimer(self._config.heartbeat_s, loop_time())

    def _commit_membership(self, configuration: MemberConfiguration) -> None:
        """Record a committed membership; a member with a new disk learns its id from it."""
        self.agreed = configuration
        own = configuration.find_by_name(self._config.name)
        if own is not None and own.id == self._wal.spare and self._wal.fresh:
            self._wal.set_member_id(own.id)

    def _apply_configuration(self, index: int, term: int, payload: bytes) -> None:
        self._commit_membership(decode(payload))
        log.info(
            "members",
            extra={
                "members": [
                    f"{m.key}:{m.id:x}{'?' if m.learner else ''}" for m in self.agreed.members
                ]
            },
        )
        if self._changing is not None and self._changing[0] == index:
            _, asked_in, reply = self._changing
            self._changing = None
            reply(self.agreed.members if asked_in == term else NoResult.UNKNOWN)
        if self._wal.member_id in self.agreed.removed:
            self._on_own_removal(replaced=self._is_still_member(self._config.name))

    def _abort_pending_change(self) -> None:
        """Answer a pending membership change with UNKNOWN, as the next leader may commit it."""
        if self._changing is not None:
            reply = self._changing[2]
            self._changing = None
            reply(NoResult.UNKNOWN)
        self._proposed_ids = {}

    def _reset_leader_state(self) -> None:
        self._acked_ids = {}
        self._fresh_peers = set()
        self._guard.is_caught_up = True
        self._disk_health = health.DiskHealth(self._config.election_min_s, loop_time())
        self._link_health = health.LinkHealth(self._config.election_min_s)
        for node in self._peers.values():
            self._init_peer_progress(node)  # PySyncObj does this for voters only
        own = self.configuration.find_by_name(self._config.name)
        if not self._wal.member_id and own is not None:
            self._wal.set_member_id(own.id)  # all voted for it: no member has more entries

    def _adopt_initial_id(self, last_index: int, last_term: int) -> None:
        """Adopt this member's id of the initial membership, when voting for or as a candidate.

        A fresh member does so only if its log and the candidate's, which ends at `last_index` and
        `last_term`, hold nothing but the same first entry. Otherwise an older disk of this member
        may have had that id, and the leader must give a new one.
        """
        entries = self._wal.entries
        both_logs_are_new = len(entries) == 1 and entries[0][1:] == (last_index, last_term)
        own = self.configuration.find_by_name(self._config.name)
        if (
            not self._wal.member_id
            and own is not None
            and (both_logs_are_new or not self._wal.fresh)
        ):
            self._wal.set_member_id(own.id)

    def _on_control_message(
        self, node: Member, message: msg.StaleTerm | msg.TimeoutNow | msg.Removed
    ) -> None:
        match message:
            case msg.StaleTerm(term):
                self._on_stale_term(term)
            case msg.TimeoutNow(term):
                self._on_timeout_now(node, term)
            case msg.Removed(member_id, replaced):
                if member_id == self.member_id:
                    self._on_own_removal(replaced=replaced)

    def _notify_if_removed(self, node: Member, member_id: int) -> bool:
        """Send `Removed` to `node` if the removal of `member_id` is committed; tell if so."""
        removed = member_id in self.agreed.removed
        if removed:
            self._send(node, msg.Removed(member_id, self._is_still_member(str(node.id))))
        return removed

    def _is_still_member(self, name: str) -> bool:
        """Whether the member of this name still belongs to the cluster, possibly under a new id."""
        member = self.agreed.find_by_name(name)
        return member is not None and self.agreed.is_replaceable(member)

    def _on_own_removal(self, *, replaced: bool) -> None:
        """React to this member's removal: catch up under a new id if `replaced`, else stop."""
        if replaced and not self.is_leader:
            self._mark_disk_rolled_back(
                "its member id was replaced since", self._rng.getrandbits(63) | 1
            )
        else:
            self._owner.on_removed()

    # ---- disks that went back

    def _highest_index_held(self, node: Member) -> int:
        """Return the highest log index that a member is known to have reached."""
        name = str(node.id)
        matched = self._match_index[node]
        self._record_index_held(name, min(matched, self.commit_index))
        return max(matched, self._held_index[name])

    def _record_index_held(self, name: str, committed: int) -> None:
        """Record that the member `name` has held the log up to the index `committed`.

        Unlike a match index, this knowledge outlasts terms.
        """
        self._held_index[name] = max(self._held_index.get(name, 0), committed)

    def _detect_log_divergence(
        self, node: Member, message: msg.Append | msg.Heartbeat | msg.SnapshotChunk | msg.Ping
    ) -> None:
        """Compare this member's log with the leader's message, to detect rollback or divergence.

        Raises:
            DivergedError: this member has committed what the leader does not have.
        """
        if self.is_leader and not self._other_voters:
            # Another leader exists, so the others have changed the membership without this member.
            # `check_peer_membership` finds that earlier, but older releases send it nothing.
            raise cluster_moved_on_error(
                self._config.name, self._config.cluster, node.id, self._latest_membership[1]
            )
        if isinstance(message, msg.Append):
            index = first_conflict_index(self._wal.entries, self.commit_index, message)
            if index is not None:
                raise DivergedError(
                    f"the log of {self._config.name} differs at entry {index} from that of the "
                    f"leader {node.id}: a master was rolled back, and an election followed",
                    self._config.cluster,
                    self.committed_members or self._base_membership[1],
                )
            self._record_index_held(str(node.id), message.commit)
        if self.last_index < message.held and not self._wal.fresh:
            self._mark_disk_rolled_back(
                f"its log ends at entry {self.last_index}, and had reached {message.held}"
            )

    def _mark_disk_rolled_back(self, why: str, new_id: int = 0) -> None:
        log.warning("this member's directory is an older copy: %s; it catches up", why)
        self._wal.mark_data_lost(new_id)
        self._guard.is_caught_up = False
        self._acks = AckQueue()
        self._pre_term = 0
        self._pre_votes = {}

    @property
    def committed_members(self) -> bytes:
        """Return the log's newest committed membership entry, encoded; b"" if there is none."""
        # A configuration is appended only when the one before is committed. So the one in force
        # just before the latest is committed, even if the commit index does not show that yet.
        index, payload = self.configuration_at(
            max(self.commit_index, self._latest_membership[0] - 1)
        )
        return payload if index else b""

    def check_peer_membership(self, name: str, committed_members: bytes) -> None:
        """Check a connecting member's committed membership for changes that this log lacks.

        Raises:
            DivergedError: this is the only voter, and yet others have changed the members.
        """
        if not (committed_members and self._voter) or self._other_voters or self._wal.fresh:
            return
        theirs = decode(committed_members)
        if theirs.find_by_name(self._config.name) is not None and lacks_membership_change(
            self.configuration, theirs
        ):
            raise cluster_moved_on_error(
                self._config.name, self._config.cluster, name, committed_members
            )

    # ---- members whose disk is new

    def _on_ack(self, node: Member, ack: msg.Ack) -> None:
        """Check which disk an ack comes from, then pass it to `_process_ack` for replication."""
        member = self.configuration.find_by_name(str(node.id))
        if member is None:
            return
        if self.is_leader and ack.term == self.term:
            if ack.id not in (0, member.id):
                # Another id than the member's: that of a new disk, unless the sender is not fresh
                # or its id was removed or replaced.
                if not ack.fresh or ack.id in self.configuration.removed:
                    self._notify_if_removed(node, ack.id)
                    return
                if self.configuration.is_replaceable(member):
                    self._proposed_ids[member.key] = ack.id
            self._acked_ids[member.key] = ack.id or member.id
            self._rooms[node] = ack.room
            (self._fresh_peers.add if ack.fresh else self._fresh_peers.discard)(node)
        self._process_ack(node, ack)

    def _replace_and_promote_members(self) -> None:
        """Replace members with new disks by learners, and promote learners that have caught up."""
        returning = self.configuration.returning  # learners that are to become voters again
        if (
            not (returning or self._proposed_ids)
            or not self.is_leader
            or loop_time() < self._look_again_at
        ):
            return
        self._look_again_at = loop_time() + _LOOK_S
        asked: list[tuple[Change, int]] = [(PromoteMember(one), 0) for one in returning]
        for name, new_id in sorted(self._proposed_ids.items()):
            member = self.configuration.find_by_name(name)
            now = self.configuration
            if (
                member is None
                or new_id in (member.id, *now.removed)
                or not now.is_replaceable(member)
            ):
                del self._proposed_ids[name]
            else:
                asked.append((ReplaceMember(member.id), new_id))
        for wanted, new_id in asked:
            if isinstance(self.check_change(wanted, new_id), MemberConfiguration):
                log.info(
                    "a member has a new disk", extra={"change": str(wanted), "id": f"{new_id:x}"}
                )
                self.change_members(wanted, new_id, lambda _: None)
                return

    # ---- commands

    def _checkCommandsToApply(self) -> None:  # noqa: N802
        """Append queued commands, and send them to each follower in one message.

        The next tick syncs this member's own log (`tick` begins with that), after the messages
        have left, so that the disks of leader and followers work at the same time.
        """
        if not self.is_leader:
            self._refuse_queued()
            return
        appended = self._append_queued()
        asked = self._begin_reads()
        if appended or asked or self.commit_index != self._told:
            self._told = self.commit_index
            self._send_appends()
        self._finish_reads()
        if appended and self._other_voters:
            self._owner.tick_after_sending()
        elif appended or (self._proposals.has_queued and not self._leader_transfer):
            self._sync_log()
            self._owner.schedule_tick()

    def _append_queued(self) -> int:
        if self._leader_transfer is not None or not self._proposals.has_queued:
            return 0
        first = self.last_index + 1
        term = self.term
        batch = self._proposals.take_batch(first, term)
        for index, command in enumerate(batch, first):
            self._wal.append(COMMAND + command, index, term)
        return len(batch)

    def _limit_commit_to_durable(self) -> None:
        """Take back what PySyncObj has just committed beyond this leader's own disk.

        PySyncObj counts the leader for every entry. Say it commits entry 9 because one of two
        followers has it, and the leader's disk has entry 7. A majority then has entry 7, which is
        committed if it is of this term.

        If both followers had entry 9, Raft would allow the commit. It is taken back all the same:
        followers assume that a leader's disk has what it commits (`_record_index_held`), and after
        a crash they would take this member for rolled back.
        """
        before = self._commit_before_tick
        durable = self._wal.durable_index
        if self.commit_index > max(before, durable):
            self.commit_index = max(before, durable) if durable >= self._noop_index else before
            self._wal.commit = self.commit_index

    def _apply_committed(self) -> None:
        self._limit_commit_to_durable()
        applied = self.applied
        commit = self.commit_index
        if commit <= applied:
            return
        entries = self._wal.entries
        first = applied + 1 - entries[0][1]
        for command, index, term in entries[first : first + min(MAX_BATCH, commit - applied)]:
            kind = command[:1]
            if kind == COMMAND:
                result: R | NoResult = self._owner.apply(command[1:])
            elif kind == NOOP:  # no result; a proposal that waits at this index was overwritten
                result = NoResult.UNKNOWN
            elif kind == CONFIGURATION:
                result = NoResult.UNKNOWN
                self._apply_configuration(index, term, command[1:])
            else:
                raise AssertionError(f"entry {index} has a command of type {kind!r}")
            self.applied = index
            self._proposals.finish(index, term, result)
        if self.applied < commit:
            self._owner.schedule_tick()

    # ---- reads

    def _begin_reads(self) -> bool:
        """Start a round of heartbeats for queued reads, once an entry of this term is committed."""
        return self.commit_index >= self._noop_index and self._reads.begin(self.commit_index)

    def _finish_reads(self) -> None:
        self._reads.finish((node.id for node in self._other_voters), self.applied)
