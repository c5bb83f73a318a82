"""The gRPC channel to one API server, made anew when certificate files change.

    no link --call--> LINKED --files renewed--> GIVEN UP --its last call ends--> closed
       ^________________________________________/ the next call makes a new link

A link that is given up takes no new calls. Calls under way finish on it; its watches are ended, and
informers continue over the new link. client-go cuts all of them.
"""

import asyncio
import logging
import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol
from weakref import WeakSet

import grpc
import grpc.aio

from wherry.api.errors import ConfigError
from wherry.client.grpc_failure import NO_RETRIES
from wherry.client.grpc_renewals import Renewals
from wherry.client.liveness.link_quality import LinkQuality
from wherry.client.liveness.socket_monitor import SocketMonitor
from wherry.pki.tls import TlsFiles, client_context, modification_times
from wherry.system import tcp_info
from wherry.wire.v1.cluster_pb2_grpc import ClusterStub

if TYPE_CHECKING:
    from wherry.wire.v1.cluster_pb2_grpc import ClusterAsyncStub  # exists for type checkers only

log = logging.getLogger(__name__)

LOOK_S: Final = 1.0
"""A call checks whether the files were renewed, at most this often."""
PING_S: Final = 2.0
NODE_PING_S: Final = 5.0
"""For a node's agent, proxy and DNS, whose pings are much of an idle node's traffic. They notice a
lost server within 10 s, which is before the Service `kubernetes` drops it after 15 s."""
RARE_PING_S: Final = 10.0
"""For a client that may take longer to notice a lost server: each ping wakes all of gRPC's threads
several times, which is most of an idle client's CPU time."""
PONG_S: Final = 2.0
SLOW_PONG_S: Final = 20.0
_GRPC_PONG_S: Final = 120.0 if tcp_info.IS_AVAILABLE else SLOW_PONG_S
"""grpcio's own limit for a ping's answer, which may wait behind data.

`SocketMonitor` needs Linux.
"""
CONNECT_S: Final = 2.0
"""How long a TCP connection and its TLS handshake may take; another server may be up."""
MAX_CONNECT_S: Final = 16.0
_OPTIONS: Final = (
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.max_metadata_size", 64 * 1024),
    ("grpc.absolute_max_metadata_size", 128 * 1024),
    ("grpc.enable_http_proxy", 0),
    NO_RETRIES,
    ("grpc.enable_channelz", 0),
    ("grpc.use_local_subchannel_pool", 1),
)
_OPEN_LINKS: Final["WeakSet[Link]"] = WeakSet()
_INHERITED_LINKS: Final[list["Link"]] = []
"""The parent's, in a fork. They are kept, since freeing one would wait for the parent's threads."""
if hasattr(os, "register_at_fork"):  # not on Windows
    os.register_at_fork(after_in_child=lambda: _INHERITED_LINKS.extend(_OPEN_LINKS))
_FORKED: Final = (
    "this process was forked while a gRPC client was open, and gRPC would hang in it: close the "
    "client before the fork, or use multiprocessing's start method 'spawn'"
)


class Certificates(Protocol):
    """The source of a channel's CA, certificate and key."""

    def renewed(self) -> bool:
        """Tell whether `credentials` would return other ones than at its last call."""
        ...

    def credentials(self) -> grpc.ChannelCredentials: ...


class Files:
    """The PEM files behind a channel, and whether they have changed since they were read."""

    def __init__(self, ca: Path, cert: Path | None, key: Path | None) -> None:
        self._ca = ca
        self._cert = cert
        self._key = key
        self._seen: tuple[int, ...] = ()
        self._unfit: tuple[int, ...] = ()

    def renewed(self) -> bool:
        """Tell whether the PEM files have changed since they were last read, and are usable.

        They are unusable while certificate and key do not match, as between two renames.
        """
        with suppress(OSError):
            times = self._modification_times()
            return times not in (self._seen, self._unfit) and self._are_loadable(times)
        return False

    def _are_loadable(self, times: tuple[int, ...]) -> bool:
        try:
            if self._cert is not None and self._key is not None:
                client_context(TlsFiles(self._cert, self._key, self._ca))
        except ConfigError as error:
            self._unfit = times
            log.warning("keeping the old certificate: %s", error)
            return False
        return True

    def credentials(self) -> grpc.ChannelCredentials:
        """Read the CA, certificate and key files, and return gRPC channel credentials.

        Raises:
            ConfigError: one of them cannot be read.
        """
        try:
            self._seen = self._modification_times()
            return grpc.ssl_channel_credentials(
                self._ca.read_bytes(),
                self._key.read_bytes() if self._key else None,
                self._cert.read_bytes() if self._cert else None,
            )
        except OSError as error:
            raise ConfigError(f"cannot read {error.filename}: {error.strerror}") from error

    def _modification_times(self) -> tuple[int, ...]:
        return modification_times(p for p in (self._ca, self._cert, self._key) if p is not None)


