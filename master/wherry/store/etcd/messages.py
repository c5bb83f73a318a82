"""Converts etcd's messages to and from the store's types, for the server. Pure.

What the store cannot do raises `ValueError` with etcd's text where etcd has one.
"""

from collections.abc import Sequence
from typing import Final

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
    TxnResult,
)
from wherry.wire.etcd import kv_pb2, rpc_pb2

MAX_TXN_OPS: Final = 128
TARGETS: Final = {
    rpc_pb2.Compare.VERSION: (CompareTarget.VERSION, "version"),
    rpc_pb2.Compare.CREATE: (CompareTarget.CREATE, "create_revision"),
    rpc_pb2.Compare.MOD: (CompareTarget.MOD, "mod_revision"),
    rpc_pb2.Compare.VALUE: (CompareTarget.VALUE, "value"),
    rpc_pb2.Compare.LEASE: (CompareTarget.LEASE, "lease"),
}
OPERATORS: Final = {
    rpc_pb2.Compare.EQUAL: "=",
    rpc_pb2.Compare.NOT_EQUAL: "!=",
    rpc_pb2.Compare.LESS: "<",
    rpc_pb2.Compare.GREATER: ">",
}
_SORT_KEYS = {
    rpc_pb2.RangeRequest.KEY: lambda kv: kv.key,
    rpc_pb2.RangeRequest.VERSION: lambda kv: kv.version,
    rpc_pb2.RangeRequest.CREATE: lambda kv: kv.create_revision,
    rpc_pb2.RangeRequest.MOD: lambda kv: kv.mod_revision,
    rpc_pb2.RangeRequest.VALUE: lambda kv: kv.value,
}


# ---- from etcd's messages


def needs_all_keys(request: rpc_pb2.RangeRequest) -> bool:
    """Tell whether sorting or filtering must see all keys before `limit` may be applied."""
    return (
        request.sort_order != rpc_pb2.RangeRequest.NONE
        and (request.sort_target, request.sort_order)
        != (rpc_pb2.RangeRequest.KEY, rpc_pb2.RangeRequest.ASCEND)
    ) or bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def _has_custom_sort(request: rpc_pb2.RangeRequest) -> bool:
    """Whether the request asks for another order than ascending keys."""
    return (
        request.sort_order == rpc_pb2.RangeRequest.DESCEND
        or request.sort_target != rpc_pb2.RangeRequest.KEY
    )


def is_reordered(request: rpc_pb2.RangeRequest) -> bool:
    """Tell whether the answer may be something else than the first keys of the range."""
    return needs_all_keys(request) or _has_custom_sort(request)


def range_op(request: rpc_pb2.RangeRequest) -> Range:
    """Convert etcd's RangeRequest to a `Range`.

    `filter_sort_and_limit` later applies the request's filters, order and limit to the result.
    """
    _check_key(request.key)
    limit = max(0, request.limit)
    if needs_all_keys(request):
        limit = 0
    elif (
        _has_custom_sort(request) and limit
    ):  # etcd without an order sorts what it reads: one key more
        limit += 1
    return Range(
        request.key,
        request.range_end or None,
        limit,
        max(0, request.revision),
        request.keys_only and not is_reordered(request),
        request.count_only,
    )


def filter_sort_and_limit(request: rpc_pb2.RangeRequest, result: RangeResult) -> RangeResult:
    """Apply the request's revision filters, sort order and limit to the store's `result`."""
    if not is_reordered(request) or request.count_only:
        return result
    kvs = [kv for kv in result.kvs if _passes_revision_filters(request, kv)]
    if _has_custom_sort(request):
        descend = request.sort_order == rpc_pb2.RangeRequest.DESCEND
        kvs.sort(key=_SORT_KEYS[request.sort_target], reverse=descend)
    more = 0 < request.limit < len(kvs)
    if more:
        kvs = kvs[: request.limit]
    if request.keys_only:
        kvs = [
            KeyValue(kv.key, b"", kv.create_revision, kv.mod_revision, kv.version, kv.lease)
            for kv in kvs
        ]
    return RangeResult(result.revision, kvs, result.count, more)


def _passes_revision_filters(request: rpc_pb2.RangeRequest, kv: KeyValue) -> bool:
    return (
        kv.mod_revision >= request.min_mod_revision
        and (not request.max_mod_revision or kv.mod_revision <= request.max_mod_revision)
        and kv.create_revision >= request.min_create_revision
        and (not request.max_create_revision or kv.create_revision <= request.max_create_revision)
    )


def put_op(request: rpc_pb2.PutRequest) -> Put:
    """Convert etcd's PutRequest to the store's `Put`."""
    _check_key(request.key)
    if request.ignore_value and request.value:
        raise ValueError("etcdserver: value is provided")
    if request.ignore_lease and request.lease:
        raise ValueError("etcdserver: lease is provided")
    return Put(
        request.key, request.value, request.lease, request.ignore_value, request.ignore_lease
    )


def delete_op(request: rpc_pb2.DeleteRangeRequest) -> DeleteRange:
    """Convert etcd's DeleteRangeRequest to the store's `DeleteRange`."""
    _check_key(request.key)
    return DeleteRange(request.key, request.range_end or None)


