"""The store with one protection switched off: what the tests of the tests run.

This is the one place where our own code is patched on purpose. Each mutation names what it
takes away and what is expected to notice: the simulator with so many seeds at most, or a
scenario of `scenarios*.py` where chance would take too long. The table of them all stands
in tests/store.md; `test_store_mutations.py` fails when one survives.
"""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from types import SimpleNamespace
from typing import Any

import msgspec

from support.store import scenarios as scenarios
from support.store import scenarios_disks as disks
from support.store import scenarios_rollback as rollback
from support.store.fuzz import Plan, fuzz
from support.store.world import StoreWorld
from wherry.store.members import membership
from wherry.store.mvcc.log_commands import Command, CommandOrigin, Done, Outcome
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.mvcc.watch import Watcher, WatchHub
from wherry.store.raft import health, snapshot, wal, wal_format, wal_write
from wherry.store.raft import message as msg
from wherry.store.raft.node import RaftNode
from wherry.store.raft.protocol import follower, replication
from wherry.store.raft.protocol.acks import AckQueue
from wherry.store.raft.protocol.core import RaftCore
from wherry.store.raft.protocol.election import Election
from wherry.store.raft.protocol.follower import Follower
from wherry.store.raft.protocol.leader import FollowerTerm, Leader
from wherry.store.raft.protocol.log_matching import AlreadyMatched, AppendMissing, RejectEntries
from wherry.store.raft.protocol.membership import Membership
from wherry.store.raft.protocol.progress import Progress
from wherry.store.raft.protocol.reconfiguration import Reconfiguration
from wherry.store.raft.protocol.replication import Replication
from wherry.store.raft.protocol.rollback_guard import RollbackGuard
from wherry.store.raft.wal import Wal
from wherry.store.replica import Replica
from wherry.store.rpc.channel import Channel

SEEDS = 60  # the rarest mutation without a scenario is caught by about one seed in twelve
_FIRST_PLAN = Plan(0)


