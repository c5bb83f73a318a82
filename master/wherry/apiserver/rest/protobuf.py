"""Converts JSON responses to protobuf, for clients that accept nothing else."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial
from typing import Final

import orjson

from wherry.api.kinds import Kind
from wherry.apiserver.bodies.protobuf.encode import can_encode, encode, encode_watch_frame
from wherry.apiserver.cpu_offload import is_large, offload_if_long
from wherry.apiserver.rest.accept import PROTOBUF, ResponseFormat, not_acceptable_error
from wherry.http.message import JSON, Reply, Response, StreamingResponse

_WATCH: Final = f"{PROTOBUF};stream=watch"


def check_protobuf_supported(kind: Kind, form: ResponseFormat) -> None:
    """Raise `NotAcceptableError` if a protobuf response would have to hold a custom resource.

    The check runs before the request changes anything.
    """
    if not form.kind and not can_encode(kind.api_version, kind.kind):
        raise not_acceptable_error()


async def to_protobuf_reply(reply: Reply) -> Reply:
    """Convert a JSON response (object, list or Status) or a watch stream to protobuf."""
    if isinstance(reply, StreamingResponse):
        reply.chunks = _watch_frames(reply.chunks)
        reply.content_type = _WATCH
    elif isinstance(reply, Response) and reply.content_type == JSON:
        body = bytes(reply.body)
        reply.body = await offload_if_long(lambda: encode(orjson.loads(body)), long=is_large(body))
        reply.content_type = PROTOBUF
    return reply


async def _watch_frames(chunks: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
    async with aclosing(chunks):
        async for lines in chunks:
            yield await offload_if_long(partial(_lines_to_frames, lines), long=is_large(lines))


def _lines_to_frames(lines: bytes) -> bytes:
    return b"".join([encode_watch_frame(orjson.loads(line)) for line in lines.splitlines()])
