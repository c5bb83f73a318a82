"""The members of a real etcd cluster: a channel to each, and the choice of the current member.

Requests go to the same member until it fails; then it moves to the end of the list. A member that
is frozen or cut off closes no connection, so silence counts as failure, too: of a read, of a write,
of a watch.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

import grpc
import grpc.aio

from wherry.api.errors import ConfigError
from wherry.pki.tls import TlsFiles
from wherry.store.etcd.credentials import channel_credentials

_PING_S: Final = 10.0  # etcd ends connections that ping more often than every 5 s
_PONG_S: Final = 5.0
_CONNECT_S: Final = 2.0
_OPTIONS: Final = (
    ("grpc.max_receive_message_length", 256 << 20),
    ("grpc.keepalive_time_ms", int(_PING_S * 1000)),
    ("grpc.keepalive_timeout_ms", int(_PONG_S * 1000)),
    ("grpc.http2.ping_timeout_ms", int(_PONG_S * 1000)),  # the one that counts
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", int(_CONNECT_S * 1000)),  # also the time to connect in
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
)


class EtcdEndpoint:
    """One etcd member, as `host:port`; the connection opens at the first call."""

    def __init__(self, address: str, credentials: grpc.ChannelCredentials | None) -> None:
        self.address = address
        self._credentials = credentials
        self._channel: grpc.aio.Channel | None = None
        self._agreed_s = float("-inf")

    @property
    def channel(self) -> grpc.aio.Channel:
        """The gRPC channel to this member, opened at first use."""
        if self._channel is None:
            self._channel = (
                grpc.aio.insecure_channel(self.address, _OPTIONS)
                if self._credentials is None
                else grpc.aio.secure_channel(self.address, self._credentials, _OPTIONS)
            )
        return self._channel

    def record_quorum_reply(self, now_s: float) -> None:
        """Record that this member has just answered a request that needs a quorum."""
        self._agreed_s = now_s

    def had_quorum_within(self, seconds: float, now_s: float) -> bool:
        """Tell whether this member has answered with a quorum within the last `seconds`."""
        return now_s - self._agreed_s < seconds

    async def close(self) -> None:
        """Close the gRPC channel to this etcd member, if it is open."""
        channel = self._channel
        self._channel = None
        if channel is not None:
            await channel.close(None)


class EtcdEndpoints:
    """All etcd members; requests go to the first.

    Args:
        addresses: In order of preference.
        tls: Client certificate; None for plaintext.
    """

    def __init__(self, addresses: Sequence[str], tls: TlsFiles | None) -> None:
        if not addresses:
            raise ConfigError("no etcd endpoint is given")
        self.tls = tls
        read = channel_credentials(tls) if tls is not None else None
        self._endpoints = [EtcdEndpoint(address, read) for address in addresses]

    @property
    def current(self) -> EtcdEndpoint:
        """The member that requests go to."""
        return self._endpoints[0]

    def fail_over_from(self, endpoint: EtcdEndpoint) -> None:
        """Switch to another member because `endpoint` failed; repeated calls switch only once."""
        self._endpoints.remove(endpoint)
        self._endpoints.append(endpoint)

    async def close(self) -> None:
        """Close the gRPC channels to all etcd members."""
        async with asyncio.TaskGroup() as tasks:
            for endpoint in self._endpoints:
                tasks.create_task(endpoint.close())
