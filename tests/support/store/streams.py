"""The store's `Network` in memory: connections between hosts that take time, can be cut, and die.

    streams = SimStreams(rng)
    streams.host("m1")          the `Network` of whatever runs on host m1
    streams.cut("m1", "m2")     their connections hang: nothing arrives, nothing ends
    streams.kill("m1")          all of m1's connections end, its listeners are gone
    streams.uplinks["m1"] = SlowLink(2e6)     what m1 sends to other hosts takes its time
    streams.links["m1", "m2"] = SlowLink(2e6)     the same, for what it sends to m2
    streams.lag_s["m1", "m2"] = 0.5               that takes so much longer

Endpoints are names: whatever string is listened on. `unix://` ones are found on the same host
only. Frames of one connection arrive in order, as on TCP.
"""

import asyncio
import hashlib
import zlib
from collections.abc import Sequence
from functools import partial
from random import Random

from support.slow_link import SlowLink
from wherry.store.rpc.framed_connections import (
    Accept,
    Connection,
    ConnectionHandler,
    Listener,
    PeerIdentity,
)


class SimStreams:
    def __init__(self, rng: Random, *, delay_s: tuple[float, float] = (0.0001, 0.002)) -> None:
        self.rng = rng
        self.delay_s = delay_s
        self.listeners: dict[tuple[str, str], Accept] = {}  # (host or "", endpoint)
        self.connections: set[SimConnection] = set()
        self.pages: dict[
            str, int
        ] = {}  # what the store on a host shows to it (`rpc/shared_revision.py`)
        self._cut: set[frozenset[str]] = set()
        self._made = 0
        self.uplinks: dict[str, SlowLink] = {}
        self.links: dict[tuple[str, str], SlowLink] = {}
        self.lag_s: dict[tuple[str, str], float] = {}
        self.trace = hashlib.sha256()  # of every frame, and when it was sent

    def number(self) -> int:
        """Return the next connection's number: they begin anew in every world."""
        self._made += 1
        return self._made

    def host(self, name: str) -> "HostNetwork":
        return HostNetwork(self, name)

    def cut(self, one: str, other: str) -> None:
        self._cut.add(frozenset((one, other)))

    def isolate(self, name: str, others: Sequence[str]) -> None:
        for other in others:
            if other != name:
                self.cut(name, other)

    def heal(self) -> None:
        """What was sent over a cut meanwhile is lost: those connections end now."""
        cut = self._cut
        self._cut = set()
        for connection in sorted(self.connections, key=lambda one: one.number):
            if frozenset((connection.host, connection.peer_host)) in cut:
                connection.reset()

    def passes(self, one: str, other: str) -> bool:
        return frozenset((one, other)) not in self._cut

    def kill(self, host: str) -> None:
        self.pages.pop(host, None)
        for key in [key for key in self.listeners if key[0] == host]:
            del self.listeners[key]
        for connection in sorted(self.connections, key=lambda one: one.number):
            if connection.host == host:
                connection.reset()


class HostNetwork:
    """`Network`, as one host has it."""

    def __init__(self, streams: SimStreams, host: str) -> None:
        self._streams = streams
        self._host = host

    async def dial(self, endpoint: str, handler: ConnectionHandler) -> Connection:
        streams = self._streams
        await asyncio.sleep(streams.rng.uniform(*streams.delay_s))
        found = [
            (host, accept)
            for (host, name), accept in streams.listeners.items()
            if name == endpoint and (host == self._host or not endpoint.startswith("unix://"))
        ]
        if not found:
            raise ConnectionRefusedError(endpoint)
        host, accept = found[0]
        if not streams.passes(self._host, host):
            await asyncio.sleep(3)
            raise TimeoutError
        if host != self._host and (links := streams.uplinks.keys() & {host, self._host}):
            await asyncio.sleep(2 * sum(streams.uplinks[each].delay_s for each in links))
            if (host, endpoint) not in streams.listeners:
                raise ConnectionResetError(endpoint)
            accept = streams.listeners[host, endpoint]
        mine = SimConnection(streams, self._host, host)
        theirs = SimConnection(streams, host, self._host)
        mine.other = theirs
        theirs.other = mine
        mine.handler = handler
        theirs.handler = accept(theirs)
        return mine

    async def listen(self, endpoint: str, accept: Accept) -> Listener:
        self._streams.listeners[self._host, endpoint] = accept
        return _Listener(self._streams, (self._host, endpoint))


