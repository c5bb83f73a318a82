"""The Unix socket on which the agent reports new sandboxes; see `wherry.host.policy_request`."""

import asyncio
import errno
import logging
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec

from wherry.api.errors import ConfigError
from wherry.host.policy_request import SOCKET, PolicyRequest
from wherry.process.failure_log import FailureLogger

log = logging.getLogger(__name__)
_REQUEST_BYTES: Final = 4 << 20
_ANSWER_CHARACTERS: Final = 500
_RETRY_S: Final = 1.0
_Connected = Callable[[asyncio.StreamReader, asyncio.StreamWriter], None]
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
        with closing(await _listen_when_writable(directory, on_connection)) as server:
            await server.start_serving()  # here, so that a cancellation closes the socket
            await asyncio.Event().wait()


async def _listen_when_writable(directory: Path, connected: _Connected) -> asyncio.Server:
    """Open the policy socket in `directory`, retrying while the disk is full or read-only.

    The proxy goes on serving Services meanwhile.
    """
    trouble = FailureLogger(log, f"listening in {directory}")
    path = directory / SOCKET
    while True:
        try:
            await asyncio.to_thread(directory.mkdir, 0o700, parents=True, exist_ok=True)
            path.unlink(missing_ok=True)  # on a read-only disk, bind would say "address in use"
            server = await asyncio.start_unix_server(
                connected, str(path), limit=_REQUEST_BYTES, start_serving=False
            )
            path.chmod(0o600)
        except OSError as error:
            text = f"--state-dir: cannot listen in {directory}: {error}"
            if error.errno not in (errno.ENOSPC, errno.EDQUOT, errno.EROFS):
                raise ConfigError(text) from error
            trouble.record_failure(
                f"{text}; new pods may wait until its disk has room and is writable"
            )
            await asyncio.sleep(_RETRY_S)
        else:
            trouble.record_success()
            return server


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
