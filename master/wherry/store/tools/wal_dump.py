"""Describes the records of a log as text or JSON."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final

import msgspec

from wherry.api.times import format_time
from wherry.store.members import membership
from wherry.store.mvcc.log_commands import (
    Alarm,
    Command,
    CommandOrigin,
    Compact,
    Expire,
    Forget,
    Grant,
    Register,
    Revoke,
    Transact,
    Txn,
    decode_command,
)
from wherry.store.mvcc.operation import (
    Check,
    DeleteOp,
    EntryOp,
    PutOp,
    RangeCheck,
    RangeOp,
    TxnOp,
    UpdateOp,
)
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.raft.entry import COMMAND, CONFIGURATION, NOOP
from wherry.store.raft.wal_format import (
    CUT,
    ENTRY,
    FIRST,
    HARD,
    META,
    NEXT,
    RESET,
    TIME,
    VOTER,
    WalMeta,
    iter_records,
)
from wherry.store.tools.inspection import KINDS

_MAX_OPS: Final = 4  # of a transaction, that are named one by one


@dataclass(frozen=True, slots=True)
class RecordLine:
    """One log record as `wherry store dump` prints it; `index` is 0 except for an ENTRY."""

    file: str
    offset: int
    kind: str
    index: int
    term: int
    bytes: int
    text: str

    def __str__(self) -> str:
        return f"{self.file}:{self.offset:<10} {self.kind:5}  {self.text}"

    def json(self) -> dict[str, Any]:
        """Return the record as a JSON object."""
        return asdict(self)


def describe_segment(name: str, data: bytes) -> Iterator[RecordLine]:
    """Yield a description of each record of a log segment, up to the first bad one."""
    for offset, kind, a, b, payload in iter_records(data):
        term = {HARD: a, ENTRY: b, RESET: b}.get(kind, 0)
        index = a if kind == ENTRY else 0
        yield RecordLine(
            name,
            offset,
            KINDS.get(kind, f"{kind}?"),
            index,
            term,
            len(payload),
            _format_record(kind, a, b, payload),
        )


def _format_record(kind: int, a: int, b: int, payload: bytes) -> str:
    if kind == META:
        meta = msgspec.msgpack.decode(payload, type=WalMeta)
        age = "a new disk" if meta.fresh else "a voter"
        known = f" ({meta.id:x})" if meta.id else ""
        base = f"; joined {describe_members(meta.base)}" if meta.base else ""
        return (
            f"member {meta.member}{known} of cluster {meta.cluster}, {age}, "
            f"format {meta.format}{base}"
        )
    if kind == ENTRY:
        return f"entry {a} of term {b}: {describe_command(payload)}"
    return {
        HARD: (
            f"term {a}, vote for {payload.decode(errors='replace') or 'nobody'}, committed to {b}"
        ),
        CUT: f"the entries from {a} on came from another leader: discarded",
        FIRST: f"the entries before {a} are in a snapshot: no longer needed",
        RESET: f"a snapshot replaced all entries up to {a} of term {b}",
        NEXT: "the log continues in the next segment",
        TIME: f"written at {format_time(a / 1000)}" if a else "the end of a write",
        VOTER: "it has caught up: from here on its vote counts as any other",
    }.get(kind, f"of a newer version; a={a} b={b}")


def describe_command(payload: bytes) -> str:
    """Describe a log entry's payload in words: a no-op, a membership change or a command."""
    if payload[:1] == NOOP:
        return "no-op, written by a new leader"
    if payload[:1] == CONFIGURATION:
        return f"from here on the members are {describe_members(payload[1:])}"
    if payload[:1] != COMMAND:
        return f"of type {payload[:1].hex() or 'none'}, {len(payload)} bytes"
    try:
        return _format_command(decode_command(payload[1:]))
    except msgspec.MsgspecError as error:
        return f"a command that this version does not know: {error}"


def describe_members(data: bytes) -> str:
    """Describe an encoded membership as a list of names, ids and learner marks."""
    try:
        members = membership.decode(data).members
    except msgspec.MsgspecError as error:
        return f"not known to this version: {error}"
    return ", ".join(
        f"{one.key} ({one.id:x}{', learner' if one.learner else ''})" for one in members
    )


