"""ARP for IPv4 over Ethernet (RFC 826). Pure."""

import struct
from ipaddress import IPv4Address
from typing import Final, NamedTuple

REQUEST: Final = 1
REPLY: Final = 2
_ETHERNET_IPV4: Final = bytes.fromhex("0001 0800 06 04")
_PACKET: Final = struct.Struct("!6sH6s4s6s4s")


class Arp(NamedTuple):
    """An ARP packet; it is gratuitous if `sender` and `target` are the same."""

    operation: int
    sender_mac: bytes
    sender: IPv4Address
    target_mac: bytes
    target: IPv4Address

    def encode(self) -> bytes:
        """Return the packet without an Ethernet header."""
        ends = (self.sender_mac, self.sender.packed, self.target_mac, self.target.packed)
        return _PACKET.pack(_ETHERNET_IPV4, self.operation, *ends)


def parse(data: bytes) -> Arp | None:
    """Parse an IPv4-over-Ethernet ARP packet, which may be padded; None for other data."""
    if len(data) < _PACKET.size or not data.startswith(_ETHERNET_IPV4):
        return None
    _, operation, sender_mac, sender, target_mac, target = _PACKET.unpack_from(data)
    return Arp(operation, sender_mac, IPv4Address(sender), target_mac, IPv4Address(target))
