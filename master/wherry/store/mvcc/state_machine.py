"""The replicated state machine: multi-version keys, leases and sessions. Pure.

    apply(bytes) -> Outcome        a pure function of (state, bytes)

`apply` uses no clock, no randomness and no I/O, and never iterates over a set. So every replica
that applied the same commands holds the same state (`digest()` proves it). A command that is
refused gives an `Outcome`. An exception in `apply` means a bug, or a command that is newer than
this version, and must stop the process before the replicas diverge.

`keyspace.py` holds the keys and their versions. This module adds transactions, leases, sessions
and alarms.

Physical and logical compaction are two things. `Compact` moves `compact_revision` at once;
`sweep_compacted` later frees the memory in small steps, and waits while a snapshot is being read.
No client can tell whether that has happened.

A snapshot is the state as of `compact_revision`, followed by the events since: restoring it
is replaying it, and it may be read in pieces while commands are applied.
"""

import hashlib
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence

from wherry.store.kv import CompareTarget, DeleteResult, KeyValue, PutResult
from wherry.store.mvcc.keyspace import GrantedLease, Keyspace
from wherry.store.mvcc.log_commands import (
    COMPACTED,
    FUTURE_REVISION,
    KEY_NOT_FOUND,
    LEASE_EXISTS,
    LEASE_NOT_FOUND,
    MAX_SEQ_WINDOW,
    NO_SPACE,
    NOSPACE,
    SESSION_EXPIRED,
    STALE_SEQ,
    Alarm,
    Command,
    CommandOrigin,
    Compact,
    Done,
    Expire,
    Forget,
    Grant,
    Granted,
    Outcome,
    Refused,
    Register,
    Registered,
    Revoke,
    Transact,
    Transacted,
    Txn,
    decode_command,
    decode_outcome,
    encode_outcome,
)
from wherry.store.mvcc.operation import (
    Check,
    DeleteDone,
    DeleteOp,
    EntryOp,
    OpDone,
    PutDone,
    PutOp,
    RangeCheck,
    RangeDone,
    RangeOp,
    TxnDone,
    TxnOp,
    UpdateOp,
)
from wherry.store.mvcc.snapshot import FORMAT, MvccSnapshot, MvccSnapshotHeader, Restorer

_DEDUPLICATED = Txn | Transact | Grant | Revoke | Compact | Alarm
"""The commands that carry a session and a sequence number, so that a retry is applied only once."""
MAX_SESSIONS = 1024


class ClientSession:
    """A client session: the results of its commands from number `oldest` on, kept for retries."""

    __slots__ = ("oldest", "results")

    def __init__(self, oldest: int = 0) -> None:
        self.oldest = oldest
        self.results: dict[int, Outcome] = {}

    def forget_below(self, oldest: int) -> None:
        """Drop the stored results of commands numbered below `oldest`, which the client has."""
        if oldest <= self.oldest:
            return
        if oldest - self.oldest > len(self.results):
            self.results = {seq: got for seq, got in self.results.items() if seq >= oldest}
        else:
            for seq in range(self.oldest, oldest):
                self.results.pop(seq, None)
        self.oldest = oldest


