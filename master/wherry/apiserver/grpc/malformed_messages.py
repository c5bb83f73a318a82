"""Answers gRPC messages that are not valid protobuf with INVALID_ARGUMENT.

By default, grpc answers UNKNOWN with the text of a Python exception and logs a traceback for every
such message, so any client could fill the log.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, NoReturn

import grpc
import grpc.aio
from google.protobuf.message import DecodeError

from wherry.api.errors import BadRequestError
from wherry.apiserver.grpc.errors import abort_call

UNREADABLE = "the message cannot be read as protobuf"
Handler = Any
"""A `grpc.RpcMethodHandler`; its type stubs lack the fields that are needed here."""


class _MalformedMessage:
    """Stands for a request message that could not be decoded."""


class MalformedMessageInterceptor(grpc.aio.ServerInterceptor):  # type: ignore[type-arg]  # stubs only
    """Makes a gRPC service answer undecodable request messages with INVALID_ARGUMENT."""

    def __init__(self, service: str) -> None:
        self._prefix = f"/{service}/"
        self._methods: dict[str, Handler] = {}

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Handler]],
        details: grpc.HandlerCallDetails,
    ) -> Handler:
        """Return a method's handler, wrapped to refuse undecodable messages.

        Only the handlers of methods that exist are cached.
        """
        method = str(details.method)
        known = self._methods.get(method)
        if known is not None:
            return known
        handler = await continuation(details)
        if handler is not None and method.startswith(self._prefix):
            handler = self._methods[method] = self._wrap_handler(handler)
        return handler

    def _wrap_handler(self, handler: Handler) -> Handler:
        read = handler.request_deserializer

        def deserialize_or_mark(data: bytes) -> Any:
            try:
                return read(data)
            except DecodeError:
                return _MalformedMessage()

        handler = handler._replace(request_deserializer=deserialize_or_mark)
        if handler.stream_stream is not None:
            return handler._replace(stream_stream=self._wrap_stream(handler.stream_stream))
        kind = "unary_stream" if handler.unary_stream is not None else "unary_unary"
        return handler._replace(**{kind: self._wrap_unary(getattr(handler, kind))})

    def _wrap_unary(self, perform: Callable[[Any, Any], Awaitable[Any]]) -> Any:
        async def reject_malformed(request: Any, context: Any) -> Any:
            if isinstance(request, _MalformedMessage):
                await _abort_as_malformed(context)
            return await perform(request, context)

        return reject_malformed

    def _wrap_stream(self, perform: Callable[[Any, Any], Awaitable[None]]) -> Any:
        """Wrap a streaming gRPC method, so that it fails at the first undecodable message.

        The messages before that one are still answered.
        """

        async def reject_malformed(requests: AsyncIterator[Any], context: Any) -> None:
            stopped = False

            async def well_formed_requests() -> AsyncIterator[Any]:
                nonlocal stopped
                async for request in requests:
                    if isinstance(request, _MalformedMessage):
                        stopped = True
                        return
                    yield request

            await perform(well_formed_requests(), context)
            if stopped:
                await _abort_as_malformed(context)

        return reject_malformed


async def _abort_as_malformed(context: Any) -> NoReturn:
    await abort_call(context, BadRequestError(UNREADABLE))
