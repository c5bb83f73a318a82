"""Authenticates each call on the HTTPS port before its request is read, and bounds its transfers.

grpcio receives a unary request whole before it calls the handler, so a caller without credentials
could make it hold 4 MiB for each stream. The guard therefore serves every method as a stream in both
directions, which is the same on the wire, and reads the request itself.
"""

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Any, NoReturn

import grpc
import grpc.aio
from google.protobuf.message import DecodeError

from wherry.api.errors import BadRequestError, StatusError, TimeoutStatusError, UnauthorizedError
from wherry.apiserver.grpc.call_handler import (
    Call,
    CallCredentials,
    CallHandler,
    RequestLimits,
    metadata_and_token,
)
from wherry.apiserver.grpc.errors import abort_call
from wherry.apiserver.grpc.malformed_messages import UNREADABLE, Handler
from wherry.apiserver.grpc.public.relay import ConnectionRelay


class AuthInterceptor(grpc.aio.ServerInterceptor):  # type: ignore[type-arg]  # generic only in the stubs
    """Wraps all methods, those of health and reflection too.

    `find_relay` returns the relay behind one of grpcio's peers, and `accepted` is called for each
    authenticated call.
    """

    def __init__(
        self,
        calls: CallHandler,
        bounds: RequestLimits,
        find_relay: Callable[[str], ConnectionRelay | None],
        accepted: Callable[[], None],
    ) -> None:
        self._calls = calls
        self._bounds = bounds
        self._find_relay = find_relay
        self._accepted = accepted

    async def intercept_service(self, continuation: Any, handler_call_details: Any) -> Handler:
        handler = await continuation(handler_call_details)

        async def serve(_requests: object, context: Call) -> None:
            with suppress(grpc.aio.InternalError):  # the client went away
                try:
                    await self._serve(handler_call_details.method, handler, context)
                except StatusError as error:
                    await abort_call(context, error)

        return handler and grpc.stream_stream_rpc_method_handler(serve)

    async def _serve(self, method: str, handler: Handler, context: Call) -> None:
        relay = self._find_relay(context.peer())
        if relay is None:  # its connection has ended meanwhile
            raise UnauthorizedError("Unauthorized")
        metadata, token = metadata_and_token(context)
        caller = CallCredentials(relay.certificate, token, metadata, relay.address, self._bounds)
        try:
            await self._calls.authenticate(caller, method)
        except StatusError:
            relay.note_authentication(succeeded=False)
            raise
        relay.note_authentication(succeeded=True)
        self._accepted()
        relay.calls += 1
        try:
            await _GuardedCall(context, handler, relay, caller, self._bounds).run_handler()
        except asyncio.CancelledError:
            # `LongRunningSessions` cancels the streams of a removed user, for which grpcio sends no status.
            await self._calls.authenticate(caller, method)
            raise
        finally:
            relay.calls -= 1


class _GuardedCall:
    """Runs a method's handler, and stands for grpcio's context towards it."""

    def __init__(
        self,
        context: Call,
        handler: Handler,
        relay: ConnectionRelay,
        caller: CallCredentials,
        bounds: RequestLimits,
    ) -> None:
        self.caller = caller
        self._context = context
        self._handler = handler
        self._relay = relay
        self._limits = bounds.limits
        self._unreadable = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)

    async def run_handler(self) -> None:
        handler = self._handler
        if handler.request_streaming:
            await self._send_replies(handler.stream_stream(self._read_requests(), self))
            if self._unreadable:
                _refuse_unreadable()
            return
        try:
            async with asyncio.timeout(self._limits.body_s):
                data = await self._read_message()
        except TimeoutError as error:
            raise TimeoutStatusError("the request did not arrive in time") from error
        if data is None or (request := self._decode(data)) is None:
            _refuse_unreadable()
        method = handler.unary_unary or handler.unary_stream
        # An ordinary watch must not count as a client that has held memory for a long time.
        with self._relay.track_buffered_bytes(
            len(data) if len(data) > self._limits.header_bytes else 0
        ):
            await self._send_replies(method(request, self))

    async def _send_replies(self, replies: Any) -> None:
        """Send what a handler yields or returns; one that returns None has called `write`."""
        if inspect.isasyncgen(replies):
            async for reply in replies:
                await self.write(reply)
        elif (reply := await replies) is not None:
            await self.write(reply)

    async def write(self, reply: Any) -> None:
        data = self._handler.response_serializer(reply)
        stalled = asyncio.get_running_loop().call_later(
            self._limits.write_stall_s, self._relay.drop_connection
        )
        try:
            with self._relay.track_buffered_bytes(len(data)):
                await self._context.write(data)
        finally:
            stalled.cancel()

    async def _read_requests(self) -> AsyncIterator[Any]:
        while (data := await self._read_message()) is not None:
            if (request := self._decode(data)) is None:
                return
            yield request

    async def _read_message(self) -> bytes | None:
        with self._relay.track_incoming_bytes():
            data = await self._context.read()
        return data if isinstance(data, bytes) else None

    def _decode(self, data: bytes) -> Any:
        try:
            return self._handler.request_deserializer(data)
        except DecodeError:
            self._unreadable = True
            return None


def _refuse_unreadable() -> NoReturn:
    raise BadRequestError(UNREADABLE)
