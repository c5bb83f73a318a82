"""A watch on one member of a real etcd; the client leaves a member that falls silent.

etcd reports the progress of a quiet watch every ten minutes, so it is asked for it: a member that
is frozen or cut off does not answer. From 3.5.22 on, a healthy one does not either while nothing
has been written since the watch began, so a read follows an unanswered request.
"""

import asyncio
from typing import Any, Final

import grpc.aio

from wherry.api.errors import UnavailableError
from wherry.wire.etcd import rpc_pb2, rpc_pb2_grpc

EOF: Final[Any] = getattr(grpc.aio, "EOF")  # noqa: B009  # missing from the published types
HAS_LEADER: Final = (("hasleader", "true"),)
"""Metadata that makes a member refuse a call, or end a stream, while it knows no leader."""
_QUIET_S: Final = 1.0  # what tells nothing for so long is asked for its progress ...
_ANSWER_S: Final = 3.0  # ... and left if it does not answer
_READ_S: Final = 1.5  # the last part of that time is for the read
_READ: Final = rpc_pb2.RangeRequest(key=b"\0", count_only=True, serializable=True)
_ASK_PROGRESS: Final = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest())


def open_stream(method: Any, **options: Any) -> Any:
    """Open a bidirectional gRPC stream for manual writes, which grpc's type stubs do not allow."""
    return method(**options)


class WatchStream:
    """One watch on an etcd member, over a gRPC stream."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._call = open_stream(rpc_pb2_grpc.WatchStub(channel).Watch, metadata=HAS_LEADER)
        self._channel = channel
        self._reading: asyncio.Future[Any] | None = None
        self._read_at: float | None = (
            None  # it was asked, and gets a read if it is silent until then
        )

    async def begin(self, request: rpc_pb2.WatchRequest) -> None:
        """Send the watch request; raise `TimeoutError` if the member does not accept it in time."""
        async with asyncio.timeout(_ANSWER_S):
            await self._call.write(request)

    async def next_response(self, most_s: float) -> rpc_pb2.WatchResponse | None:
        """Return the watch's next response, or None after waiting at most `most_s` seconds.

        Raises:
            UnavailableError: the stream ended.
            TimeoutError: the member does not answer.
        """
        if self._reading is None:
            self._reading = asyncio.ensure_future(self._call.read())
        now = asyncio.get_running_loop().time()
        patience_s = _QUIET_S if self._read_at is None else max(0.0, self._read_at - now)
        await asyncio.wait([self._reading], timeout=min(most_s, patience_s))
        if not self._reading.done():
            await self._probe_silent_member()
            return None
        response = self._reading.result()
        self._reading = None
        self._read_at = None
        if response is EOF:
            raise UnavailableError("etcd ended the watch")
        return response  # type: ignore[no-any-return]  # the call's type is not published

    async def _probe_silent_member(self) -> None:
        now = asyncio.get_running_loop().time()
        if self._read_at is None:
            self._read_at = now + _ANSWER_S - _READ_S
            async with asyncio.timeout(_ANSWER_S):
                await self._call.write(_ASK_PROGRESS)
        elif now >= self._read_at:
            async with asyncio.timeout(_READ_S):
                await rpc_pb2_grpc.KVStub(self._channel).Range(_READ, metadata=HAS_LEADER)
            self._read_at = None

    def close(self) -> None:
        """Cancel the watch's gRPC stream and any pending read."""
        if self._reading is not None and not self._reading.cancel():
            self._reading.exception()  # it ended just now, and nobody will ask
        self._call.cancel()