class MvccState(Keyspace):
    """The store's replicated state machine: versioned keys, leases, sessions and alarms."""

    def __init__(self) -> None:
        super().__init__()
        # Counts the snapshots that replaced this state, so that a slow reader notices a change.
        self.restore_count = 0
        self.applied = 0  # commands applied: the serial of leases
        self.alarms: set[tuple[int, int]] = set()  # (member, kind); only ever iterated sorted
        self.lease_epoch = 0  # moves whenever a lease comes or goes; not part of the state
        self._sessions: OrderedDict[int, ClientSession] = OrderedDict()  # least recently used first
        self._next_session = 1

    # ---- writing

    def apply(self, data: bytes) -> Outcome:
        """Apply one command and return the result for its client."""
        command = decode_command(data)
        self.applied += 1
        if isinstance(command, _DEDUPLICATED) and command.origin.session:
            return self._apply_once(command.origin, command)
        return self._execute_command(command)

    def _apply_once(self, origin: CommandOrigin, command: Command) -> Outcome:
        session = self._sessions.get(origin.session)
        if session is None:
            return Refused(SESSION_EXPIRED)
        self._sessions.move_to_end(origin.session)
        session.forget_below(origin.oldest)
        known = session.results.get(origin.seq)
        if known is not None:
            return known
        if not session.oldest <= origin.seq < session.oldest + MAX_SEQ_WINDOW:
            return Refused(STALE_SEQ)
        outcome = session.results[origin.seq] = self._execute_command(command)
        return outcome

    def cached_outcome(self, origin: CommandOrigin) -> Outcome | None:
        """Return the stored result of the already applied command `origin`, or None."""
        session = self._sessions.get(origin.session)
        return session.results.get(origin.seq) if session else None

    def _execute_command(self, command: Command) -> Outcome:
        outcome: Outcome
        match command:
            case Txn():
                outcome = self._apply_txn(command.checks, command.success, command.failure)
            case Transact():  # the form for transactions that compare a range of keys
                body = command.body
                outcome = self._apply_txn(body.checks, body.success, body.failure)
            case Grant():
                outcome = self._grant_lease(command)
            case Revoke():
                outcome = self._revoke_lease(command.lease)
            case Expire():
                outcome = self._expire_leases(command)
            case Compact():
                outcome = self._compact(command.revision)
            case Alarm():
                outcome = self._set_alarm(command)
            case Register():
                outcome = self._register_session()
            case Forget():
                self._sessions.pop(command.session, None)
                outcome = Done(self.revision)
        return outcome

    def _register_session(self) -> Outcome:
        session = self._next_session
        self._next_session = self._next_session + 1
        self._sessions[session] = ClientSession()
        if len(self._sessions) > MAX_SESSIONS:
            self._sessions.popitem(last=False)
        return Registered(session)

    def _apply_txn(
        self,
        checks: Sequence[Check | RangeCheck],
        success: Sequence[EntryOp],
        failure: Sequence[EntryOp],
    ) -> Outcome:
        succeeded = all(map(self._comparison_holds, checks))
        ops = success if succeeded else failure
        nested_outcomes: list[bool] = []
        refused = self._check_branch(ops, nested_outcomes)
        if refused is not None:
            return refused
        results = self._run_ops(ops, iter(nested_outcomes))
        self._commit()
        return Transacted(self.revision, succeeded, results)

    def _check_branch(self, ops: Sequence[EntryOp], nested_outcomes: list[bool]) -> Refused | None:
        """Check a transaction's branch before running it; return its refusal, or None.

        The conditions of nested transactions are evaluated on the way, and their outcomes are
        appended to `nested_outcomes` in order.
        """
        # As in etcd, a refused write wins over a refused read, so the read's refusal is held back.
        read_refusal: Refused | None = None
        for op in ops:
            refused: Refused | None = None
            if isinstance(op, PutOp):
                if op.lease or self.alarms:
                    refused = self._check_put(op.lease)
            elif isinstance(op, RangeOp):
                if op.revision:
                    read_refusal = read_refusal or self._check_range_revision(op.revision)
            elif isinstance(op, UpdateOp):
                refused = self._check_update(op)
            elif isinstance(op, TxnOp):
                refused = self._check_nested_txn(op, nested_outcomes)
                if refused is not None and refused.code in (COMPACTED, FUTURE_REVISION):
                    read_refusal = read_refusal or refused
                    refused = None
            if refused is not None:
                return refused
        return read_refusal

    def _check_nested_txn(self, op: TxnOp, nested_outcomes: list[bool]) -> Refused | None:
        holds_all = all(map(self._comparison_holds, op.checks))
        nested_outcomes.append(holds_all)
        return self._check_branch(op.success if holds_all else op.failure, nested_outcomes)

    def _check_update(self, op: UpdateOp) -> Refused | None:
        if self.current_version(op.key) is None:
            return Refused(KEY_NOT_FOUND)
        return self._check_put(op.lease or 0)

    def _check_put(self, lease: int) -> Refused | None:
        if self.alarms and any(kind == NOSPACE for _, kind in self.alarms):
            return Refused(NO_SPACE)
        return Refused(LEASE_NOT_FOUND) if lease and lease not in self.leases else None

    def _check_range_revision(self, revision: int) -> Refused | None:
        if revision > self.revision:
            return Refused(FUTURE_REVISION)
        if revision < self.compact_revision:
            return Refused(COMPACTED, self.compact_revision)
        return None

    def _run_ops(
        self, ops: Sequence[EntryOp], nested_outcomes: Iterator[bool]
    ) -> tuple[OpDone, ...]:
        results: list[OpDone] = []
        for op in ops:
            match op:
                case PutOp():
                    results.append(PutDone(PutResult(self._put(op.key, op.value, op.lease))))
                case DeleteOp():
                    gone = [self._delete(key) for key in self._live_keys(op.key, op.end)]
                    results.append(DeleteDone(DeleteResult(gone)))
                case RangeOp():
                    results.append(RangeDone(self._range(op, self._working_revision())))
                case UpdateOp():
                    results.append(PutDone(PutResult(self._apply_update(op))))
                case TxnOp():
                    holds = next(nested_outcomes)
                    done = self._run_ops(op.success if holds else op.failure, nested_outcomes)
                    results.append(TxnDone(holds, done))
        return tuple(results)

    def _apply_update(self, op: UpdateOp) -> KeyValue | None:
        """Put a key but keep its value or lease, as etcd's `ignore_value` and `ignore_lease` do."""
        before = self.current_version(op.key)
        old_value = before.value if before else b""
        old_lease = before.lease if before else 0
        value = old_value if op.value is None else op.value
        lease = old_lease if op.lease is None else op.lease
        return self._put(op.key, value, lease)

    def _comparison_holds(self, check: Check | RangeCheck) -> bool:
        if type(check) is RangeCheck and check.end is not None:
            keys = self._live_keys(check.key, check.end)
            return (
                all(compare_key(check, self.current_version(key)) for key in keys)
                if keys
                else compare_key(check, None)
            )
        return compare_key(check, self.current_version(check.key))

    # ---- leases and compaction

    def _grant_lease(self, command: Grant) -> Outcome:
        lease = command.lease
        if lease in self.leases:
            return Refused(LEASE_EXISTS)
        refused = self._check_put(lease=0)  # under a NOSPACE alarm, a grant is refused like a put
        if refused is not None:
            return refused
        if not lease:
            lease = self.applied
            while lease in self.leases:
                lease += 1
        self.leases[lease] = GrantedLease(command.ttl_s, self.applied)
        self.lease_epoch += 1
        return Granted(lease, command.ttl_s, self.revision)

    def _revoke_lease(self, lease: int) -> Outcome:
        if lease not in self.leases:
            return Refused(LEASE_NOT_FOUND)
        self._end_leases([lease])
        return Done(self.revision)

    def _expire_leases(self, command: Expire) -> Outcome:
        over = [
            lease
            for lease, serial in command.leases
            if lease in self.leases and self.leases[lease].serial == serial
        ]
        self._end_leases(over)
        return Done(self.revision)

    def _end_leases(self, leases: Sequence[int]) -> None:
        """Remove `leases`, and delete all their keys in one revision, in a fixed order."""
        for lease in leases:
            ended = self.leases.pop(lease, None)
            if ended is not None:
                self.lease_epoch += 1
                for key in sorted(ended.keys):
                    self._delete(key)
        self._commit()

    def _set_alarm(self, command: Alarm) -> Outcome:
        alarm = (command.member, command.kind)
        if command.active:
            self.alarms.add(alarm)
        else:
            self.alarms.discard(alarm)
        return Done(self.revision)

    def _compact(self, revision: int) -> Outcome:
        if revision > self.revision:
            return Refused(FUTURE_REVISION)
        if self._before_jump and revision > self._before_jump[0]:
            self._before_jump = None
        if revision <= self.compact_revision:
            return Refused(COMPACTED, self.compact_revision)
        self.compact_revision = revision
        return Done(self.revision)

    def history_bytes(self, revision: int) -> int:
        """Return the bytes that a compaction up to `revision` would free."""
        return sum(
            len(event.prev.key) + len(event.prev.value)
            for events in self.retained_events(self._swept_revision, revision)
            for event in events
            if event.prev is not None
        )

    # ---- snapshots

    def header(self) -> MvccSnapshotHeader:
        """Return the snapshot's header: revisions, leases, sessions and alarms."""
        return MvccSnapshotHeader(
            FORMAT,
            self.applied,
            self.revision,
            self.compact_revision,
            self._next_session,
            [(lease, self.leases[lease].ttl_s, self.leases[lease].serial) for lease in self.leases],
            [
                (sid, one.oldest, [(seq, encode_outcome(got)) for seq, got in one.results.items()])
                for sid, one in self._sessions.items()
            ],
            sorted(self.alarms),
        )

    def snapshot(self) -> MvccSnapshot:
        """Return a consistent view of the current state, readable while writes go on."""
        return MvccSnapshot(self)

    def restorer(self) -> Restorer:
        """Return a `Restorer` that replaces this state with a snapshot fed in chunks."""
        return Restorer(self, MvccState())

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace this state by the one that a snapshot's chunks describe."""
        restorer = self.restorer()
        for chunk in chunks:
            restorer.feed(chunk)
        restorer.finish()

    def begin_replay(self, header: MvccSnapshotHeader) -> None:
        """Begin a restore with the snapshot's header: revisions, leases, sessions and alarms."""
        self.applied = header.applied
        self.compact_revision = header.compact_revision
        self._next_session = header.next_session
        self._swept_revision = self.revision = max(1, header.compact_revision)
        self.leases = {lease: GrantedLease(ttl_s, serial) for lease, ttl_s, serial in header.leases}
        self.alarms = set(header.alarms)
        for sid, oldest, results in header.sessions:
            session = self._sessions[sid] = ClientSession(oldest)
            session.results = {seq: decode_outcome(got) for seq, got in results}

    def end_replay(self) -> None:
        """Build the indices from the replayed keys."""
        for kv in self._end_replay():
            if kv.lease:
                self.leases[kv.lease].keys.add(kv.key)

    def replace_with(self, other: "MvccState") -> None:
        """Take over the content of `other`, which must not be used any more."""
        pins = self.pins
        epoch = self.lease_epoch
        replaced = self.restore_count
        self.__dict__.update(other.__dict__)
        self.pins = pins
        self.lease_epoch = epoch + 1
        self.restore_count = replaced + 1

    def digest(self) -> str:
        """Hash the whole logical state; replicas at the same log index have the same hash."""
        sha = hashlib.sha256()
        with self.snapshot() as view:
            for chunk in view.chunks():
                sha.update(chunk)
        return sha.hexdigest()


def compare_key(check: Check | RangeCheck, kv: KeyValue | None) -> bool:
    """Whether a comparison with one key holds; None is an absent key."""
    actual: int | bytes
    match check.target:
        case CompareTarget.VERSION:
            actual = kv.version if kv else 0
        case CompareTarget.CREATE:
            actual = kv.create_revision if kv else 0
        case CompareTarget.MOD:
            actual = kv.mod_revision if kv else 0
        case CompareTarget.LEASE:
            actual = kv.lease if kv else 0
        case CompareTarget.VALUE:
            if kv is None:  # as etcd: no comparison with the value of an absent key holds
                return False
            actual = kv.value
    # `validate_command` has checked the operator and the operand's type before the proposal.
    expected = check.operand
    match check.op:
        case "=":
            return actual == expected
        case "!=":
            return actual != expected
        case "<":
            return actual < expected  # type: ignore[operator]  # both ints or both bytes
        case _:
            return actual > expected  # type: ignore[operator]