class Patch:
    """Replaces attributes, and puts them back."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self._stack = stack

    def set(self, owner: Any, name: str, new: Any) -> None:
        """Replace what must be there: a mutation of what was renamed would mutate nothing."""
        old = vars(owner)[name] if isinstance(owner, type) else getattr(owner, name)
        setattr(owner, name, new)
        self._stack.callback(setattr, owner, name, old)


@dataclass(frozen=True)
class Mutation:
    """One protection switched off.

    Attributes:
        name: As in the table.
        patch: Takes it away.
        scenario: What notices; None: the simulator, by chance.
        tweak: Takes it away where the simulated world stands for the real one.
        plan: The simulator's first run; further ones have the seeds that follow.
    """

    name: str
    patch: Callable[[Patch], None] = lambda _: None
    scenario: Callable[[], None] | None = None
    tweak: Callable[[StoreWorld], None] = lambda _: None
    plan: Plan = _FIRST_PLAN

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            self.patch(Patch(stack))
            yield

    def caught(self) -> str | None:
        """Return as what it was noticed, by its scenario or by the simulator; None: it survived."""
        if self.scenario is None:
            by_chance = self.caught_by_chance(SEEDS)
            return by_chance and by_chance[1]
        with self.applied():
            try:
                self.scenario()
            except (AssertionError, ExceptionGroup) as error:
                return str(error)
        return None

    def caught_by_chance(self, seeds: int) -> tuple[int, str] | None:
        """Return the first of so many seeds with which the simulator alone fails, and as what."""
        with self.applied():
            for seed in range(self.plan.seed, self.plan.seed + seeds):
                try:
                    fuzz(replace(self.plan, seed=seed), self.tweak)
                except AssertionError as error:
                    return seed, str(error).partition("\n")[0]
        return None


# ---- what is durable


def _vote_in_memory(patch: Patch) -> None:
    def save_vote(self: Wal, term: int, vote: str | None) -> None:
        self.term = term
        self.vote = vote

    patch.set(Wal, "save_vote", save_vote)


def _ack_before_sync(patch: Patch) -> None:
    queue = Follower._queue_ack

    def queue_ack(self: Any, *args: Any, **kwargs: Any) -> None:
        queue(self, *args, **kwargs)
        self.flush_acks()

    patch.set(Follower, "_queue_ack", queue_ack)
    _ack_during_sync(patch)


def _ack_during_sync(patch: Patch) -> None:
    patch.set(AckQueue, "_limit_to_durable", lambda _self, _leader, ack, _durable: ack)


def _commit_during_sync(patch: Patch) -> None:
    advance = Replication.advance_commit

    def with_unsynced(self: Any) -> None:
        durable = self._wal.durable_index
        self._wal.durable_index = self._wal.last_index
        advance(self)
        self._wal.durable_index = durable

    patch.set(Replication, "advance_commit", with_unsynced)


def _leader_counts_unsynced(patch: Patch) -> None:
    """A leader syncs in every fiftieth round only, and counts itself in all of them."""
    sync = Wal.sync
    tick = RaftCore.tick
    lazy: dict[int, int] = {}

    def lazy_sync(self: Wal) -> None:
        if not lazy.get(id(self), 0) % 50:
            sync(self)

    def lazy_tick(self: Any) -> None:
        lazy[id(self._wal)] = lazy.get(id(self._wal), 0) + 1 if self.leading else 0
        tick(self)

    patch.set(Wal, "sync", lazy_sync)
    patch.set(RaftCore, "tick", lazy_tick)
    _commit_during_sync(patch)
    _slow_leader_stays(patch)  # or it would hand over before the scenario's write


def _no_sync(world: StoreWorld) -> None:
    for disk in world.disks.values():
        disk.lie = True


def _no_directory_sync(world: StoreWorld) -> None:
    for disk in world.disks.values():
        disk.lie_names = True


def _log_checksum_unchecked(patch: Patch) -> None:
    patch.set(wal_format, "zlib", SimpleNamespace(crc32=lambda *_: 1))


def _snapshot_checksum_unchecked(patch: Patch) -> None:
    patch.set(snapshot, "verify_snapshot", lambda _disk, _name: None)


def _missing_segment_unnoticed(patch: Patch) -> None:
    patch.set(wal, "NEXT_RECORD", b"")
    patch.set(wal_write, "NEXT_RECORD", b"")


# ---- what Raft demands


def _ack_without_term(patch: Patch) -> None:
    on_ack = Replication.on_ack

    def any_term(self: Any, name: str, ack: msg.Ack) -> bool:
        return on_ack(self, name, msgspec.structs.replace(ack, term=self.term))

    patch.set(Replication, "on_ack", any_term)


def _blind_truncation(patch: Patch) -> None:
    match = vars(follower)["match_entries"]

    def blind(log: Any, **sent: Any) -> RejectEntries | AlreadyMatched | AppendMissing:
        decision: RejectEntries | AlreadyMatched | AppendMissing = match(log, **sent)
        kept = isinstance(decision, AlreadyMatched) and decision.index < sent["last"]
        if kept and sent["prev_index"] >= sent["commit"]:
            return AppendMissing(sent["prev_index"], 0)
        return decision

    patch.set(follower, "match_entries", blind)


def _commit_unmatched(patch: Patch) -> None:
    """A follower believes the leader's commit index whatever it holds itself."""

    def believe(self: Any, leader_commit: int) -> None:
        self._wal.commit = max(self._wal.commit, min(leader_commit, self._wal.last_index))

    patch.set(Follower, "_commit_matched", believe)


def _commit_of_older_terms(patch: Patch) -> None:
    """Replicas are counted for any entry: figure 8 of the paper."""
    advance = Replication.advance_commit

    def of_any_term(self: Any) -> None:
        first = self.first_index
        self.first_index = 0
        advance(self)
        self.first_index = first

    patch.set(Replication, "advance_commit", of_any_term)


def _no_pre_vote(patch: Patch) -> None:
    def campaign(self: Any) -> None:
        self._campaign(needs_all_votes=self._wal.fresh)

    patch.set(Election, "_start_pre_vote", campaign)


def _read_without_quorum(patch: Patch) -> None:
    def at_once(self: Any, applied: int) -> None:
        self._reads.finish([], applied)

    patch.set(Leader, "finish_reads", at_once)


def _vouch_of_any_size(patch: Patch) -> None:
    def suffices(self: Any, vouch: FollowerTerm) -> bool:
        return bool(vouch.term == self.replication.term)

    patch.set(Leader, "_forms_quorum_with", suffices)


def _fresh_confirms(patch: Patch) -> None:
    on_ack = Replication.on_ack

    def confirming(self: Any, name: str, ack: msg.Ack) -> bool:
        if ack.term == self.term and name in self._membership.peers:
            self._membership.peers[name].confirmed_round = ack.read
        return on_ack(self, name, ack)

    patch.set(Replication, "on_ack", confirming)


def _read_before_noop(patch: Patch) -> None:
    patch.set(Leader, "_begin_reads", lambda self: self._reads.begin(self._wal.commit))


def _fresh_votes(patch: Patch) -> None:
    """A member with a new disk votes, and is counted, as any other."""
    init = Wal.__init__

    def never_fresh(self: Wal, *args: Any, **kwargs: Any) -> None:
        init(self, *args, **{**kwargs, "fresh": False})

    patch.set(Wal, "__init__", never_fresh)


