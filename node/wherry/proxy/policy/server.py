"""The Unix socket on which the agent reports new sandboxes; see `wherry.host.policy_request`."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec

from wherry.api.errors import ConfigError
from wherry.host.policy_request import SOCKET, PolicyRequest

log = logging.getLogger(__name__)
_REQUEST_BYTES: Final = 4 << 20
_ANSWER_CHARACTERS: Final = 500
Enforce = Callable[[PolicyRequest], Awaitable[str]]


async def serve(directory: Path, enforce: Enforce) -> None:
    """Answer until cancelled.

    Raises:
        ConfigError: the socket cannot be made.
    """
    tasks = asyncio.TaskGroup()

    def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tasks.create_task(_answer(enforce, reader, writer), name="policy-request")

    async with tasks:
        try:
            await asyncio.to_thread(directory.mkdir, 0o700, parents=True, exist_ok=True)
            path = directory / SOCKET
            server = await asyncio.start_unix_server(connected, str(path), limit=_REQUEST_BYTES)
            path.chmod(0o600)
        except OSError as error:
            raise ConfigError(f"--state-dir: cannot listen in {directory}: {error}") from error
        with closing(server):
            await asyncio.Event().wait()


async def _answer(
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
