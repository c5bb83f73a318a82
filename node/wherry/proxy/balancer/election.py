"""Elects the node of a network segment that answers ARP for a load balancer IP. Pure.

This is VRRP's state machine without preemption, with gratuitous ARP as the advertisement. The same
packet thus tells other nodes that the announcer lives, and clients where the address is.

    standby    hears an announcement                      -> standby, the wait starts again
    standby    hears none for SILENCE_S + rank * SKEW_S   -> announcing
    announcing hears one from a node of lower rank        -> standby
    announcing hears one from a node of higher rank       -> announces at once, to correct clients

A rank is a hash of the address and the node's MAC address. Every node can compute every other's
from the packet, and the addresses of a dead node spread over the rest. In a partition each side has
an announcer for its own clients; the first packet after it leaves one.
"""

import hashlib
from collections.abc import Collection, Iterable
from ipaddress import IPv4Address
from typing import Final

from wherry.proxy.balancer.arp import REPLY, REQUEST, Arp

INTERVAL_S: Final = 0.4
SILENCE_S: Final = 1.3
SKEW_S: Final = 0.4


def rank(address: IPv4Address, mac: bytes) -> float:
    """Return an interface's rank in the ARP election for `address`; the lowest rank wins.

    The rank is a hash of `address` and `mac`, from 0 to 1.
    """
    return int.from_bytes(hashlib.sha256(address.packed + mac).digest()[:6]) / (1 << 48)


class ArpElection:
    """The ARP election state of one interface; `announced` are the IPs that it has won."""

    def __init__(self, mac: bytes) -> None:
        self._mac = mac
        self._due: dict[IPv4Address, float] = {}  # when to announce, again or for the first time
        self.announced: set[IPv4Address] = set()

    @property
    def wake_at(self) -> float:
        """Return the time of the next announcement or takeover; raises without any candidate IP."""
        return min(self._due.values())

    def set_candidate_ips(self, addresses: Collection[IPv4Address], now: float) -> None:
        """Set the IPs for which this interface takes part in the ARP election."""
        self._due = {a: self._due.get(a) or now + self._takeover_delay_s(a) for a in addresses}
        self.announced.intersection_update(addresses)

    def postpone_takeover(self, address: IPv4Address, now: float) -> None:
        """Start a standby's wait again, because the announcer has shown otherwise that it lives."""
        self._due[address] = now + self._takeover_delay_s(address)

    def step(self, received: Iterable[Arp], now: float) -> list[Arp]:
        """Advance the election by the `received` ARP packets; return the packets to send."""
        out = []
        for packet in received:
            address = packet.target
            if address not in self._due or packet.sender_mac == self._mac:
                continue
            if packet.sender == address:
                self._on_rival_announcement(address, packet.sender_mac, now)
            elif packet.operation == REQUEST and address in self.announced:
                out.append(Arp(REPLY, self._mac, address, packet.sender_mac, packet.sender))
        for address, due in self._due.items():
            if due <= now:
                self.announced.add(address)
                self._due[address] = now + INTERVAL_S
                out.append(Arp(REQUEST, self._mac, address, bytes(6), address))
        return out

    def _on_rival_announcement(self, address: IPv4Address, other: bytes, now: float) -> None:
        if address in self.announced and rank(address, self._mac) < rank(address, other):
            self._due[address] = now
        else:
            self.announced.discard(address)
            self._due[address] = now + self._takeover_delay_s(address)

    def _takeover_delay_s(self, address: IPv4Address) -> float:
        return SILENCE_S + SKEW_S * rank(address, self._mac)