def _format_command(command: Command) -> str:
    match command:
        case Expire(leases):
            return f"end leases {', '.join(_format_lease(lease) for lease, _ in leases)}"
        case Register():
            return "open a session"
        case Forget(session):
            return f"close session {session}"
        case _:
            return _format_client_command(command) + _format_session(command.origin)


def _format_client_command(command: Txn | Transact | Grant | Revoke | Compact | Alarm) -> str:
    match command:
        case Txn():
            return _format_txn(command)
        case Transact():
            return _format_op(command.body)
        case Grant(_, ttl_s, lease):
            return f"grant lease {_format_lease(lease)} for {ttl_s} s"
        case Revoke(_, lease):
            return f"revoke lease {_format_lease(lease)}"
        case Compact(_, revision):
            return f"compact to revision {revision}"
        case Alarm(_, member, kind, active):
            return f"{'raise' if active else 'end'} alarm {kind} of member {member:x}"


def _format_txn(txn: Txn) -> str:
    if not txn.checks and not txn.failure and len(txn.success) == 1:
        return _format_op(txn.success[0])
    return _format_conditional(txn.checks, txn.success, txn.failure)


def _format_conditional(
    checks: Sequence[Check | RangeCheck], success: Sequence[EntryOp], failure: Sequence[EntryOp]
) -> str:
    if_ = " and ".join(
        f"{c.target.value}({_format_compared_keys(c)}) {c.op} {_format_operand(c.operand)}"
        for c in checks
    )
    text = f"txn if {if_ or 'true'} then {_format_ops(success)}"
    return f"{text} else {_format_ops(failure)}" if failure else text


def _format_compared_keys(check: Check | RangeCheck) -> str:
    return (
        _format_key_range(check.key, check.end)
        if isinstance(check, RangeCheck)
        else _format_key(check.key)
    )


def _format_ops(ops: Sequence[EntryOp]) -> str:
    more = f" and {len(ops) - _MAX_OPS} more" if len(ops) > _MAX_OPS else ""
    return f"[{'; '.join(_format_op(op) for op in ops[:_MAX_OPS])}{more}]"


def _format_op(op: EntryOp) -> str:
    match op:
        case PutOp(key, value, lease):
            under = f" under lease {_format_lease(lease)}" if lease else ""
            return f"put {_format_key(key)}, {len(value)} bytes{under}"
        case DeleteOp(key, end):
            return f"delete {_format_key_range(key, end)}"
        case RangeOp(key, end):
            return f"range {_format_key_range(key, end)}"
        case UpdateOp(key, value):
            what = "its lease" if value is None else f"{len(value)} bytes"
            return f"update {_format_key(key)}: {what}"
        case TxnOp():
            return _format_conditional(op.checks, op.success, op.failure)


def _format_key_range(key: bytes, end: bytes | None) -> str:
    return _format_key(key) if end is None else f"[{_format_key(key)}, {_format_key(end)})"


def _format_key(key: bytes) -> str:
    return key.decode(errors="backslashreplace").replace("\0", "\\0") or '""'


def _format_operand(operand: int | bytes) -> str:
    return str(operand) if isinstance(operand, int) else f"{len(operand)} bytes"


def _format_lease(lease: int) -> str:
    return f"{lease:x}" if lease else "of its own choice"


def _format_session(origin: CommandOrigin) -> str:
    return f"  (session {origin.session} seq {origin.seq})" if origin.session else ""


@dataclass(frozen=True, slots=True)
class PrefixUsage:
    """The number and total size of the live keys under a prefix such as `/registry/pods`."""

    prefix: str
    keys: int
    bytes: int


def usage_by_prefix(state: MvccState, depth: int = 2) -> list[PrefixUsage]:
    """Count the live keys and their bytes by the first `depth` path parts, largest first."""
    keys: Counter[str] = Counter()
    sizes: Counter[str] = Counter()
    for key in state.all_keys():
        kv = state.current_version(key)
        if kv is not None:
            name = "/".join(_format_key(key).split("/")[: depth + 1])
            keys[name] += 1
            sizes[name] += len(kv.key) + len(kv.value)
    return [PrefixUsage(name, keys[name], size) for name, size in sizes.most_common()]
