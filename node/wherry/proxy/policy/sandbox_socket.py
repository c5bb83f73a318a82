"""The Unix socket on which the agent reports new sandboxes; see `wherry.host.policy_request`."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec

from wherry.host.policy_request import SOCKET, PolicyRequest
from wherry.host.unix_listener import listen_when_writable

log = logging.getLogger(__name__)
_REQUEST_BYTES: Final = 4 << 20
_ANSWER_CHARACTERS: Final = 500
Enforce = Callable[[PolicyRequest], Awaitable[str]]


async def serve(directory: Path, enforce: Enforce) -> None:
    """Serve the agent's NetworkPolicy requests on a Unix socket in `directory`.

    Raises:
        ConfigError: the socket cannot be made, for another reason than a full or read-only disk.
    """
    tasks = asyncio.TaskGroup()

    def on_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tasks.create_task(_answer_request(enforce, reader, writer), name="policy-request")

    async with tasks:
        server = await listen_when_writable(
            directory,
            SOCKET,
            on_connection,
            meanwhile="new pods may wait",
            line_bytes=_REQUEST_BYTES,
        )
        with closing(server):
            await server.start_serving()  # here, so that a cancellation closes the socket
            await asyncio.Event().wait()


async def _answer_request(
    enforce: Enforce, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    with closing(writer):
        try:
            request = msgspec.json.decode(await reader.readline(), type=PolicyRequest)
        except (OSError, ValueError, msgspec.DecodeError) as error:
            log.warning("a request of the agent cannot be read: %s", error)
            return
        answer = " ".join((await enforce(request)).split())[:_ANSWER_CHARACTERS]
        if not writer.is_closing():
            writer.write(f"{answer}\n".encode())
