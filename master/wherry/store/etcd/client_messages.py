"""Converts the store's types to and from etcd's messages, for a client of etcd. Pure.

`offset` is what the store's revisions have more than etcd's (`cluster_identity_key.py`). Revision 0
means "none" or "now" on both sides.
"""

from collections.abc import Iterable, Sequence

from wherry.store.etcd.messages import OPERATORS, TARGETS
from wherry.store.kv import (
    Compare,
    CompareTarget,
    DeleteRange,
    DeleteResult,
    Event,
    KeyValue,
    NestedResult,
    NestedTxn,
    Op,
    OpResult,
    Put,
    PutResult,
    Range,
    RangeResult,
)
from wherry.wire.etcd import kv_pb2, rpc_pb2


def parse_key_value(message: kv_pb2.KeyValue, offset: int = 0) -> KeyValue:
    """Convert etcd's KeyValue message to the store's type."""
    return KeyValue(
        message.key,
        message.value,
        message.create_revision and message.create_revision + offset,
        message.mod_revision + offset,
        message.version,
        message.lease,
    )


def range_request(
    request: Range, offset: int = 0, *, serializable: bool = False
) -> rpc_pb2.RangeRequest:
    """Convert a `Range` to etcd's range request."""
    return rpc_pb2.RangeRequest(
        key=request.key,
        range_end=request.end or b"",
        limit=request.limit,
        revision=_to_etcd_revision(request.revision, offset),
        keys_only=request.keys_only,
        count_only=request.count_only,
        serializable=serializable,
    )


def range_result(message: rpc_pb2.RangeResponse, revision: int, offset: int = 0) -> RangeResult:
    """Convert etcd's range response to a `RangeResult`."""
    kvs = [parse_key_value(kv, offset) for kv in message.kvs]
    return RangeResult(
        (message.header.revision or revision) + offset, kvs, message.count, message.more
    )


def txn_request(
    compares: Sequence[Compare], success: Sequence[Op], failure: Sequence[Op], offset: int = 0
) -> rpc_pb2.TxnRequest:
    """Build etcd's transaction request, asking for all that `Store.txn` returns."""
    return rpc_pb2.TxnRequest(
        compare=[_compare_message(one, offset) for one in compares],
        success=[_request_op(one, offset) for one in success],
        failure=[_request_op(one, offset) for one in failure],
    )


def _compare_message(one: Compare, offset: int) -> rpc_pb2.Compare:
    number, field = next((n, f) for n, (target, f) in TARGETS.items() if target is one.target)
    result = next(number for number, text in OPERATORS.items() if text == one.op)
    message = rpc_pb2.Compare(result=result, target=number, key=one.key, range_end=one.end or b"")
    is_revision = one.target in (CompareTarget.MOD, CompareTarget.CREATE) and isinstance(
        one.operand, int
    )
    setattr(
        message, field, _to_etcd_revision(int(one.operand), offset) if is_revision else one.operand
    )
    return message


def _request_op(one: Op, offset: int) -> rpc_pb2.RequestOp:
    match one:
        case Put():
            put = rpc_pb2.PutRequest(
                key=one.key,
                value=b"" if one.ignore_value else one.value,
                lease=0 if one.ignore_lease else one.lease,
                prev_kv=True,
                ignore_value=one.ignore_value,
                ignore_lease=one.ignore_lease,
            )
            return rpc_pb2.RequestOp(request_put=put)
        case DeleteRange():
            delete = rpc_pb2.DeleteRangeRequest(key=one.key, range_end=one.end or b"", prev_kv=True)
            return rpc_pb2.RequestOp(request_delete_range=delete)
        case Range():
            return rpc_pb2.RequestOp(request_range=range_request(one, offset))
        case NestedTxn():
            nested = txn_request(one.compares, one.success, one.failure, offset)
            return rpc_pb2.RequestOp(request_txn=nested)


def op_results(
    messages: Iterable[rpc_pb2.ResponseOp], revision: int, offset: int = 0
) -> list[OpResult]:
    """Convert the `responses` of etcd's TxnResponse to the store's operation results."""
    results: list[OpResult] = []
    for message in messages:
        match message.WhichOneof("response"):
            case "response_range":
                results.append(range_result(message.response_range, revision, offset))
            case "response_put":
                put = message.response_put
                prev = parse_key_value(put.prev_kv, offset) if put.HasField("prev_kv") else None
                results.append(PutResult(prev))
            case "response_txn":
                txn = message.response_txn
                results.append(
                    NestedResult(txn.succeeded, op_results(txn.responses, revision, offset))
                )
            case _:
                gone = [
                    parse_key_value(kv, offset) for kv in message.response_delete_range.prev_kvs
                ]
                results.append(DeleteResult(gone))
    return results


def parse_event(message: kv_pb2.Event, offset: int = 0) -> Event:
    """Convert an etcd watch event to the store's `Event`."""
    prev = parse_key_value(message.prev_kv, offset) if message.HasField("prev_kv") else None
    return Event(
        parse_key_value(message.kv, offset), prev, deleted=message.type == kv_pb2.Event.DELETE
    )


def _to_etcd_revision(revision: int, offset: int) -> int:
    """Return etcd's number for a revision.

    One from before the offset becomes 1, which no key has.
    """
    return max(revision - offset, 1) if revision > 0 else revision
