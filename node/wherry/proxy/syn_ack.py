"""Builds the packet that makes the idle client of a TCP connection send a segment. Pure.

A client answers an unexpected SYN-ACK with a "challenge ACK", whatever its sequence number (RFC
5961). A reset would need the exact number, which the proxy does not know.
"""

import struct
from ipaddress import ip_address
from typing import Final

from wherry.proxy.service_port import PROTOCOL_NUMBERS
from wherry.proxy.stale_conntrack import Flow

_TCP: Final = PROTOCOL_NUMBERS["tcp"]
_HEADER_BYTES: Final = 20
_SYN_ACK: Final = 0x12
_TTL: Final = 64


def syn_ack(flow: Flow) -> bytes:
    """Return an IP packet with a SYN-ACK for the flow's client.

    The packet's source is the address that the client dialled.
    """
    sender = ip_address(flow.destination)
    addresses = sender.packed + ip_address(flow.source).packed

    def pack_segment(checksum: int) -> bytes:
        ports = (flow.destination_port, flow.source_port)
        words = _HEADER_BYTES // 4
        return struct.pack("!HH8xBB2xH2x", *ports, words << 4, _SYN_ACK, checksum)

    # The ones' complement sum of 16-bit words is their big number modulo 0xFFFF.
    summed = int.from_bytes(addresses + pack_segment(0)) + _TCP + _HEADER_BYTES
    if sender.version == 4:  # the kernel fills in length and checksum
        header = struct.pack("!B7xBB2x", 0x45, _TTL, _TCP)
    else:
        header = struct.pack("!B3xHBB", 0x60, _HEADER_BYTES, _TCP, _TTL)
    return header + addresses + pack_segment(-summed % 0xFFFF)
