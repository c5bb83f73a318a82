"""Streams container logs, and runs commands in containers (`exec`), over `RestApi`.

`terminal` speaks the WebSocket subprotocol `v4.channel.k8s.io`, which every Kubernetes and
containerd 1.6 have. The first byte of a message is its channel: 0 is the input, 1 and 2 the output,
3 a Status when the command has ended, and 4 the terminal's size as JSON.
"""

import asyncio
import base64
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager
from typing import Any, Final
from urllib.parse import quote, urlencode

import msgspec
from wsproto.connection import CLIENT, Connection
from wsproto.events import BytesMessage, CloseConnection, Event, Ping

from wherry.api.errors import UnavailableError
from wherry.api.kinds import POD
from wherry.client.rest import RestApi
from wherry.http import client as http

PROTOCOL: Final = "v4.channel.k8s.io"
LINE_BYTES: Final = 16 * 1024
"""The rest of a longer line is left out."""
_STDIN, _STDOUT, _STDERR, _STATUS, _RESIZE = range(5)
_CHUNK: Final = 64 * 1024


async def read_log(
    api: RestApi, namespace: str, pod: str, options: Mapping[str, str | int]
) -> AsyncGenerator[list[str], None]:
    """Yield the lines of a log as they arrive; `options` are the fields of PodLogOptions.

    Raises:
        StatusError: no such pod, container or earlier run, or the user may not read it.
        UnavailableError: the answer broke off.
    """
    path = f"{_pod_subresource_path(namespace, pod, 'log')}?{urlencode(options)}"
    asking = api.stream("GET", path, headers={"Accept": "*/*"})
    async with asking as response, aclosing(response.pieces()) as pieces:
        unread = b""
        async for piece in pieces:
            *lines, unread = (unread + piece).split(b"\n")
            unread = unread[:LINE_BYTES]
            if lines:
                yield [line[:LINE_BYTES].decode(errors="replace") for line in lines]
        if unread:
            yield [unread.decode(errors="replace")]


class Terminal:
    """A command running in a container, attached over the `exec` WebSocket.

    Attributes:
        exit_code: Known when `output` has ended; None if the command did not start or end.
        failure: The runtime's message in that case.
        errors: The end of its standard error, if it has no terminal.
    """

    def __init__(self, connection: http.ClientConnection) -> None:
        self.exit_code: int | None = None
        self.failure = ""
        self.errors = b""
        self._connection = connection
        self._socket = Connection(CLIENT)

    def type(self, keys: bytes) -> None:
        """Send `keys` to the command's standard input, in the order of the calls."""
        for start in range(0, len(keys), _CHUNK):
            self._send(BytesMessage(bytes([_STDIN]) + keys[start : start + _CHUNK]))

    def resize(self, columns: int, rows: int) -> None:
        """Set the terminal's size."""
        size = msgspec.json.encode({"Width": columns, "Height": rows})
        self._send(BytesMessage(bytes([_RESIZE]) + size))

    async def output(self) -> AsyncGenerator[bytes, None]:
        """Yield what the command writes, until it ends.

        Raises:
            UnavailableError: the connection ended before the command.
        """
        status = b""
        async with aclosing(self._messages()) as messages:
            async for channel, data in messages:
                if channel == _STDOUT and data:
                    yield data
                elif channel == _STDERR:
                    self.errors = (self.errors + data)[-_CHUNK:]
                elif channel == _STATUS:
                    status = (status + data)[:_CHUNK]
        try:
            self._record_exit_status(msgspec.json.decode(status, type=dict[str, Any]))
        except msgspec.DecodeError as error:
            raise UnavailableError("the connection to the container was lost") from error

    def _record_exit_status(self, status: Mapping[str, Any]) -> None:
        causes = (status.get("details") or {}).get("causes") or ()
        codes = [int(cause["message"]) for cause in causes if cause.get("reason") == "ExitCode"]
        if codes or status.get("status") == "Success":
            self.exit_code = codes[0] if codes else 0
        else:
            self.failure = status.get("message", "")

    async def _messages(self) -> AsyncGenerator[tuple[int, bytes], None]:
        """Yield (channel number, data) for each fragment of the exec WebSocket's messages."""
        channel: int | None = None
        while received := await _read(self._connection.reader):
            self._socket.receive_data(received)
            for event in self._socket.events():
                if isinstance(event, CloseConnection):
                    return
                if isinstance(event, Ping):
                    self._send(event.response())
                elif isinstance(event, BytesMessage):
                    data = bytes(event.data)
                    if channel is None and data:
                        channel, data = data[0], data[1:]
                    if channel is not None:
                        yield channel, data
                    channel = None if event.message_finished else channel

    def _send(self, event: Event) -> None:
        writer = self._connection.writer
        if self._socket.state.name == "OPEN" and not writer.is_closing():
            writer.write(self._socket.send(event))


@asynccontextmanager
async def terminal(
    api: RestApi,
    namespace: str,
    pod: str,
    container: str,
    command: Sequence[str],
    *,
    tty: bool = True,
) -> AsyncIterator[Terminal]:
    """Start a command as `kubectl exec -it` does; the end of the block closes the connection.

    Without `tty` the command has no input, and its output arrives unchanged.

    Raises:
        StatusError: no such container, it does not run, or the user may not do this.
        UnavailableError: no answer, or one without a WebSocket.
    """
    query = [("container", container), *(("command", word) for word in command)]
    streams = ("stdin", "stdout", "tty") if tty else ("stdout", "stderr")
    query += [(name, "true") for name in streams]
    headers = {
        "Accept": "*/*",
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": base64.b64encode(secrets.token_bytes(16)).decode(),
        "Sec-WebSocket-Protocol": PROTOCOL,
    }
    path = f"{_pod_subresource_path(namespace, pod, 'exec')}?{urlencode(query)}"
    async with api.stream("GET", path, headers=headers) as response:
        if response.status != 101 or response.header("Sec-WebSocket-Protocol") != PROTOCOL:
            raise UnavailableError(f"{api.config.server} does not speak {PROTOCOL}")
        yield Terminal(response.connection)


def _pod_subresource_path(namespace: str, pod: str, subresource: str) -> str:
    return POD.path(quote(namespace, safe=""), quote(pod, safe=""), subresource)


async def _read(reader: asyncio.StreamReader) -> bytes:
    """Read the next bytes from `reader`; b"" once the connection has closed or failed."""
    try:
        return await reader.read(_CHUNK)
    except OSError:
        return b""