class Link:
    """A gRPC channel to an API server that counts its calls, so that it can close gracefully.

    Each call lasts from `Server.acquire` to `release`.
    """

    def __init__(
        self,
        channel: grpc.aio.Channel,
        monitor: SocketMonitor | None = None,
        connect_s: float = CONNECT_S,
    ) -> None:
        self._monitor = monitor
        self.connect_s = connect_s
        self._channel = channel
        self._calls = 0
        self._watches: set[grpc.aio.Call] = set()
        self.stub: ClusterAsyncStub = ClusterStub(channel)
        self._renewals = Renewals(self.stub)
        self.given_up = False
        self.loop = asyncio.get_running_loop()
        _OPEN_LINKS.add(self)

    @property
    def busy(self) -> bool:
        """Tell whether calls are under way."""
        return self._calls > 0

    @property
    def calls(self) -> int:
        return self._calls

    @property
    def carries_bulk(self) -> bool:
        """Tell whether a small call may have to wait behind much data."""
        return self._monitor is not None and self._monitor.carries_bulk

    @property
    def is_shaking_hands(self) -> bool:
        """Tell whether the server's machine has answered, and TLS is still under way."""
        return bool(self.moved_bytes()) and (
            self._channel.get_state() is grpc.ChannelConnectivity.CONNECTING
        )

    def moved_bytes(self) -> int:
        """Return the bytes that the connection has carried so far; 0 if that is not known."""
        return self._monitor.moved_bytes() if self._monitor else 0

    async def is_serving(self, within_s: float) -> bool:
        """Ask gRPC's health service, which answers as the API server's `/readyz` does."""
        from grpc_health.v1 import health_pb2, health_pb2_grpc  # few clients ever need it

        check = health_pb2_grpc.HealthStub(self._channel).Check
        try:
            answer = await check(health_pb2.HealthCheckRequest(), timeout=within_s)
        except grpc.aio.AioRpcError as failure:
            failure.__traceback__ = None  # it would keep a closed channel reconnecting
            return False
        return bool(answer.status == health_pb2.HealthCheckResponse.SERVING)

    def enter(self) -> None:
        """Count one more call as running on this channel, until `release`."""
        self._calls += 1
        if self._monitor is not None:
            self._monitor.start()

    async def release(self, watch: grpc.aio.Call | None = None) -> None:
        """Count a call as finished; close the channel if it is retired and no call is left."""
        self._calls -= 1
        if self._monitor is not None:
            self._monitor.is_busy = self.busy
        if watch is not None:
            self._watches.discard(watch)
        if self.given_up and not self.busy:
            await self.close()

    def follow(self, watch: grpc.aio.Call) -> None:
        """Register a `watch` call to be cancelled when this channel is retired by `give_up`."""
        self._watches.add(watch)
        if self.given_up:
            watch.cancel()

    async def give_up(self) -> None:
        """Retire the channel: cancel its watches, and close it once its other calls end."""
        self.given_up = True
        for watch in self._watches:
            watch.cancel()
        if not self.busy:
            await self.close()

    async def close(self) -> None:
        """Close the channel; calls under way are cancelled."""
        if self._monitor is not None:
            self._monitor.close()
        if self not in _INHERITED_LINKS:
            _OPEN_LINKS.discard(self)
            await self._channel.close(None)