def _learner_counted(patch: Patch) -> None:
    """Whoever is given everything counts."""
    track = Membership._track_peers

    def tracked(self: Any) -> None:
        track(self)
        self.voters = self.peers

    patch.set(Membership, "_track_peers", tracked)


def _changes_at_once(patch: Patch) -> None:
    """A change may be made while the last one is not committed."""

    def checked(self: Any, asked: Any, new_id: int) -> Any:
        members = self._membership
        progress = members.replication_progress
        return membership.apply_change(members.configuration, asked, new_id, progress)

    patch.set(Reconfiguration, "check", checked)


# ---- directories that go back


def _match_index_never_lowered(patch: Patch) -> None:
    record = Progress.record_rejection

    def keeping(self: Any, ack: msg.Ack, last_index: int) -> bool:
        return ack.next_index > self.match_index and record(self, ack, last_index)

    patch.set(Progress, "record_rejection", keeping)


def _shrunk_log_unnoticed(patch: Patch) -> None:
    patch.set(Progress, "highest_index_held", lambda _self, _commit: 0)


def _votes_at_once(patch: Patch) -> None:
    patch.set(RollbackGuard, "is_unchecked", lambda *_: False)


def _committed_entries_not_compared(patch: Patch) -> None:
    patch.set(follower, "first_conflict_index", lambda *_: None)


def _only_terms_compared(patch: Patch) -> None:
    patch.set(replication, "entry_checksum", lambda _entry: 0)


def _introductions_ignored(patch: Patch) -> None:
    patch.set(Membership, "check_peer_membership", lambda *_: None)


def _uncommitted_members_claimed(patch: Patch) -> None:
    patch.set(Membership, "committed_members", property(lambda self: self.latest[1]))


# ---- what the state machine and its doors promise


def _no_sessions(patch: Patch) -> None:
    def always(self: MvccState, _origin: CommandOrigin, command: Command) -> Outcome:
        return self._execute_command(command)

    patch.set(MvccState, "_apply_once", always)


def _watch_off_by_one(patch: Patch) -> None:
    watch = WatchHub.watch

    def late(self: WatchHub, key: bytes, end: bytes | None, revision: int) -> Watcher:
        return watch(self, key, end, revision + (revision > 1))

    patch.set(WatchHub, "watch", late)


def _leases_of_an_earlier_reign(patch: Patch) -> None:
    """Who leads again goes by the deadlines that it knew when it last did."""
    sync = Replica._sync_leases

    def remember(self: Replica, now: float) -> None:
        self._leases_of_term = self.node.term
        sync(self, now)

    patch.set(Replica, "_sync_leases", remember)


def _shown_by_anybody(patch: Patch) -> None:
    """A replica shows its revision though others can make newer ones."""
    patch.set(RaftNode, "is_sole_voter_caught_up", property(lambda self: self._core is not None))


def _shown_late(patch: Patch) -> None:
    """What was applied is shown when somebody else leads, and not before it is answered."""
    on_applied = Replica._on_applied

    def applied(self: Any) -> None:
        self._publish_revision = lambda: None
        on_applied(self)
        del self._publish_revision

    patch.set(Replica, "_on_applied", applied)


def _expire_anew_granted(patch: Patch) -> None:
    """An end that was proposed for one grant of a lease id ends the next one."""

    def any_serial(self: MvccState, command: Any) -> Outcome:
        self._end_leases([lease for lease, _ in command.leases if lease in self.leases])
        return Done(self.revision)

    patch.set(MvccState, "_expire_leases", any_serial)


# ---- what keeps the store from stalling


def _slow_leader_stays(patch: Patch) -> None:
    patch.set(health.DiskHealth, "judge", lambda *_, **__: None)


def _ready_behind(patch: Patch) -> None:
    """Any word of the leader makes a follower ready, whatever it lacks."""
    patch.set(health, "judge_follower", lambda **_: None)


def _earlier_answer_dropped(patch: Patch) -> None:
    send = Channel.send_request

    def send_for_3_s(self: Channel, make: Any, deadline: float, *overdue_at: float) -> Any:
        return send(self, make, min(deadline, self._loop.time() + 3), *overdue_at)

    patch.set(Channel, "send_request", send_for_3_s)


