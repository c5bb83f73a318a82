"""Serves `exec` and `attach` over WebSocket v5, and speaks SPDY to the node.

kube-apiserver does the same.

A message's first byte is its channel. v5 adds the message (255, CHANNEL), which closes a channel:
a command can read to the end of its input, and the client still gets output and exit status.
containerd 1.6 has only v4 over a WebSocket, but its SPDY streams can be closed one by one.

    channel 0 stdin, 4 resize              client -> node
    channel 1 stdout, 2 stderr, 3 error    node -> client; error carries the Status at the end

Source: apimachinery `proxy/streamtranslator.go`, `wsstream/conn.go`.
"""

import asyncio
from contextlib import suppress
from typing import Final

import orjson
from wsproto.connection import SERVER, ConnectionState
from wsproto.connection import Connection as WebSocket
from wsproto.events import BytesMessage, CloseConnection, Event, Message, Ping, Pong
from wsproto.frame_protocol import CloseReason

from wherry.api.errors import InternalError
from wherry.apiserver.tunnel.pod_stream_requests import V5
from wherry.http import spdy, websocket
from wherry.http.client import ClientConnection
from wherry.http.message import QueryParameters, Request, Tunnel

SPDY_HEADERS: Final = (
    ("Connection", "Upgrade"),
    ("Upgrade", "SPDY/3.1"),
    ("X-Stream-Protocol-Version", "v4.channel.k8s.io"),
)
_NAMES: Final = ("stdin", "stdout", "stderr", "error", "resize")
_STDIN, _STDOUT, _STDERR, _ERROR, _RESIZE = range(5)
_CLOSE: Final = 255
_CHUNK: Final = 64 * 1024
_GOODBYE_S: Final = 5.0
_SILENT_S: Final = 10.0
_BROKE_OFF: Final = InternalError("the connection to the node ended before the command")
_UNREAD_INPUT: Final = InternalError(
    "the command exited without reading all its input, so containerd reports no exit code; let "
    "it read the rest, as with `cat > /dev/null`"
)