class _Listener:
    def __init__(self, streams: SimStreams, key: tuple[str, str]) -> None:
        self._streams = streams
        self._key = key

    def close(self) -> None:
        self._streams.listeners.pop(self._key, None)


class SimConnection:
    """One end of a connection."""

    identity: PeerIdentity | None = None
    buffered_bytes = 0
    uploaded_bytes = 0

    def __init__(self, streams: SimStreams, host: str, peer_host: str) -> None:
        self.number = streams.number()
        self.streams = streams
        self.host = host
        self.peer_host = peer_host
        self.other: SimConnection | None = None
        self.handler: ConnectionHandler | None = None
        self._arrives_at = 0.0
        self._link: SlowLink | None = None
        self._on_link = 0  # frames; later ones follow them even if the link is fast again
        self._paused = False
        self._held: list[bytes] = []
        streams.connections.add(self)

    def send(self, frame: bytes) -> None:
        if self.other is None or not self.streams.passes(self.host, self.peer_host):
            return
        loop = asyncio.get_running_loop()
        self.streams.trace.update(f"{loop.time()} {self.number} {zlib.crc32(frame)} ".encode())
        if not self._on_link and self.host != self.peer_host:
            link = self.streams.links.get((self.host, self.peer_host))
            self._link = link or self.streams.uplinks.get(self.host)
        if self._link is None:
            self._deliver(self.other, frame)
        else:
            self._on_link += 1
            passed = partial(self._passed_link, self.other, frame)
            self._link.carry(self, len(frame), passed, self.other.arrive_in_part)

    def _passed_link(self, other: "SimConnection", frame: bytes) -> None:
        self._on_link -= 1
        self._deliver(other, frame)

    def _deliver(self, other: "SimConnection", frame: bytes) -> None:
        loop = asyncio.get_running_loop()
        delay_s = self.streams.rng.uniform(*self.streams.delay_s)
        delay_s += self.streams.lag_s.get((self.host, self.peer_host), 0.0)
        self._arrives_at = max(self._arrives_at + 1e-6, loop.time() + delay_s)  # in order
        loop.call_at(self._arrives_at, other.arrive, frame)

    def arrive_in_part(self) -> None:
        if self.handler and not self._paused and self.streams.passes(self.host, self.peer_host):
            self.handler.frames([])

    def arrive(self, frame: bytes) -> None:
        if self.handler is None or not self.streams.passes(self.host, self.peer_host):
            return
        if self._paused:
            self._held.append(frame)
        else:
            try:
                self.handler.frames([frame])
            except ValueError:
                self.reset()

    def published_revision(self) -> int:
        if self.other is None or self.host != self.peer_host:
            return 0
        return self.streams.pages.get(self.host, 0)

    async def wait_drained(self) -> None:
        await asyncio.sleep(0)

    def pause(self) -> None:
        self._paused = True

    def resume(self) -> None:
        self._paused = False
        held = self._held
        self._held = []
        for frame in held:
            asyncio.get_running_loop().call_soon(self.arrive, frame)

    def close(self) -> None:
        self.reset()

    abort = close

    def reset(self) -> None:
        """End both ends: this one now, the other when word of it arrives."""
        other = self.other
        self.other = None
        self._end()
        if other is not None:
            other.other = None
            loop = asyncio.get_running_loop()
            loop.call_later(self.streams.rng.uniform(*self.streams.delay_s), other._end)

    def _end(self) -> None:
        self.streams.connections.discard(self)
        if self._link is not None:
            self._link.discard(self)
        handler = self.handler
        self.handler = None
        if handler is not None:
            handler.on_closed()
