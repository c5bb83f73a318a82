"""Forwards queries to other name servers.

Messages pass through unchanged but for their identifier, so that whatever the client and the
server agree on (EDNS, DNSSEC) works. Each exchange has a socket, and so a source port, of
its own, and a reply is believed only from the server asked, with the identifier and the
question that were sent.
"""

import asyncio
import socket
import struct
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Final, Protocol

from wherry.api.errors import UnavailableError
from wherry.dns import metrics
from wherry.dns.address import Server, format_server, parse_address
from wherry.dns.message import TCP_BYTES, is_server_failure, same_question
from wherry.host.netns_thread import HostThread
from wherry.host.resolv_conf import name_servers

_SILENT_S: Final = 10.0
_MAX_OPEN: Final = 400
"""The most open queries to the same servers; each holds a socket. This limit also ends a
forwarding loop."""


class Upstream(Protocol):
    """Name servers for names outside of the cluster."""

    @property
    def available(self) -> bool:
        """Tell whether the node has any upstream name server."""
        ...

    async def exchange(self, message: bytes, *, tcp: bool, servers: Sequence[Server] = ()) -> bytes:
        """Send a query to `servers`, or else the node's; the reply has the query's identifier.

        Raises:
            UnavailableError: no server answered.
        """
        ...


class SocketUpstream:
    """Forwards DNS queries to the servers in order, in two rounds, each for `timeout_s`.

    A server that did not answer is asked last for `_SILENT_S`. After SERVFAIL, REFUSED or NOTIMP
    the next server is asked; such a reply is returned only if the round brings no better one.
    """

    def __init__(
        self,
        host: HostThread,
        servers: Callable[[], Sequence[Server]],
        rng: Random,
        *,
        timeout_s: float = 2.0,
    ) -> None:
        self._host = host
        self._servers = servers
        self._rng = rng
        self._timeout_s = timeout_s
        self._silent_until_s: dict[Server, float] = {}
        self._open = Counter[tuple[Server, ...]]()

    @property
    def available(self) -> bool:
        """Tell whether the node has any upstream name server."""
        return bool(self._servers())

    async def exchange(self, message: bytes, *, tcp: bool, servers: Sequence[Server] = ()) -> bytes:
        """Send a query to `servers`, or the node's, in turn; return the first useful reply."""
        chosen = tuple(servers or self._servers())
        if self._open[chosen] >= _MAX_OPEN:
            raise UnavailableError("too many queries wait for these servers")
        self._open[chosen] += 1
        try:
            return await self._query_in_turn(chosen, message, tcp=tcp)
        finally:
            self._open[chosen] -= 1

    async def _query_in_turn(
        self, servers: Sequence[Server], message: bytes, *, tcp: bool
    ) -> bytes:
        sent = struct.pack("!H", self._rng.getrandbits(16)) + message[2:]
        problem: Exception | None = None
        loop = asyncio.get_running_loop()
        silent = {each for each, until_s in self._silent_until_s.items() if loop.time() < until_s}
        for _ in range(2):
            reply = None
            for server in sorted(servers, key=silent.__contains__):
                began_s = loop.time()
                try:
                    async with asyncio.timeout(self._timeout_s):
                        ask = self._query_tcp if tcp else self._query_udp
                        reply = await ask(server, sent)
                except (OSError, TimeoutError, asyncio.IncompleteReadError) as error:
                    problem = error
                    self._silent_until_s[server] = loop.time() + _SILENT_S
                    continue
                self._silent_until_s.pop(server, None)
                metrics.record_forward(server, reply, loop.time() - began_s)
                if not is_server_failure(reply):
                    break
            if reply is not None:
                return message[:2] + reply[2:]
        metrics.UPSTREAMS_DOWN.inc()
        raise UnavailableError(f"no upstream server answered: {problem!r}") from problem

    async def _query_udp(self, server: Server, message: bytes) -> bytes:
        loop = asyncio.get_running_loop()
        with await self._host.call(_socket, server, socket.SOCK_DGRAM) as asking:
            await loop.sock_connect(asking, server)
            await loop.sock_sendall(asking, message)
            while True:
                reply = await loop.sock_recv(asking, TCP_BYTES)
                if same_question(message, reply):
                    return reply

    async def _query_tcp(self, server: Server, message: bytes) -> bytes:
        loop = asyncio.get_running_loop()
        asking = await self._host.call(_socket, server, socket.SOCK_STREAM)
        try:
            await loop.sock_connect(asking, server)
        except BaseException:
            asking.close()
            raise
        reader, writer = await asyncio.open_connection(sock=asking)
        try:
            writer.write(struct.pack("!H", len(message)) + message)
            (length,) = struct.unpack("!H", await reader.readexactly(2))
            reply = await reader.readexactly(length)
        finally:
            writer.close()
        if not same_question(message, reply):
            raise ConnectionError(f"{server[0]} answered a different question")
        return reply


def _socket(server: Server, kind: int) -> socket.socket:
    made = socket.socket(socket.AF_INET6 if ":" in server[0] else socket.AF_INET, kind)
    made.settimeout(0)
    return made


class UpstreamServers:
    """The upstream servers: those of `--upstream`, else those of the host's resolv.conf.

    Args:
        given: What the user named.
        read: Returns the host's resolv.conf.
        listening: Where we answer ourselves.
        warn: Told what is left out, and that there is none.
    """

    def __init__(
        self,
        given: Sequence[Server],
        read: Callable[[], str],
        listening: Sequence[Server],
        warn: Callable[[str], None],
    ) -> None:
        self._read = None if given else read
        self._listening = listening
        self._warn = warn
        self._text: str | None = None
        self._servers = without_own_addresses(given, listening, warn)

    def __call__(self) -> Sequence[Server]:
        """Return the upstream servers in order, following changes of resolv.conf."""
        if self._read is not None and (text := self._read()) != self._text:
            self._text = text
            found = [(address, 53) for address in name_servers(text) if parse_address(address)]
            self._servers = without_own_addresses(found, self._listening, self._warn)
            if not self._servers:
                self._warn("no upstream server: only names of the cluster can be answered")
        return self._servers


def without_own_addresses(
    servers: Iterable[Server], listening: Iterable[Server], warn: Callable[[str], None]
) -> list[Server]:
    """Leave out this process' own addresses, to which it would forward queries in a loop."""
    ours = set(listening)
    kept = []
    for server in servers:
        if server in ours:
            warn(f"upstream {format_server(server)} is this server itself; not used")
        else:
            kept.append(server)
    return kept
