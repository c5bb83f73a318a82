"""Decides whether a silent holder of a floating IP is only busy, and may keep the address. Pure.

A process that gets no CPU misses its announcements, and a takeover would break every connection to
the address. But the holder's kernel still accepts connections for its server. So shortly before a
takeover is due, a standby connects to the address:

    accepted     the holder is busy                      -> the wait starts again
    refused      its server is dead                      -> the takeover is on time
    no answer    its machine is dead or cut off          -> the takeover is on time

A holder that no longer serves may accept connections, too. It says so with an ARP probe (RFC 5227),
and is not asked then. Nor is one that has been silent for `PATIENCE_S`.
"""

from collections.abc import Iterable
from ipaddress import IPv4Address
from typing import Final

from wherry.proxy.balancer.arp import REQUEST, Arp

PATIENCE_S: Final = 6.0
_NOBODY: Final = IPv4Address(0)


def resignation(address: IPv4Address, mac: bytes) -> Arp:
    """Return the packet of a holder that wants another machine to take `address`."""
    return Arp(REQUEST, mac, _NOBODY, bytes(6), address)


class SilentHolder:
    """What a standby knows of the machine that has announced `address` last."""

    def __init__(self, address: IPv4Address, own_mac: bytes) -> None:
        self._address = address
        self._own_mac = own_mac
        self._mac = b""
        self._ask_until = float("-inf")

    def hear(self, received: Iterable[Arp], now: float) -> bool:
        """Take in the `received` packets; return whether another machine has announced the IP."""
        was_announced = False
        for packet in received:
            if packet.sender == packet.target == self._address:
                if packet.sender_mac != self._own_mac:
                    was_announced = True
                    self._mac = packet.sender_mac
                    self._ask_until = now + PATIENCE_S
            elif packet == resignation(self._address, self._mac):
                self.give_up()
        return was_announced

    def may_be_busy(self, now: float) -> bool:
        """Tell whether the holder is to be asked before a takeover."""
        return now < self._ask_until

    def give_up(self) -> None:
        """Ask no more, until the address is announced again."""
        self._ask_until = float("-inf")
