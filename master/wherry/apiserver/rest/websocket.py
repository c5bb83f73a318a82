"""Sends a watch or a log over a WebSocket, as browsers and fabric8 ask for them.

    watch   a text message for each event; any subprotocol is accepted and changes nothing
    log     an empty message, then the bytes; as base64 text for `base64.binary.k8s.io`

Source: apiserver `handlers/watch.go`, apimachinery `wsstream.Reader`.
"""

import asyncio
from base64 import b64encode
from contextlib import aclosing, suppress
from functools import partial
from typing import Final

from wsproto.connection import SERVER, Connection, ConnectionState
from wsproto.events import BytesMessage, CloseConnection, Event, Ping, TextMessage
from wsproto.frame_protocol import CloseReason

from wherry.api.errors import BadRequestError, StatusError
from wherry.apiserver.access.gate import PROTOCOL_TOKEN
from wherry.http import websocket
from wherry.http.message import Reply, Request, StreamingResponse, Tunnel, Upgrade

_BASE64: Final = "base64.binary.k8s.io"
_OF_LOGS: Final = ("binary.k8s.io", _BASE64)
_GOODBYE_S: Final = 1.0


class WebSocketStream:
    """Serves one watch or log stream over a WebSocket.

    Raises:
        BadRequestError: the request's WebSocket handshake is invalid.
    """

    def __init__(self, request: Request, *, watch: bool) -> None:
        offered = [
            each
            for each in websocket.offered_subprotocols(request)
            if not each.startswith(PROTOCOL_TOKEN)
        ]
        self._protocol = next((each for each in offered if watch or each in _OF_LOGS), "")
        if offered and not self._protocol:
            raise BadRequestError(f"the subprotocols of a log are {' and '.join(_OF_LOGS)}")
        self._watch = watch
        self._frames = Connection(SERVER)
        self._head = websocket.handshake_response(request, self._protocol)

    def upgrade_reply(self, reply: Reply) -> Reply:
        """Turn a streaming reply into a WebSocket upgrade; any other reply stays plain HTTP."""
        if not isinstance(reply, StreamingResponse):
            return reply
        return Upgrade(partial(self._run, reply), streams=True)

    async def _run(self, stream: StreamingResponse, tunnel: Tunnel) -> None:
        async with aclosing(stream.chunks), asyncio.TaskGroup() as tasks:
            both = (
                tasks.create_task(self._send_stream(stream, tunnel)),
                tasks.create_task(self._answer_pings(tunnel)),
            )
            await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
            for task in both:
                task.cancel()

    async def _send_stream(self, stream: StreamingResponse, tunnel: Tunnel) -> None:
        code = CloseReason.NORMAL_CLOSURE
        with suppress(ConnectionError):
            await tunnel.write(self._head)
            await self._send(tunnel, *self._to_messages(b""))
            try:
                async for piece in stream.chunks:
                    await self._send(tunnel, *self._to_messages(piece))
            except StatusError:
                code = CloseReason.INTERNAL_ERROR
            await self._send(tunnel, CloseConnection(code))
            await asyncio.sleep(_GOODBYE_S)  # the client's answer ends `_answer_pings` sooner

    async def _answer_pings(self, tunnel: Tunnel) -> None:
        """Answer WebSocket pings until the client closes; its data messages are ignored."""
        with suppress(ConnectionError):
            while data := await tunnel.read():
                self._frames.receive_data(data)
                for event in self._frames.events():
                    if isinstance(event, Ping):
                        await self._send(tunnel, event.response())
                    elif isinstance(event, CloseConnection):
                        if self._frames.state is ConnectionState.REMOTE_CLOSING:
                            await tunnel.write(self._frames.send(event.response()))
                        return

    async def _send(self, tunnel: Tunnel, *events: Event) -> None:
        if events and self._frames.state is ConnectionState.OPEN:
            await tunnel.write(b"".join(map(self._frames.send, events)))

    def _to_messages(self, piece: bytes) -> list[Event]:
        if self._watch:
            return [TextMessage(line.decode()) for line in piece.splitlines(keepends=True)]
        if self._protocol == _BASE64:
            return [TextMessage(b64encode(piece).decode())]
        return [BytesMessage(piece)]
