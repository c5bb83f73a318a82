"""etcd's KV service."""

from wherry.store.etcd import answer_size
from wherry.store.etcd import messages as wire
from wherry.store.etcd.service import EtcdBackend, answer_too_large, unary_handler
from wherry.store.kv import DeleteResult, KeyNotFoundError, LeaseNotFoundError, PutResult
from wherry.store.mvcc.log_commands import Compact
from wherry.wire.etcd import rpc_pb2, rpc_pb2_grpc


class KVService(rpc_pb2_grpc.KVServicer):
    """etcd's KV service."""

    def __init__(self, backend: EtcdBackend) -> None:
        self.backend = backend

    @unary_handler
    async def Range(self, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        """Read a key or a range of keys."""
        read = wire.range_op(request)
        if not request.serializable:
            await self.backend.catch_up()
        most_bytes = 0 if wire.is_reordered(request) else answer_size.MAX_ANSWER_BYTES
        result = self.backend.replica.state.range(read, most_bytes)
        result = wire.filter_sort_and_limit(request, result)
        if answer_size.size_bytes(result.kvs) > answer_size.MAX_ANSWER_BYTES:
            raise answer_too_large("read the keys in pages, with a limit")
        return wire.range_message(result, self.backend.header(result.revision))

    async def _refuse_large_answer(self, txn: rpc_pb2.TxnRequest) -> None:
        if answer_size.is_surely_small(txn):
            return
        await self.backend.catch_up()
        if answer_size.exceeds_limit(txn, self.backend.replica.state):
            raise answer_too_large("nothing was changed; ask for fewer keys, or leave out prev_kv")

    @unary_handler
    async def Put(self, request: rpc_pb2.PutRequest) -> rpc_pb2.PutResponse:
        """Write a key."""
        try:
            done = await self.backend.store.txn([], [wire.put_op(request)])
        except KeyNotFoundError as error:
            if request.lease and request.lease not in self.backend.replica.state.leases:
                raise LeaseNotFoundError(str(error)) from error  # outside of txn it comes first
            raise
        previous = done.results[0] if request.prev_kv else None
        prev = previous.prev if isinstance(previous, PutResult) else None
        return rpc_pb2.PutResponse(
            header=self.backend.header(done.revision),
            prev_kv=wire.kv_message(prev) if prev else None,
        )

    @unary_handler
    async def DeleteRange(self, request: rpc_pb2.DeleteRangeRequest) -> rpc_pb2.DeleteRangeResponse:
        """Delete a key or a range of keys."""
        delete = wire.delete_op(request)
        if request.prev_kv:
            op = rpc_pb2.RequestOp(request_delete_range=request)
            await self._refuse_large_answer(rpc_pb2.TxnRequest(success=[op]))
        done = await self.backend.store.txn([], [delete])
        result = done.results[0]
        gone = result.deleted if isinstance(result, DeleteResult) else ()
        return rpc_pb2.DeleteRangeResponse(
            header=self.backend.header(done.revision),
            deleted=len(gone),
            prev_kvs=[wire.kv_message(kv) for kv in gone] if request.prev_kv else [],
        )

    @unary_handler
    async def Txn(self, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:
        """Run a transaction: the comparisons choose one of its two branches."""
        wire.check_txn_size(request)
        success = [wire.parse_op(one) for one in request.success]
        failure = [wire.parse_op(one) for one in request.failure]
        compares = [wire.parse_compare(one) for one in request.compare]
        await self._refuse_large_answer(request)
        done = await self.backend.store.txn(compares, success, failure)
        response = wire.txn_message(request, done)
        response.header.CopyFrom(self.backend.header(done.revision))
        return response

    @unary_handler
    async def Compact(self, request: rpc_pb2.CompactionRequest) -> rpc_pb2.CompactionResponse:
        """Discard old revisions. `physical` is ignored: their memory is freed soon anyway."""
        revision = await self.backend.store.apply(lambda origin: Compact(origin, request.revision))
        return rpc_pb2.CompactionResponse(header=self.backend.header(revision))
