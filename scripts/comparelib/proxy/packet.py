"""Writes and reads the IP packets of TCP and UDP flows."""

import socket
import struct
from typing import NamedTuple

SYN = 0x02
ACK = 0x10
PROTOCOLS = {"TCP": socket.IPPROTO_TCP, "UDP": socket.IPPROTO_UDP}
TAG_BYTES = 6
_EXPERIMENTAL_OPTION = bytes([253, 2 + TAG_BYTES])


class Flow(NamedTuple):
    protocol: int
    source: str
    source_port: int
    destination: str
    port: int

    @property
    def family(self) -> socket.AddressFamily:
        return socket.AF_INET6 if ":" in self.source else socket.AF_INET

    def reverse(self) -> "Flow":
        return Flow(self.protocol, self.destination, self.port, self.source, self.source_port)


def build(flow: Flow, tag: bytes, flags: int) -> bytes:
    """Return a packet that ends with `tag`, by which it is recognised after NAT."""
    ends = b"".join(socket.inet_pton(flow.family, e) for e in (flow.source, flow.destination))
    head = struct.pack("!HH", flow.source_port, flow.port)
    if flow.protocol == socket.IPPROTO_UDP:
        head = head + (8 + TAG_BYTES).to_bytes(2)
        tail = tag
    else:
        sequence = 100 if flags & SYN else 101
        acknowledged = 101 if flags & ACK else 0
        head += struct.pack("!IIBBH", sequence, acknowledged, 7 << 4, flags, 65535)
        tail = bytes(2) + _EXPERIMENTAL_OPTION + tag
    size = len(head) + 2 + len(tail)
    body = head + _checksum(ends + struct.pack("!HH", flow.protocol, size) + head + tail) + tail
    if flow.family == socket.AF_INET6:
        return struct.pack("!IHBB", 6 << 28, size, flow.protocol, 64) + ends + body
    header = struct.pack("!BxH4xBB", 0x45, 20 + size, 64, flow.protocol)
    return header + _checksum(header + ends) + ends + body


def _checksum(data: bytes) -> bytes:
    return (0xFFFF - int.from_bytes(data) % 0xFFFF).to_bytes(2)


def parse(packet: bytes) -> Flow:
    if packet[0] >> 4 == 4:
        source, destination = (socket.inet_ntoa(packet[at : at + 4]) for at in (12, 16))
        return parse_body(packet[9], source, destination, packet[20:])
    source, destination = (socket.inet_ntop(socket.AF_INET6, packet[a : a + 16]) for a in (8, 24))
    return parse_body(packet[6], source, destination, packet[40:])


def parse_body(protocol: int, source: str, destination: str, body: bytes) -> Flow:
    """Read the ports; ICMP has its type and code in the place of the source port."""
    source_port, port = struct.unpack_from("!HH", body)
    return Flow(protocol, source, source_port, destination, port)


def is_unreachable(flow: Flow) -> bool:
    """Tell whether a packet is ICMP's "destination unreachable"."""
    kind = flow.protocol, flow.source_port >> 8
    return kind in ((socket.IPPROTO_ICMP, 3), (socket.IPPROTO_ICMPV6, 1))
