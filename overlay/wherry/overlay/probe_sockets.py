"""Sends the overlay's connectivity probes on real sockets, and toggles checksum offload."""

import asyncio
import fcntl
import socket
import struct
from array import array
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from wherry.api.families import IpAddress
from wherry.host.netns_thread import HostError, HostThread
from wherry.overlay.plan import PROBE_PORT
from wherry.overlay.rtnetlink import FAMILY

_TRIES: Final = 3
_MTU_DISCOVER: Final = {4: (socket.IPPROTO_IP, 10), 6: (socket.IPPROTO_IPV6, 23)}
_PMTUDISC_PROBE: Final = 3
"""Never fragment, and ignore the path MTU that the kernel has learned."""
_SIOCETHTOOL: Final = 0x8946
_ETHTOOL_STXCSUM: Final = 0x17


class SocketPacketSender:
    """Sends probe packets on sockets opened by `host`; waits `timeout_s` for each answer."""

    def __init__(self, host: HostThread, timeout_s: float = 1.0) -> None:
        self._host = host
        self._timeout_s = timeout_s

    async def ping(self, address: IpAddress, size: int) -> bool:
        """Tell whether `address` answers an unfragmented ICMP echo request of `size` bytes."""
        protocol = socket.IPPROTO_ICMP if address.version == 4 else socket.IPPROTO_ICMPV6
        return await self._probe_with_retries(
            address, socket.SOCK_RAW, protocol, partial(_exchange_icmp_echo, size=size)
        )

    async def probe_udp(self, address: IpAddress, *, offload: bool) -> bool:
        """Tell whether a UDP datagram reaches a closed port at `address` with a valid checksum.

        Only then does the peer answer "port unreachable". With `offload` the device computes the
        checksum, otherwise the kernel.
        """
        return await self._probe_with_retries(
            address, socket.SOCK_DGRAM, 0, partial(_send_to_closed_port, offload=offload)
        )

    async def set_offload(self, device: str, *, on: bool) -> None:
        """Turn transmit checksum offload of `device` on or off, by an ethtool ioctl."""
        value = array("I", (_ETHTOOL_STXCSUM, on))
        request = struct.pack("16sP16x", device.encode(), value.buffer_info()[0])
        with await self._socket(socket.AF_INET, socket.SOCK_DGRAM, 0) as link:
            try:
                fcntl.ioctl(link, _SIOCETHTOOL, request)
            except OSError as error:
                raise HostError(f"checksum offload of {device}: {error.strerror}") from error

    async def _probe_with_retries(
        self,
        address: IpAddress,
        kind: int,
        protocol: int,
        exchange: Callable[[socket.socket], Awaitable[None]],
    ) -> bool:
        with await self._socket(FAMILY[address.version], kind, protocol) as link:
            link.setsockopt(*_MTU_DISCOVER[address.version], _PMTUDISC_PROBE)
            for _ in range(_TRIES):
                with suppress(OSError):  # no answer in time, no route, or too large
                    link.connect((str(address), 0 if protocol else PROBE_PORT))
                    async with asyncio.timeout(self._timeout_s):
                        await exchange(link)
                    return True
        return False

    async def _socket(self, family: int, kind: int, protocol: int) -> socket.socket:
        try:
            return await self._host.call(
                socket.socket, family, kind | socket.SOCK_NONBLOCK, protocol
            )
        except OSError as error:
            raise HostError(f"cannot open a socket: {error.strerror}") from error


async def _exchange_icmp_echo(link: socket.socket, size: int) -> None:
    ipv4 = link.family == socket.AF_INET
    request, reply, ip_header = (8, 0, 20) if ipv4 else (128, 129, 40)
    # The size is the identifier, and the rest is zeros, so the checksum is a sum of two words.
    # For IPv6 the kernel computes it.
    checksum = -((request << 8) + size) % 0xFFFF
    packet = struct.pack("!BxHH", request, checksum, size).ljust(size - ip_header, b"\0")
    link.send(packet)
    while True:
        # Raw sockets of IPv4 also deliver the IP header.
        answer = (await asyncio.get_running_loop().sock_recv(link, 65536))[-len(packet) :]
        if answer[4:] == packet[4:] and answer[0] == reply:
            return


async def _send_to_closed_port(link: socket.socket, *, offload: bool) -> None:
    with suppress(ConnectionRefusedError):
        if offload:
            link.send(b"wherry")
        else:  # the kernel itself computes the checksum of a datagram that is written in parts
            link.send(b"whe", socket.MSG_MORE)
            link.send(b"rry")
        await asyncio.get_running_loop().sock_recv(link, 1)
