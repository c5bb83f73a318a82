"""Operations of a transaction, as canonical msgpack, and their results. Pure.

The structs are arrays, told apart by their first element: old logs hold them, so the layout
of an existing one never changes. What is new gets a kind of its own, which a version that does
not know it refuses to read, instead of doing something else.
"""

from typing import final

import msgspec

from wherry.store.kv import CompareTarget, DeleteResult, PutResult, RangeResult


class PutOp(msgspec.Struct, frozen=True, array_like=True, tag="p", gc=False):
    """A transaction's put of one key, as it is encoded in the Raft log."""

    key: bytes
    value: bytes
    lease: int = 0


class UpdateOp(msgspec.Struct, frozen=True, array_like=True, tag="u", gc=False):
    """A transaction's put of an existing key; a `value` or `lease` of None keeps the old one."""

    key: bytes
    value: bytes | None
    lease: int | None


class DeleteOp(msgspec.Struct, frozen=True, array_like=True, tag="d", gc=False):
    """A transaction's deletion of `key`, or of the range [key, end)."""

    key: bytes
    end: bytes | None = None


class RangeOp(msgspec.Struct, frozen=True, array_like=True, tag="r", gc=False):
    """A transaction's read of `key`, or of the range [key, end)."""

    key: bytes
    end: bytes | None = None
    limit: int = 0
    revision: int = 0
    keys_only: bool = False
    count_only: bool = False


class Check(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A transaction's comparison of one key's `target` field with `operand`, in log form."""

    key: bytes
    target: CompareTarget
    op: str
    operand: int | bytes


class RangeCheck(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A comparison that every key of [key, end) must pass."""

    key: bytes
    end: bytes | None
    target: CompareTarget
    op: str
    operand: int | bytes


@final
class TxnOp(msgspec.Struct, frozen=True, array_like=True, tag="t"):
    """A nested transaction, whose writes get the same revision."""

    checks: tuple[RangeCheck, ...]
    success: tuple["EntryOp", ...]
    failure: tuple["EntryOp", ...]


EntryOp = PutOp | UpdateOp | DeleteOp | RangeOp | TxnOp


class RangeDone(msgspec.Struct, frozen=True, array_like=True, tag="r"):
    """The result of a range read inside a transaction."""

    result: RangeResult


class PutDone(msgspec.Struct, frozen=True, array_like=True, tag="p"):
    """The result of a put inside a transaction."""

    result: PutResult


class DeleteDone(msgspec.Struct, frozen=True, array_like=True, tag="d"):
    """The result of a deletion inside a transaction."""

    result: DeleteResult


@final
class TxnDone(msgspec.Struct, frozen=True, array_like=True, tag="t"):
    """The result of a nested transaction: the branch taken, and its operations' results."""

    succeeded: bool
    results: tuple["OpDone", ...]


OpDone = RangeDone | PutDone | DeleteDone | TxnDone