class Server:
    """The gRPC channel to one API server, opened on demand and replaced for new certificates.

    With `max_calls`, another channel is opened when each has that many calls under way.
    """

    def __init__(
        self,
        address: str,
        files: Certificates,
        ping_s: float = PING_S,
        server_name: str = "",
        max_calls: int | None = None,
    ) -> None:
        self._name_options = [("grpc.ssl_target_name_override", server_name)] if server_name else []
        self._ping_s = ping_s
        self.address = address
        self._files = files
        self._max_calls = max_calls
        self._links: list[Link] = []
        self._given_up: list[Link] = []
        self._looked_s = 0.0
        self._timed_out_at = float("-inf")
        self._pong_s = PONG_S
        self.quality = LinkQuality()
        """`Servers` gives all servers of a client the same one."""
        self.was_silent = False
        """Whether the last connection was ended because nothing arrived on it."""

    async def acquire(self, *, urgent: bool = False) -> Link:
        """Return this server's channel for one call, opening it if needed; `release` it after.

        An `urgent` call gets a second channel while the first one carries much data.

        Raises:
            ConfigError: a file cannot be read, or this process is a fork in which gRPC cannot work.
        """
        await self.look()
        if self._links and self._links[0].loop is not asyncio.get_running_loop():
            await self.close()  # those of an earlier `asyncio.run`
        skipped = 1 if urgent and self._links and self._links[0].carries_bulk else 0
        link = next((each for each in self._links[skipped:] if each.calls != self._max_calls), None)
        if link is None and self._links and await self.renew():  # `credentials` would hide that
            return await self.acquire()
        if link is None:
            link = self._open_link()
            self._links.append(link)
        link.enter()
        return link

    async def is_ready(self, within_s: float) -> bool:
        """Tell whether the server says within `within_s` that it is ready."""
        link = await self.acquire()
        try:
            return await link.is_serving(within_s)
        finally:
            await link.release()

    def _open_link(self) -> Link:
        if _INHERITED_LINKS:
            raise ConfigError(_FORKED)
        credentials = self._files.credentials()
        monitor = SocketMonitor(
            self._ping_s, self._pong_limit_s, self._on_alive, lambda: self._on_silent(link)
        )
        connect_s = self._connect_limit_s()
        options = (
            *_OPTIONS,
            *self._name_options,
            ("grpc.min_reconnect_backoff_ms", int(connect_s * 1000)),
            ("grpc.keepalive_time_ms", int(self._ping_s * 1000)),
            ("grpc.keepalive_timeout_ms", monitor.user_timeout_ms),
            ("grpc.http2.ping_timeout_ms", int(_GRPC_PONG_S * 1000)),
        )
        channel = grpc.aio.secure_channel(self.address, credentials, options=options)
        link = Link(channel, monitor, connect_s)
        return link

    def _connect_limit_s(self) -> float:
        return min(MAX_CONNECT_S, CONNECT_S * self.quality.factor + self.quality.travel_s)

    def _pong_limit_s(self) -> float:
        return max(self._pong_s, min(SLOW_PONG_S, self._pong_s * self.quality.factor))

    def _on_alive(self, round_trip_s: float) -> None:
        self.was_silent = False
        self.quality.record_alive(round_trip_s, asyncio.get_running_loop().time())

    def _on_silent(self, link: Link) -> None:
        """Keep new calls off `link`: grpcio may still send them on the socket that is shut down.

        Its calls are not cancelled: their errors make the client fail over, and the last closes it.
        """
        log.info("API server %s does not answer pings: closing the connection", self.address)
        self.was_silent = True
        self.quality.record_timeout()
        if link in self._links:
            link.given_up = True
            self._links.remove(link)
            self._given_up = [one for one in (*self._given_up, link) if one.busy]

    async def look(self) -> None:
        """Retire the channel if the certificate files were renewed; check at most once a second."""
        now_s = asyncio.get_running_loop().time()
        if now_s - self._looked_s >= LOOK_S:
            self._looked_s = now_s
            await self.renew()

    async def renew(self) -> bool:
        """Retire the channel if its certificate files were renewed; return True if so."""
        if not self._links or not self._files.renewed():
            return False
        log.info("API server %s: switching to renewed certificates", self.address)
        await self.give_up()
        return True

    async def allow_more_time(self, link: Link, *, in_handshake: bool = True) -> None:
        """Note that connecting has timed out, and retire `link` if a new one gets more time.

        When many clients connect at once, a slow server is busy with all their handshakes. If each
        client began again after two seconds, none might ever come to its end.
        """
        if link not in self._links:
            return
        now_s = asyncio.get_running_loop().time()
        if now_s - self._timed_out_at >= link.connect_s:  # all calls get one attempt's error
            self._timed_out_at = now_s
            self.quality.record_timeout(in_handshake=in_handshake)
        if self._connect_limit_s() > link.connect_s + 1:
            await self.give_up()

    async def wait_for_pongs(self, seconds: float) -> None:
        """Set the HTTP/2 ping timeout to `seconds`; a slow link adds to it."""
        self._pong_s = seconds

    async def give_up(self) -> None:
        """Retire the current channel: running calls finish, and new calls get a new channel."""
        links = self._links
        self._links = []
        self._given_up = [one for one in (*self._given_up, *links) if one.busy]
        for link in links:
            await link.give_up()

    async def close(self) -> None:
        """Close the channels; calls under way are cancelled."""
        links = self._links
        self._links = []
        for one in (*self._given_up, *links):
            await one.close()
