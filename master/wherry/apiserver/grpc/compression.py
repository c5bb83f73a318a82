"""Decides which replies are compressed: large ones on port 6444, for another machine.

A list of Services shrinks to a twentieth. The public port does not compress, since its relays bound
a client's memory by the bytes that they see.
"""

import socket
from contextlib import suppress
from functools import lru_cache
from typing import Final
from urllib.parse import unquote

import grpc
import grpc.aio

from wherry.apiserver.grpc.call_handler import Call

MIN_BYTES: Final = 8192
"""A single event is usually smaller, and would be compressed once for each node."""


def compress_if_remote(context: Call) -> bool:
    """Compress the replies of a call from another machine; return whether it is one."""
    scheme, _, address = unquote(context.peer()).partition(":")
    host = address.rpartition(":")[0].strip("[]")
    if scheme not in ("ipv4", "ipv6") or _is_own_address(host):
        return False
    context.set_compression(grpc.Compression.Gzip)
    return True


async def compress_reply_if_large(context: Call, size: int) -> None:
    if size >= MIN_BYTES and compress_if_remote(context):
        with suppress(grpc.aio.InternalError):  # the client went away
            await context.send_initial_metadata(())  # only these name the algorithm


@lru_cache(maxsize=1024)
def _is_own_address(host: str) -> bool:
    """Tell whether the kernel's route to `host` begins at `host`; nothing is sent."""
    try:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((host, 1))
            return probe.getsockname()[0] in (host, "127.0.0.1")
    except OSError:
        return False
