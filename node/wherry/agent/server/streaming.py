"""Connects an upgraded connection with the runtime's stream server, byte for byte.

containerd's stream server, on loopback, receives the client's request head with another path. From
then on the agent copies bytes in both directions, for SPDY and WebSocket alike. `dial` answers 101
itself and connects to a pod's address.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from wherry.api.dialing import dial_failure
from wherry.api.errors import ServiceUnavailableError, UnavailableError
from wherry.http import Request, Tunnel

CHUNK: Final = 64 * 1024
CONNECT_S: Final = 10.0
SWITCHED: Final = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"
_DROPPED: Final = ("host", "authorization", "content-length")


def rewritten_head(request: Request, url: str) -> bytes:
    """Return the HTTP head of `request`, rewritten for the runtime's stream server at `url`."""
    parts = urlsplit(url)
    target = parts.path + (f"?{parts.query}" if parts.query else "")
    lines = [f"{request.method} {target} HTTP/1.1", f"Host: {parts.netloc}"]
    lines += [f"{name}: {value}" for name, value in request.header_lines if name not in _DROPPED]
    if request.method == "POST":
        lines.append("Content-Length: 0")
    return ("\r\n".join(lines) + "\r\n\r\n").encode("latin-1")


async def splice(request: Request, url: str, client: Tunnel) -> None:
    """Forward an upgrade request to the runtime's stream server, then relay both ways.

    Raises:
        UnavailableError: the stream server does not answer.
    """
    parts = urlsplit(url)
    try:
        upstream, downstream = await asyncio.open_connection(parts.hostname, parts.port)
    except OSError as error:
        raise UnavailableError(f"the runtime's stream server does not answer: {error}") from error
    downstream.write(rewritten_head(request, url))
    await _relay_both_ways(upstream, downstream, client)


async def dial(host: str, port: int) -> Callable[[Tunnel], Awaitable[None]]:
    """Open a TCP connection to a pod; return a function that relays a client's tunnel to it.

    Raises:
        ServiceUnavailableError: the connection failed; the message is Go's.
    """
    try:
        async with asyncio.timeout(CONNECT_S):
            upstream, downstream = await asyncio.open_connection(host, port)
    except (OSError, TimeoutError, OverflowError) as error:
        raise ServiceUnavailableError(f"dial tcp {host}:{port}: {dial_failure(error)}") from error

    async def run(client: Tunnel) -> None:
        await client.write(SWITCHED)
        await _relay_both_ways(upstream, downstream, client)

    return run


async def _relay_both_ways(
    upstream: asyncio.StreamReader, downstream: asyncio.StreamWriter, client: Tunnel
) -> None:
    """Copy both ways until the server's side ends, then close the connection."""
    try:
        async with asyncio.TaskGroup() as tasks:
            up = tasks.create_task(_copy_client_to_server(client, downstream))
            with suppress(OSError):  # either side went away: so does the other one
                while data := await upstream.read(CHUNK):
                    await client.write(data)
            up.cancel()
    finally:
        downstream.transport.abort()  # `close` would wait for a server that has stopped reading


async def _copy_client_to_server(client: Tunnel, downstream: asyncio.StreamWriter) -> None:
    """Copy the client's bytes to the server, and then its EOF."""
    with suppress(OSError):
        while data := await client.read():
            downstream.write(data)
            await downstream.drain()
        if downstream.can_write_eof() and not downstream.is_closing():
            downstream.write_eof()
