"""Answers `Log` with the stream that REST serves as `pods/log`."""

import codecs
from collections.abc import AsyncGenerator
from contextlib import aclosing
from urllib.parse import urlencode

import orjson

from wherry.api.errors import BadRequestError, error_from_status
from wherry.api.log_search import ALL_PODS
from wherry.apiserver.tunnel.streams import PodStreams
from wherry.apiserver.verbs import ApiRequest
from wherry.http.message import QueryParameters, Response, StreamingResponse
from wherry.wire.v1 import cluster_pb2 as pb


def as_get_request(message: pb.LogRequest) -> pb.GetRequest:
    """Return the request as which a log is authorized and audited."""
    return pb.GetRequest(
        resource=pb.Resource(version="v1", plural="pods"),
        namespace=message.namespace,
        name=message.name,
        subresource="log",
    )


async def read_log(
    streams: PodStreams, request: ApiRequest, message: pb.LogRequest
) -> AsyncGenerator[pb.LogChunk, None]:
    """Yield a container's log as it arrives from the agent."""
    if not request.namespace or request.name in ("", ALL_PODS):
        raise BadRequestError("namespace and name must name one pod; 'wherry logs' searches many")
    options = {field.json_name: value for field, value in message.ListFields()}  # REST's names
    reply = await streams.serve_log(request, QueryParameters(urlencode(options)))
    if isinstance(reply, Response):
        raise error_from_status(orjson.loads(bytes(reply.body)))
    if isinstance(reply, StreamingResponse):
        decoder = codecs.getincrementaldecoder("utf-8")("replace")
        async with aclosing(reply.chunks) as pieces:
            async for piece in pieces:
                yield pb.LogChunk(text=decoder.decode(piece))
        if rest := decoder.decode(b"", final=True):
            yield pb.LogChunk(text=rest)
