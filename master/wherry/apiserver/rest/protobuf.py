"""Converts JSON responses to protobuf, for clients that accept nothing else."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial
from typing import Final

import orjson

from wherry.api.kinds import Kind
from wherry.apiserver.bodies.protobuf.encode import can_encode, encode, frame
from wherry.apiserver.long_work import computed, is_large
from wherry.apiserver.rest.accept import PROTOBUF, Form, not_acceptable
from wherry.http.message import JSON, Reply, Response, Stream

_WATCH: Final = f"{PROTOBUF};stream=watch"


def check(kind: Kind, form: Form) -> None:
    """Raise `NotAcceptableError` if a protobuf response would have to hold a custom resource.

    The check runs before the request changes anything.
    """
    if not form.kind and not can_encode(kind.api_version, kind.kind):
        raise not_acceptable()


async def converted(reply: Reply) -> Reply:
    """Convert a JSON response (object, list or Status) or a watch stream to protobuf."""
    if isinstance(reply, Stream):
        reply.chunks, reply.content_type = _frames(reply.chunks), _WATCH
    elif isinstance(reply, Response) and reply.content_type == JSON:
        body = bytes(reply.body)
        reply.body = await computed(lambda: encode(orjson.loads(body)), long=is_large(body))
        reply.content_type = PROTOBUF
    return reply


async def _frames(chunks: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
    async with aclosing(chunks):
        async for lines in chunks:
            yield await computed(partial(_framed, lines), long=is_large(lines))


def _framed(lines: bytes) -> bytes:
    return b"".join([frame(orjson.loads(line)) for line in lines.splitlines()])
