"""Shares the HTTPS port between REST and gRPC, by the protocol that TLS has negotiated (ALPN).

the client offers    for example          it gets
h2, http/1.1         kubectl, curl        REST, because the server prefers HTTP/1.1
http/1.1, or none    Python's libraries   REST
h2                   every gRPC library   gRPC
"""

import asyncio
from collections.abc import Callable
from typing import Final

from wherry.http.connection import ServerConnection
from wherry.http.server import HttpServer

PROTOCOLS: Final = ("http/1.1", "h2")
"""For ALPN, in the server's order of preference."""


class SharedPortServer(HttpServer):
    """An HTTP/1.1 server that can hand HTTP/2 connections to another protocol.

    It does so if `http2` is set, which is the factory of that protocol.
    """

    http2: Callable[[], asyncio.Protocol] | None = None

    def _accept(self) -> ServerConnection:
        rest = super()._accept()
        return rest if self.http2 is None else _AlpnSwitch(rest, self.http2)  # type: ignore[return-value]  # asyncio takes any protocol


class _AlpnSwitch(asyncio.Protocol):
    """Stands in for a connection's protocol until the TLS handshake has chosen one."""

    def __init__(self, rest: asyncio.Protocol, http2: Callable[[], asyncio.Protocol]) -> None:
        self._rest = rest
        self._http2 = http2

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        chosen = transport.get_extra_info("ssl_object").selected_alpn_protocol()
        protocol = self._http2() if chosen == "h2" else self._rest
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
