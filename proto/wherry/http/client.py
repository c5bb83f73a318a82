"""A minimal HTTP/1.1 client: sends a request on a connection, and streams the response.

An answer is either the head of an upgrade (101), after which the connection is raw, or an
ordinary response.
"""

import asyncio
import re
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Any

import httptools

from wherry.api.errors import BadGatewayError, UnavailableError

HEAD_BYTES = 64 * 1024
"""The longest head of an answer, which is also the limit of a connection's reader."""
_CHUNK = 64 * 1024
_NAME = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]+")
_WORDS = {
    asyncio.IncompleteReadError: "EOF",
    asyncio.LimitOverrunError: f"net/http: server response headers exceeded {HEAD_BYTES} bytes",
}


@dataclass(slots=True)
class Connection:
    """An open connection; its owner closes it."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    def close(self) -> None:
        """Close it unless it is closing: after a second `close`, Python 3.11 cannot abort TLS."""
        if not self.writer.is_closing():
            self.writer.close()


@dataclass(slots=True)
class Answer:
    """An HTTP response whose body is still unread; `head` is the raw status line and headers.

    `head` includes the empty line that ends the headers.
    """

    connection: Connection
    status: int
    head: bytes
    headers: Sequence[tuple[str, str]]
    keep_alive: bool = False
    """Whether the server takes another request; known once the body was read."""

    async def body(self) -> AsyncGenerator[bytes, None]:
        """Yield the body as it arrives, then close the connection.

        Raises:
            BadGatewayError: it broke off.
        """
        try:
            async with aclosing(self._pieces()) as pieces:
                async for piece in pieces:
                    yield piece
        finally:
            self.connection.close()

    async def read(self, most_bytes: int | None = None) -> bytes:
        """Return the whole body; `keep_alive` then says whether the connection takes another request.

        Raises:
            BadGatewayError: it broke off, or is longer than `most_bytes`.
        """
        body = bytearray()
        async with aclosing(self._pieces()) as pieces:
            async for piece in pieces:
                body += piece
                if most_bytes is not None and len(body) > most_bytes:
                    raise BadGatewayError(f"the answer is longer than {most_bytes} bytes")
        return bytes(body)

    async def _pieces(self) -> AsyncGenerator[bytes, None]:
        collector = _Body()
        parser = collector.parser = httptools.HttpResponseParser(collector)
        data = self.head
        try:
            while True:
                try:
                    parser.feed_data(data)
                except httptools.HttpParserError as error:
                    if not collector.done:  # bytes behind the end belong to no answer
                        raise BadGatewayError(f"the answer cannot be read: {error}") from error
                if collector.parts:
                    piece = b"".join(collector.parts)
                    collector.parts.clear()
                    yield piece
                if collector.done:
                    self.keep_alive = collector.keep_alive
                    return
                data = await self.connection.reader.read(_CHUNK)
                if not data:
                    if collector.framed:
                        raise BadGatewayError("the answer broke off")
                    return
        except OSError as error:
            raise BadGatewayError(f"the answer broke off: {error}") from error


@dataclass(slots=True)
class _Body:
    """Collects the body from httptools; `framed` if it has a length or chunks."""

    parts: list[bytes] = field(default_factory=list)
    done: bool = False
    framed: bool = False
    keep_alive: bool = False
    parser: Any = None

    def on_header(self, name: bytes, _value: bytes) -> None:
        """Set `framed` if the header is Content-Length or Transfer-Encoding."""
        if name.lower() in (b"content-length", b"transfer-encoding"):
            self.framed = True

    def on_body(self, data: bytes) -> None:
        self.parts.append(data)

    def on_message_complete(self) -> None:
        """Mark the body as complete, and record whether the connection can be reused."""
        self.done = True
        self.keep_alive = self.parser.should_keep_alive()


async def exchange(
    connection: Connection,
    method: str,
    target: str,
    headers: Sequence[tuple[str, str]],
    body: bytes = b"",
) -> Answer:
    """Send a request and return the head of the answer, skipping interim responses (100, 103).

    The body is handed over whole: an answer may come before all of it was taken. When this fails
    or is cancelled, the connection is gone.

    Raises:
        UnavailableError: there came no answer, or none that makes sense.
    """
    lines = [f"{method} {target} HTTP/1.1", *(f"{name}: {value}" for name, value in headers)]
    try:
        connection.writer.write(("\r\n".join(lines) + "\r\n\r\n").encode("latin-1") + body)
        while True:
            head = await connection.reader.readuntil(b"\r\n\r\n")
            status, answered = read_head(head)
            if status >= 200 or status == 101:
                return Answer(connection, status, head, answered)
    except (OSError, ValueError, EOFError, asyncio.LimitOverrunError) as error:
        connection.writer.transport.abort()
        raise UnavailableError(_WORDS.get(type(error), "") or str(error)) from error
    except BaseException:
        connection.writer.transport.abort()
        raise


def read_head(head: bytes) -> tuple[int, list[tuple[str, str]]]:
    """Return the status and the headers of an answer's head, which ends with an empty line.

    Raises:
        ValueError: it is no HTTP/1 answer.
    """
    try:
        text = head.decode()
    except UnicodeDecodeError:
        text = head.decode("latin-1")
    first, *lines = text.removesuffix("\r\n\r\n").split("\r\n")
    version, _, rest = first.partition(" ")
    if version not in ("HTTP/1.1", "HTTP/1.0"):
        raise ValueError(f"malformed HTTP response {first[:80]!r}")
    headers = []
    for line in lines:
        name, colon, value = line.partition(":")
        if not colon or not _NAME.fullmatch(name):
            raise ValueError(f"malformed HTTP header {line[:80]!r}")
        headers.append((name, value.strip(" \t")))
    status = int(rest[:3])
    if not 100 <= status <= 999:
        raise ValueError(f"malformed HTTP status code {rest[:3]!r}")
    return status, headers