class WebSocketSpdyTranslator:
    """One `exec` or `attach` between a client's WebSocket and an agent's SPDY connection.

    Raises:
        BadRequestError: the request's handshake is invalid.
    """

    def __init__(self, request: Request, query: QueryParameters) -> None:
        self._head = websocket.handshake_response(request, V5)
        tty = query.flag("tty")
        wanted = {
            _ERROR: True,
            _STDIN: query.flag("stdin"),
            _STDOUT: query.flag("stdout"),
            _STDERR: query.flag("stderr") and not tty,
            _RESIZE: tty,
        }
        channels = [channel for channel, is_wanted in wanted.items() if is_wanted]
        self._streams = {channel: 2 * n + 1 for n, channel in enumerate(channels)}  # odd ids
        self._socket = WebSocket(SERVER)
        self._codec = spdy.Codec()
        # The node drops data for a stream that it has not accepted.
        self._accepted = asyncio.Event()
        self._pings = 0

    async def run(self, client: Tunnel, agent: ClientConnection) -> None:
        """Translate until the command has ended, or the client has gone."""
        for channel, stream in self._streams.items():
            agent.writer.write(
                self._codec.open_stream_frame(stream, {"streamtype": _NAMES[channel]}).encode()
            )
        await client.write(self._head)
        # Clients take an empty message on the first output channel as the start.
        await self._send(client, BytesMessage(bytes([min(self._output_channels().values())])))
        async with asyncio.TaskGroup() as tasks:
            both = (
                tasks.create_task(self._forward_to_client(client, agent)),
                tasks.create_task(self._forward_to_node(client, agent)),
            )
            await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
            for task in both:
                task.cancel()

    def _output_channels(self) -> dict[int, int]:
        """Return the channel of each stream that the node writes to."""
        return {s: c for c, s in self._streams.items() if c in (_STDOUT, _STDERR, _ERROR)}

    async def _forward_to_client(self, client: Tunnel, agent: ClientConnection) -> None:
        with suppress(ConnectionError):
            # client-go would take a missing Status for a success.
            status = await self._copy_output(client, agent) or orjson.dumps(_BROKE_OFF.to_status())
            await self._send(client, BytesMessage(bytes([_ERROR]) + status))
            await self._send(client, CloseConnection(CloseReason.NORMAL_CLOSURE))
            agent.writer.transport.abort()
            self._accepted.set()
            # Closing with unread input would reset the connection, and lose the last output.
            await asyncio.sleep(_GOODBYE_S)

    async def _copy_output(self, client: Tunnel, agent: ClientConnection) -> bytes:
        """Send the client all output; return the command's Status, b"" if none came."""
        outputs = self._output_channels()
        unaccepted = set(self._streams.values())
        status = b""
        while outputs and (data := await _read(agent)) != b"":
            if data is None:
                is_stuck = agent.writer.transport.get_write_buffer_size() > 0
                if is_stuck and list(outputs.values()) == [_ERROR]:
                    return orjson.dumps(_UNREAD_INPUT.to_status())
                await self._keep_alive(client, agent)
                continue
            for frame in self._codec.parse_frames(data):
                channel = outputs.get(frame.word)
                if frame.word == spdy.SYN_REPLY:
                    unaccepted.discard(frame.stream)
                elif channel == _ERROR:
                    status = (status + frame.payload)[:_CHUNK]
                elif channel is not None and frame.payload:
                    await self._send(client, BytesMessage(bytes([channel]) + frame.payload))
                if frame.word == spdy.RST_STREAM or frame.flags & spdy.FIN:
                    outputs.pop(frame.stream, None)
            if not unaccepted:
                self._accepted.set()
        return status

    async def _forward_to_node(self, client: Tunnel, agent: ClientConnection) -> None:
        await self._accepted.wait()
        begun = b""  # of a message that comes in pieces: its channel
        with suppress(ConnectionError):
            while data := await client.read():
                self._socket.receive_data(data)
                for event in self._socket.events():
                    if isinstance(event, CloseConnection):
                        if self._socket.state is ConnectionState.REMOTE_CLOSING:
                            await client.write(self._socket.send(event.response()))
                        return
                    if isinstance(event, Ping):
                        await self._send(client, event.response())
                    elif isinstance(event, Message):
                        sent = event.data.encode() if isinstance(event.data, str) else event.data
                        piece = begun + sent
                        await _write(agent, self._to_spdy_frame(piece))
                        begun = b"" if event.message_finished else piece[:1]

    def _to_spdy_frame(self, piece: bytes) -> spdy.Frame | None:
        """Convert a channel's number and data to a SPDY frame.

        The result is None if the node has no use for them.
        """
        if len(piece) < 2:
            return None
        if piece[0] == _CLOSE and piece[1] == _STDIN and _STDIN in self._streams:
            return spdy.Frame(self._streams[_STDIN], b"", spdy.FIN)
        if piece[0] in (_STDIN, _RESIZE) and piece[0] in self._streams:
            return spdy.Frame(self._streams[piece[0]], piece[1:])
        return None

    async def _keep_alive(self, client: Tunnel, agent: ClientConnection) -> None:
        """Show both sides that a silent command's connection is in use.

        containerd ends one that is idle for four hours. It is pinged only while it is silent: a
        ping that arrives after it has closed makes the kernel drop the output that is still unsent.
        The client's own pings may wait behind input that the command does not read yet.
        """
        self._pings += 1
        agent.writer.write(spdy.Frame(spdy.PING, (2 * self._pings + 1).to_bytes(4)).encode())
        await self._send(client, Pong())

    async def _send(self, client: Tunnel, event: Event) -> None:
        if self._socket.state is ConnectionState.OPEN:
            await client.write(self._socket.send(event))


async def _read(agent: ClientConnection) -> bytes | None:
    """Return the node's next bytes; b"" at the connection's end, None after `_SILENT_S`."""
    silence = asyncio.timeout(_SILENT_S)
    try:
        async with silence:
            return await agent.reader.read(_CHUNK)
    except OSError:  # TimeoutError is one
        return None if silence.expired() else b""


async def _write(agent: ClientConnection, frame: spdy.Frame | None) -> None:
    """Send a frame to the node; after the command's end, input is dropped."""
    if frame is not None and not agent.writer.is_closing():
        with suppress(OSError):
            agent.writer.write(frame.encode())
            await agent.writer.drain()
