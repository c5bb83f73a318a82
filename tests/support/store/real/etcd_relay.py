"""Stands between clients and a real etcd, and spoils answers as a cluster in trouble does.

Every call is passed on as bytes, whatever its method: one with a single message is a stream, too.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncIterator
from enum import Enum
from typing import Any

import grpc
import grpc.aio

TXN = "/etcdserverpb.KV/Txn"
WATCH = "/etcdserverpb.Watch/Watch"


class Fault(Enum):
    """What happens to one transaction."""

    ANSWER_LOST = "etcdserver: request timed out"  # it was applied
    LOST = "etcdserver: request timed out, possibly due to previous leader failure"  # it was not
    REFUSED = "etcdserver: no leader"


class Relay(grpc.GenericRpcHandler):
    """See the module; `faults` are taken by the next transactions."""

    def __init__(self, target: str) -> None:
        self._channel = grpc.aio.insecure_channel(target)
        self.faults: deque[Fault] = deque()
        self.transactions = 0
        """That reached etcd."""
        self.watched = asyncio.Event()
        """Watches are served; if this is cleared they end, and wait."""
        self.watched.set()
        self._watches: set[Any] = set()

    def service(self, handler_call_details: Any) -> Any:
        method = handler_call_details.method

        async def serve(requests: Any, context: Any) -> AsyncIterator[bytes]:
            fault = self.faults.popleft() if method == TXN and self.faults else None
            if fault in (Fault.LOST, Fault.REFUSED):
                await context.abort(grpc.StatusCode.UNAVAILABLE, fault.value)
            if method == WATCH:
                await self.watched.wait()
            self.transactions += method == TXN
            call = self._channel.stream_stream(method)(requests)
            if method == WATCH:
                self._watches.add(call)
            try:
                async for answer in call:
                    if fault is not None:
                        await context.abort(grpc.StatusCode.UNAVAILABLE, fault.value)
                    yield answer
            except grpc.aio.AioRpcError as error:
                await context.abort(error.code(), error.details() or "")
            except asyncio.CancelledError:
                if not call.cancelled():
                    raise  # this call was cancelled, not the one behind it
            finally:
                self._watches.discard(call)

        return grpc.stream_stream_rpc_method_handler(serve)

    def cut_watches(self) -> None:
        """End all watches; new ones wait until `watched` is set."""
        self.watched.clear()
        for call in self._watches:
            call.cancel()

    async def close(self) -> None:
        await self._channel.close()


@contextlib.asynccontextmanager
async def relay(target: str) -> AsyncIterator[tuple[Relay, str]]:
    """Relay to an etcd; also yields the address."""
    one = Relay(target)
    server = grpc.aio.server()
    server.add_generic_rpc_handlers((one,))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        yield one, f"127.0.0.1:{port}"
    finally:
        await server.stop(None)
        await one.close()