MUTATIONS = (
    Mutation("vote not persisted", _vote_in_memory, disks.a_voter_crashes_and_is_asked_again),
    Mutation("ack before fsync", _ack_before_sync, disks.a_follower_that_acknowledged_loses_power),
    Mutation(
        "leader counts itself before its fsync",
        _leader_counts_unsynced,
        disks.a_leader_that_acknowledged_loses_power,
    ),
    Mutation(
        "ack during a slow fsync",
        _ack_during_sync,
        disks.a_follower_loses_power_during_a_slow_fsync,
    ),
    Mutation(
        "commit during a slow fsync",
        _commit_during_sync,
        disks.a_leader_loses_power_during_a_slow_fsync,
    ),
    Mutation("no sync at all", tweak=_no_sync),
    Mutation("snapshot without fsync of the directory", tweak=_no_directory_sync),
    Mutation(
        "checksum of the log not checked", _log_checksum_unchecked, disks.a_bit_of_the_log_flips
    ),
    Mutation(
        "checksum of snapshots not checked",
        _snapshot_checksum_unchecked,
        disks.a_member_comes_back_to_damaged_snapshots,
    ),
    Mutation(
        "missing segment not noticed",
        _missing_segment_unnoticed,
        disks.the_last_segment_of_the_log_is_lost,
    ),
    Mutation(
        "ack without term", _ack_without_term, scenarios.a_late_acknowledgement_of_an_older_term
    ),
    Mutation("blind truncation", _blind_truncation, scenarios.a_shorter_message_comes_again),
    Mutation(
        "commit index not clamped to what matched",
        _commit_unmatched,
        scenarios.a_heartbeat_to_who_has_entries_of_its_own,
    ),
    Mutation(
        "commit of an older term counted",
        _commit_of_older_terms,
        scenarios.an_entry_of_an_older_term_on_a_majority,
    ),
    Mutation("no pre-vote", _no_pre_vote, scenarios.a_member_that_cannot_hear),
    Mutation(
        "ReadIndex without quorum",
        _read_without_quorum,
        scenarios.a_deposed_leader_is_asked_to_read,
    ),
    Mutation(
        "two members of five counted as a majority",
        _vouch_of_any_size,
        scenarios.two_of_five_are_asked_to_read,
    ),
    Mutation(
        "a new disk confirms reads",
        _fresh_confirms,
        scenarios.a_follower_forgot_whom_it_follows,
    ),
    Mutation(
        "ReadIndex before the term's no-op",
        _read_before_noop,
        scenarios.a_new_leader_is_asked_before_its_first_entry_is_committed,
    ),
    Mutation(
        "a new disk votes like any other",
        _fresh_votes,
        scenarios.who_forgot_and_who_was_behind_meet,
    ),
    Mutation("a learner is counted", _learner_counted, scenarios.a_leader_is_alone_with_a_learner),
    Mutation(
        "two changes of members at once",
        _changes_at_once,
        scenarios.a_second_change_is_asked_for_at_once,
    ),
    Mutation(
        "match index never lowered", _match_index_never_lowered, rollback.a_follower_is_rolled_back
    ),
    Mutation(
        "a log that shrank is not noticed",
        _shrunk_log_unnoticed,
        rollback.the_leader_fails_while_a_rolled_back_follower_catches_up,
    ),
    Mutation(
        "a member's pre-vote counts right after its start",
        _votes_at_once,
        rollback.a_rolled_back_leader_starts_before_the_election,
    ),
    Mutation(
        "committed entries are not compared with the leader's",
        _committed_entries_not_compared,
        rollback.another_fails_before_the_leader_reaches_a_rolled_back_member,
    ),
    Mutation(
        "entries are compared by their terms only",
        _only_terms_compared,
        rollback.a_rolled_back_member_votes_twice_in_one_term,
    ),
    Mutation(
        "a lone member ignores its fellows' members",
        _introductions_ignored,
        rollback.the_first_member_is_rolled_back_to_its_time_alone,
    ),
    Mutation(
        "members that are not committed stop a lone member",
        _uncommitted_members_claimed,
        rollback.a_lone_member_meets_a_member_whose_addition_was_cut_off,
    ),
    Mutation("session table missing", _no_sessions),
    Mutation("watch resumed off by one", _watch_off_by_one),
    Mutation(
        "lease deadlines of an earlier reign",
        _leases_of_an_earlier_reign,
        scenarios.a_leader_comes_back_and_remembers_old_deadlines,
    ),
    Mutation(
        "a lease's end hits the next grant of its id",
        _expire_anew_granted,
        scenarios.a_lease_ends_after_it_was_granted_anew,
    ),
    Mutation("a replica that is not alone shows its revision", _shown_by_anybody),
    Mutation("a revision is shown after it was answered", _shown_late, plan=Plan(0, members=1)),
    Mutation("a leader with a slow disk stays", _slow_leader_stays, plan=Plan(12, liveness=True)),
    Mutation("a follower that is far behind is ready", _ready_behind, plan=Plan(28, liveness=True)),
    Mutation(
        "the answer to an earlier attempt is dropped",
        _earlier_answer_dropped,
        plan=Plan(7, members=1, liveness=True),
    ),
)
