"""Keeps the reply of `WriteMany` within what its client accepts.

A gRPC client turns a larger message into RESOURCE_EXHAUSTED, although the writes are stored.
"""

from typing import Final

import orjson

from wherry.api.errors import error_from_status
from wherry.apiserver.grpc.errors import truncate_error
from wherry.wire.v1 import cluster_pb2 as pb

CLIENT_DEFAULT_BYTES: Final = 4 << 20
"""The largest message that gRPC's libraries accept by default."""
_TEXT_LENGTH: Final = 256
_KEPT: Final = 4
"""How many warnings, and causes of a Status, a truncated reply keeps."""


def truncate_replies(message: pb.WriteManyReply, max_bytes: int) -> None:
    """Truncate the largest replies until `message` fits. Each still tells its write's outcome."""
    excess = message.ByteSize() - max_bytes
    if excess <= 0:
        return
    for reply in sorted(message.replies, key=lambda each: -each.ByteSize()):
        before = reply.ByteSize()
        _truncate(reply)
        excess -= before - reply.ByteSize()
        if excess <= 0:
            return


def _truncate(reply: pb.BatchReply) -> None:
    reply.truncated = True
    reply.ClearField("object")
    reply.ClearField("value")
    reply.warnings[:] = [text[:_TEXT_LENGTH] for text in reply.warnings[:_KEPT]]
    if reply.status:
        error = error_from_status(orjson.loads(reply.status))
        reply.status = orjson.dumps(truncate_error(error, _TEXT_LENGTH, _KEPT).to_status())
