"""The host's Ethernet interfaces, and a packet socket for ARP on one of them."""

import logging
import socket
from ipaddress import IPv4Network
from typing import Final, NamedTuple

from pyroute2 import IPRoute
from pyroute2.netlink.exceptions import NetlinkError

from wherry.host.netns_thread import HostError
from wherry.proxy.balancer.arp import REPLY, Arp, parse

log = logging.getLogger(__name__)
_ETH_P_ARP: Final = 0x0806
_ARPHRD_ETHER: Final = 1
_BROADCAST: Final = b"\xff" * 6
_MAX_PACKETS: Final = 1024


class Link(NamedTuple):
    """An Ethernet interface; `number` is its ifindex, which changes if it is recreated."""

    number: int
    name: str
    mac: bytes


def attached_networks() -> list[tuple[IPv4Network, Link]]:
    """Return (IPv4 subnet, interface) for each address on the host's Ethernet interfaces.

    The call blocks, and raises `HostError`.
    """
    found = []
    try:
        with IPRoute() as route:
            for address in list(route.get_addr(family=socket.AF_INET)):
                (link,) = route.get_links(address["index"])
                if link["ifi_type"] == _ARPHRD_ETHER:
                    own = (address.get_attr("IFA_LOCAL"), address["prefixlen"])
                    mac = bytes.fromhex(link.get_attr("IFLA_ADDRESS").replace(":", ""))
                    name = link.get_attr("IFLA_IFNAME")
                    found.append((IPv4Network(own, strict=False), Link(link["index"], name, mac)))
    except (NetlinkError, OSError) as error:
        raise HostError(f"netlink: {error}") from error
    return found


class ArpSocket:
    """A non-blocking packet socket for ARP; while the link is down, packets are just lost."""

    def __init__(self, link: Link) -> None:
        self._name = link.name
        try:
            self.socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
            self.socket.bind((link.name, _ETH_P_ARP))
        except OSError as error:
            raise HostError(f"packet socket on {link.name}: {error}") from error

    def receive(self) -> list[Arp]:
        """Return the ARP packets that have arrived since the last call, without blocking."""
        packets = []
        for _ in range(_MAX_PACKETS):
            try:
                packets.append(parse(self.socket.recv(64)))
            except OSError:
                break
        return [packet for packet in packets if packet is not None]

    def send(self, packet: Arp) -> None:
        """Send an ARP packet: a reply by unicast to its target, a request by broadcast."""
        to = packet.target_mac if packet.operation == REPLY else _BROADCAST
        try:
            self.socket.sendto(packet.encode(), (self._name, _ETH_P_ARP, 0, 0, to))
        except OSError as error:
            log.debug("ARP on %s: %s", self._name, error)
