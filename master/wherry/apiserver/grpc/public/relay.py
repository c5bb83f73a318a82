"""Copies one client's HTTP/2 connection to grpcio, and bounds what that client can cost."""

import asyncio
import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from wherry.apiserver.grpc.public.plain_http2 import PlainHttp2Refusal
from wherry.apiserver.grpc.server import MAX_MESSAGE_BYTES
from wherry.http.server import HttpServer
from wherry.pki.tls import peer_certificate_chain

_CHUNK_BYTES: Final = 64 * 1024
_UNAUTHENTICATED_BYTES: Final = 128 * 1024
"""How much is passed on before a call has authenticated: enough for the largest metadata."""


class ConnectionRelay:
    """A client's connection. It shares the limits, the time and the memory budget of `http`.

    Attributes:
        address: The client's IP address.
        certificate: The client's certificate, which TLS has verified; None if it has shown none.
        calls: How many authenticated calls are under way.
        streams: How many of them are watches, logs or other streams.
    """

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, http: HttpServer
    ) -> None:
        self.address = str((writer.get_extra_info("peername") or ("",))[0])
        self.certificate = peer_certificate_chain(writer.get_extra_info("ssl_object"))
        self.calls = 0
        self.streams = 0
        self.held = 0
        self._reader = reader
        self._writer = writer
        self._http = http
        self._refusal = PlainHttp2Refusal()
        self.ended = asyncio.Event()
        self._authenticated = asyncio.Event()
        self._unauthenticated_since = http.now
        self._allowance_bytes = _UNAUTHENTICATED_BYTES
        self._readers = 0
        self._incomplete_bytes = 0  # of requests that grpcio is still receiving
        self._message_bytes = 0
        self._holding_since = math.inf

    async def run(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Copy bytes between the client and the given connection to grpcio.

        The copying stops when one side ends, or when `drop_connection` is called.
        """
        async with asyncio.TaskGroup() as tasks:
            copies = (
                tasks.create_task(self._copy_requests(writer)),
                tasks.create_task(self._copy_replies(reader)),
            )
            await self.ended.wait()
            for copy in copies:
                copy.cancel()

    async def _copy_requests(self, backend: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await self._reader.read(_CHUNK_BYTES):
                if backend.is_closing():
                    return  # `_copy_replies` still delivers what grpcio has sent
                self._refusal.note_request(data)
                backend.write(data)
                self._count_partial_message_bytes(len(data))
                await backend.drain()
                self._allowance_bytes -= len(data)
                if self._allowance_bytes <= 0:
                    await self._authenticated.wait()
        self.ended.set()

    async def _copy_replies(self, backend: asyncio.StreamReader) -> None:
        limits = self._http.limits
        with suppress(OSError):  # TimeoutError is one
            while (data := await backend.read(_CHUNK_BYTES)) and not self._writer.is_closing():
                self._writer.write(self._refusal.rewrite_reply(data))
                async with asyncio.timeout(limits.write_stall_s):
                    await self._writer.drain()
                if self._refusal.is_refused:
                    break
            if not self._writer.is_closing():  # after a second close, asyncio's TLS cannot abort
                self._writer.close()
            async with asyncio.timeout(limits.goodbye_s):
                await self._writer.wait_closed()
        self.ended.set()

    def drop_connection(self) -> None:
        """Close the connection at once; grpcio then cancels its calls."""
        self._writer.transport.abort()
        self.ended.set()
        self._update_memory_budget()

    # Callers without credentials

    @property
    def is_authenticated(self) -> bool:
        return self._authenticated.is_set()

    def note_authentication(self, *, succeeded: bool) -> None:
        """Lift the bounds of a new connection, or restore them once its credentials fail."""
        self._refusal.is_grpc = True  # grpcio has accepted a call, whatever its content type
        if succeeded:
            self._authenticated.set()
        elif self.is_authenticated and not self.calls:
            self._authenticated.clear()
            self._unauthenticated_since = self._http.now
            self._allowance_bytes = _UNAUTHENTICATED_BYTES

    @property
    def is_authentication_overdue(self) -> bool:
        """Whether the client has not authenticated in the time that REST allows for headers."""
        waited_s = self._http.now - self._unauthenticated_since
        return not self.is_authenticated and waited_s > self._http.limits.header_s

    # Memory, as a `wherry.http.client_limits.BufferHolder`

    def holding_since(self) -> float:
        return self._holding_since

    @contextmanager
    def track_buffered_bytes(self, size: int) -> Iterator[None]:
        """Count a request that is being served, or a reply that the client has not taken yet."""
        self._message_bytes += size
        self._update_memory_budget()
        try:
            yield
        finally:
            self._message_bytes -= size
            self._update_memory_budget()

    @contextmanager
    def track_incoming_bytes(self) -> Iterator[None]:
        """Count what arrives while a call waits for a request, since grpcio buffers all of it."""
        self._readers += 1
        try:
            yield
        finally:
            self._readers -= 1
            self._count_partial_message_bytes(0)

    def _count_partial_message_bytes(self, size: int) -> None:
        most = self._readers * MAX_MESSAGE_BYTES
        self._incomplete_bytes = min(self._incomplete_bytes + size, most)
        self._update_memory_budget()

    def _update_memory_budget(self) -> None:
        size = 0 if self.ended.is_set() else self._incomplete_bytes + self._message_bytes
        self._holding_since = min(self._holding_since, self._http.now) if size else math.inf
        self._http.holdings.record_usage(self, size, self._http.now)
