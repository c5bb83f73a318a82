"""Measures an answer of etcd's API before it is built. Pure.

A result that was read from the state machine shares its keys and values, and costs little memory.
Every later step copies them. So a request is measured at the state machine, and refused there.

A transaction is measured before it is proposed, because an error after that would hide its writes.
Which branch will run is not known yet, so the larger one counts. If other writes enlarge the answer
in between, it is sent all the same.
"""

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from wherry.store.etcd import messages as wire
from wherry.store.kv import CompactedError, FutureRevisionError, KeyValue, Range
from wherry.store.mvcc.log_commands import MAX_COMMAND_BYTES, range_contains
from wherry.store.mvcc.state_machine import MvccState
from wherry.wire.etcd import rpc_pb2

MAX_ANSWER_BYTES: Final = 64 << 20
TOO_LARGE: Final = f"etcdserver: the answer would exceed {MAX_ANSWER_BYTES >> 20} MiB"
_FIELDS_BYTES: Final = 24  # of a key's revisions, version and lease, about


def size_bytes(kvs: Iterable[KeyValue]) -> int:
    return sum(len(kv.key) + len(kv.value) + _FIELDS_BYTES for kv in kvs)


def is_surely_small(txn: rpc_pb2.TxnRequest) -> bool:
    """Tell whether a transaction returns only a few single keys, whatever the store holds."""
    reads = [read for op in _flatten([*txn.success, *txn.failure]) if (read := _read_of(op))]
    are_few = len(reads) * MAX_COMMAND_BYTES <= MAX_ANSWER_BYTES
    return are_few and all(read.end is None for read in reads)


def exceeds_limit(txn: rpc_pb2.TxnRequest, state: MvccState) -> bool:
    """Tell whether one of a transaction's branches would return too much of `state`."""
    return any(_branch_exceeds_limit(branch, state) for branch in (txn.success, txn.failure))


def _branch_exceeds_limit(branch: Sequence[rpc_pb2.RequestOp], state: MvccState) -> bool:
    total = 0
    written: list[tuple[bytes, int]] = []  # later reads return these keys, with so many bytes
    for op in _flatten(branch):
        if read := _read_of(op):
            # With such a revision, the transaction is refused when this branch runs.
            with contextlib.suppress(CompactedError, FutureRevisionError):
                total += size_bytes(state.range(read, MAX_ANSWER_BYTES).kvs)
            total += sum(size for key, size in written if range_contains(read.key, read.end, key))
            if total > MAX_ANSWER_BYTES:
                return True
        if op.HasField("request_put"):
            written.append((op.request_put.key, op.request_put.ByteSize()))
    return False


def _flatten(ops: Iterable[rpc_pb2.RequestOp]) -> Iterator[rpc_pb2.RequestOp]:
    for op in ops:
        if op.HasField("request_txn"):
            yield from _flatten([*op.request_txn.success, *op.request_txn.failure])
        else:
            yield op


def _read_of(op: rpc_pb2.RequestOp) -> Range | None:
    """Return the keys that an operation returns, before any filter or order; None if none."""
    if op.HasField("request_range") and not op.request_range.count_only:
        return wire.range_op(op.request_range)
    if op.request_put.prev_kv:
        return Range(op.request_put.key)
    if op.request_delete_range.prev_kv:
        return Range(op.request_delete_range.key, op.request_delete_range.range_end or None)
    return None
