"""`POST /images?bytes=N`, the node's side of `wherry image load`.

An archive is too large for a request's body, which servers hold in memory. So the client upgrades
the connection and sends N bytes; the agent answers with one line of JSON, `{}` or `{"error": ...}`.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Final

import orjson

from wherry.agent.runtime.interface import Runtime
from wherry.agent.server.streaming import SWITCHED
from wherry.api.errors import BadRequestError, MethodNotAllowedError, UnavailableError
from wherry.http import Request, Tunnel, Upgrade

IDLE_S: Final = 120.0


def load_images(request: Request, size: str, runtime: Runtime) -> Upgrade:
    """Return the upgrade reply that receives and imports an image archive of `size` bytes.

    Raises:
        StatusError: the request is no POST with an upgrade and a size.
    """
    if request.method != "POST":  # a GET needs only the right to read
        raise MethodNotAllowedError("images are loaded by POST")
    if not (request.upgrade and size.isdecimal() and len(size) < 20):
        raise BadRequestError("Upgrade request with the parameter bytes required")

    async def run(client: Tunnel) -> None:
        with contextlib.suppress(OSError):  # the client has gone
            await client.write(SWITCHED)
            answer, pieces = {}, _pieces(client, int(size))
            try:
                await runtime.import_images(pieces)
            except UnavailableError as error:
                answer["error"] = str(error)
            async for _ in pieces:  # the client reads only when it has sent everything
                pass
            await client.write(orjson.dumps(answer) + b"\n")

    return Upgrade(run)


async def _pieces(client: Tunnel, left: int) -> AsyncIterator[bytes]:
    while left > 0:
        async with asyncio.timeout(IDLE_S):
            data = await client.read()
        if not data:
            raise ConnectionResetError("the archive broke off")
        yield data[:left]
        left -= len(data)
