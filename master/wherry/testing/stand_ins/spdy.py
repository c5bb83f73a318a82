"""The part of SPDY/3.1 that client-go uses for exec and port-forward, as a server.

    control frame   0x8003, type (2 bytes), flags (1), length (3), payload
    data frame      stream id (4 bytes),    flags (1), length (3), payload

The client opens each stream, with headers that say what it is for. All headers of a connection are
one zlib stream. client-go has no flow control, so neither has this. Source: SPDY draft 3.1.
"""

import struct
import zlib
from contextlib import suppress
from functools import partial
from typing import Final

from wherry.http import Tunnel
from wherry.http.message import render_head
from wherry.testing.stand_ins.session import Session, Stream

_CONTROL: Final = 0x8003_0000
_SYN_STREAM, _SYN_REPLY, _RST_STREAM, _PING, _GOAWAY = (_CONTROL | each for each in (1, 2, 3, 6, 7))
_FIN: Final = 1
_HEADER_BYTES: Final = 64 * 1024
_WORDS: Final = (
    b"options|head|post|put|delete|trace|accept|accept-charset|accept-encoding|accept-language|acc"
    b"ept-ranges|age|allow|authorization|cache-control|connection|content-base|content-encoding|co"
    b"ntent-language|content-length|content-location|content-md5|content-range|content-type|date|e"
    b"tag|expect|expires|from|host|if-match|if-modified-since|if-none-match|if-range|if-unmodified"
    b"-since|last-modified|location|max-forwards|pragma|proxy-authenticate|proxy-authorization|ran"
    b"ge|referer|retry-after|server|te|trailer|transfer-encoding|upgrade|user-agent|vary|via|warni"
    b"ng|www-authenticate|method|get|status|200 OK|version|HTTP/1.1|url|public|set-cookie|keep-ali"
    b"ve|origin"
)
_TEXT: Final = (
    b"10010120120220520630030230330430530630740240540640740840941041141241341441541641750250450520"
    b"3 Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Unautho"
    b"rized403 Forbidden404 Not Found500 Internal Server Error501 Not Implemented503 Service Unava"
    b"ilableJan Feb Mar Apr May Jun Jul Aug Sept Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat"
    b", Sun, GMTchunked,text/html,image/png,image/jpg,image/gif,application/xml,application/xhtml+"
    b"xml,text/plain,text/javascript,publicprivatemax-age=gzip,deflate,sdchcharset=utf-8charset=is"
    b"o-8859-1,utf-,*,enq=0."
)
_DICTIONARY: Final = b"".join(len(each).to_bytes(4) + each for each in _WORDS.split(b"|")) + _TEXT
"""What the protocol presets zlib with (section 2.6.10.1); its Adler-32 is 0xe3c6a7c2."""


class SpdySession(Session):
    """The server's side of a SPDY connection for exec or port-forward."""

    def __init__(self, tunnel: Tunnel, protocol: str) -> None:
        super().__init__(tunnel, protocol)
        self._streams: dict[int, Stream] = {}
        self._inflate = zlib.decompressobj(zdict=_DICTIONARY)
        self._deflate = zlib.compressobj(zdict=_DICTIONARY)

    async def _greet(self) -> None:
        headers = [("Connection", "Upgrade"), ("Upgrade", "SPDY/3.1")]
        headers.append(("X-Stream-Protocol-Version", self.protocol))
        await self._tunnel.write(render_head(101, "", headers))

    async def _receive(self) -> None:
        unread = bytearray()
        with suppress(zlib.error, struct.error, ValueError):  # no SPDY: the connection ends
            while data := await self._tunnel.read():
                unread += data
                while len(unread) >= (end := 8 + int.from_bytes(unread[5:8])):
                    word, flags = struct.unpack_from(">IB", unread)
                    payload = bytes(unread[8:end])
                    del unread[:end]
                    await self._take(word, flags, payload)

    async def _take(self, word: int, flags: int, payload: bytes) -> None:
        if word == _SYN_STREAM:
            await self._accept(int.from_bytes(payload[:4]), self._headers(payload[10:]))
        elif word == _PING:
            await self._send(_PING, payload)
        elif word == _RST_STREAM:
            if reset := self._streams.pop(int.from_bytes(payload[:4]), None):
                await reset.deliver(b"")
        elif stream := self._streams.get(word):
            if payload:
                await stream.deliver(payload)
            if flags & _FIN:
                await stream.deliver(b"")

    def _headers(self, compressed: bytes) -> dict[str, str]:
        block, texts, at = self._inflate.decompress(compressed, _HEADER_BYTES), [], 4
        while at < len(block):
            (length,) = struct.unpack_from(">I", block, at)
            texts.append(block[at + 4 : at + 4 + length].decode())
            at += 4 + length
        return dict(zip(texts[::2], texts[1::2], strict=True))

    async def _accept(self, number: int, headers: dict[str, str]) -> None:
        stream = self._streams[number] = Stream(
            headers.get("streamtype", ""),
            partial(self._write, number),
            partial(self._finish, number),
            int(headers.get("port", 0)),
            headers.get("requestid", ""),
        )
        no_headers = self._deflate.compress(bytes(4)) + self._deflate.flush(zlib.Z_SYNC_FLUSH)
        await self._send(_SYN_REPLY, number.to_bytes(4) + no_headers)
        self.opened.put_nowait(stream)

    async def _write(self, number: int, data: bytes) -> None:
        if number not in self._streams:
            raise ConnectionResetError("the client has reset the stream")
        await self._send(number, data)

    async def _finish(self, number: int) -> None:
        if self._streams.pop(number, None):
            await self._send(number, b"", _FIN)

    async def _goodbye(self) -> None:
        """Send nothing: the client closes the connection when its streams have finished."""

    async def _send(self, word: int, payload: bytes, flags: int = 0) -> None:
        await self._tunnel.write(struct.pack(">II", word, flags << 24 | len(payload)) + payload)