def check_txn_size(request: rpc_pb2.TxnRequest, most: int = MAX_TXN_OPS) -> None:
    """Refuse a transaction with more than `most` operations; nested ones count, too."""
    size = max(len(request.compare), len(request.success), len(request.failure))
    if size > most:
        raise ValueError("etcdserver: too many operations in txn request")
    for one in (*request.success, *request.failure):
        if one.WhichOneof("request") == "request_txn":
            check_txn_size(one.request_txn, most - size)


def parse_op(request: rpc_pb2.RequestOp) -> Op:
    """Convert one operation of etcd's transaction request to the store's type."""
    match request.WhichOneof("request"):
        case "request_range":
            return range_op(request.request_range)
        case "request_put":
            return put_op(request.request_put)
        case "request_delete_range":
            return delete_op(request.request_delete_range)
        case "request_txn":
            txn = request.request_txn
            return NestedTxn(
                [parse_compare(one) for one in txn.compare],
                [parse_op(one) for one in txn.success],
                [parse_op(one) for one in txn.failure],
            )
        case _:
            raise ValueError("etcdserver: key not found")  # what etcd says of an empty operation


def parse_compare(request: rpc_pb2.Compare) -> Compare:
    """Convert one comparison of etcd's transaction request to the store's type."""
    _check_key(request.key)
    target, field = TARGETS[request.target]
    return Compare(
        request.key,
        target,
        OPERATORS[request.result],
        getattr(request, field),
        request.range_end or None,
    )


def _check_key(key: bytes) -> None:
    if not key:
        raise ValueError("etcdserver: key is not provided")


# ---- to etcd's messages


def kv_message(kv: KeyValue) -> kv_pb2.KeyValue:
    """Convert a `KeyValue` to etcd's message."""
    return kv_pb2.KeyValue(
        key=kv.key,
        value=kv.value,
        create_revision=kv.create_revision,
        mod_revision=kv.mod_revision,
        version=kv.version,
        lease=kv.lease,
    )


def range_message(
    result: RangeResult, header: rpc_pb2.ResponseHeader | None = None
) -> rpc_pb2.RangeResponse:
    """Convert a read's result to etcd's response."""
    return rpc_pb2.RangeResponse(
        header=header,
        kvs=[kv_message(kv) for kv in result.kvs],
        count=result.count,
        more=result.more,
    )


def txn_message(request: rpc_pb2.TxnRequest, done: TxnResult) -> rpc_pb2.TxnResponse:
    """Convert a transaction's result to etcd's TxnResponse, leaving the header to the caller."""
    before = done.revision - int(_has_writes(done.results))
    return _txn_message(request, done.succeeded, done.results, _TxnRevisionTracker(before))


class _TxnRevisionTracker:
    """Tracks the revision in a transaction's response headers, which rises at its first write."""

    def __init__(self, before: int) -> None:
        self.before = before
        self.written = False

    def header(self, *, writes: bool = False) -> rpc_pb2.ResponseHeader:
        self.written = self.written or writes
        return rpc_pb2.ResponseHeader(revision=self.before + int(self.written))


def _has_writes(results: Sequence[OpResult]) -> bool:
    return any(
        isinstance(one, PutResult)
        or (isinstance(one, DeleteResult) and bool(one.deleted))
        or (isinstance(one, NestedResult) and _has_writes(one.results))
        for one in results
    )


def _txn_message(
    request: rpc_pb2.TxnRequest,
    succeeded: bool,  # noqa: FBT001  # a field of the result
    results: Sequence[OpResult],
    revision: _TxnRevisionTracker,
) -> rpc_pb2.TxnResponse:
    taken = request.success if succeeded else request.failure
    return rpc_pb2.TxnResponse(
        succeeded=succeeded,
        responses=[
            _op_message(one, result, revision) for one, result in zip(taken, results, strict=True)
        ],
    )


def _op_message(
    request: rpc_pb2.RequestOp, result: OpResult, revision: _TxnRevisionTracker
) -> rpc_pb2.ResponseOp:
    """Convert the result of one operation, with the fields that its request asked for."""
    match result:
        case RangeResult():
            found = filter_sort_and_limit(request.request_range, result)
            return rpc_pb2.ResponseOp(response_range=range_message(found, revision.header()))
        case PutResult():
            previous = result.prev if request.request_put.prev_kv else None
            return rpc_pb2.ResponseOp(
                response_put=rpc_pb2.PutResponse(
                    header=revision.header(writes=True),
                    prev_kv=kv_message(previous) if previous else None,
                )
            )
        case DeleteResult():
            wanted = result.deleted if request.request_delete_range.prev_kv else ()
            return rpc_pb2.ResponseOp(
                response_delete_range=rpc_pb2.DeleteRangeResponse(
                    header=revision.header(writes=bool(result.deleted)),
                    deleted=len(result.deleted),
                    prev_kvs=[kv_message(kv) for kv in wanted],
                )
            )
        case NestedResult():
            inner = _txn_message(request.request_txn, result.succeeded, result.results, revision)
            inner.header.SetInParent()  # etcd's is there, and empty
            return rpc_pb2.ResponseOp(response_txn=inner)


def event_message(event: Event, *, prev_kv: bool) -> kv_pb2.Event:
    """Convert a change to etcd's watch event."""
    return kv_pb2.Event(
        type=kv_pb2.Event.DELETE if event.deleted else kv_pb2.Event.PUT,
        kv=kv_message(event.kv),
        prev_kv=kv_message(event.prev) if prev_kv and event.prev else None,
    )
