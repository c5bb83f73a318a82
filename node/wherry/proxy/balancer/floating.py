"""A floating IP that several machines share, and that the elected one has on its interface.

The machines run the election of `election.py`. Unlike an address of the pool, this one is added to
the interface, so a process can listen on it without any rule of the proxy.

    serves, and wins the election   -> announces the address, and has it
    hears another announcer         -> gives the address up
    stops serving                   -> stops announcing, and keeps the address until it hears one

The last rule keeps the address reachable while no machine serves: an overloaded server still gets
requests, and one that is not ready can say why. The address has a lifetime that is renewed, so the
kernel removes it when this process is killed or frozen.

Before a machine gives the address up, it resets the TCP connections to it. Afterwards it could not
reach their clients, and an idle one would wait for ever.
"""

import asyncio
import errno
import logging
from collections.abc import Callable
from contextlib import closing, suppress
from ipaddress import IPv4Address
from typing import Final

from pyroute2 import IPRoute
from pyroute2.netlink.exceptions import NetlinkError

from wherry.api.clock import Clock
from wherry.host.netlink import FLOATING_LABEL
from wherry.host.netns_thread import HostError, HostThread
from wherry.proxy.balancer.arp_socket import ArpSocket, Link, attached_networks
from wherry.proxy.balancer.election import ArpElection

log = logging.getLogger(__name__)
LIFETIME_S: Final = 6
RENEW_S: Final = 2.0
_STEP_S: Final = 0.2


def link_for(address: IPv4Address) -> Link:
    """Return the Ethernet interface whose subnet contains `address`.

    The call blocks.

    Raises:
        HostError: there is none, or the address is one that an administrator gave this machine.
    """
    try:
        with IPRoute() as route:
            labels = [each.get_attr("IFA_LABEL") for each in route.get_addr(address=str(address))]
    except (NetlinkError, OSError) as error:
        raise HostError(f"netlink: {error}") from error
    if own := [label for label in labels if label != FLOATING_LABEL]:
        raise HostError(f"it is this machine's own address, on {own[0]}")
    for network, link in attached_networks():
        if network.num_addresses > 2 and network[0] < address < network[-1]:
            return link
    raise HostError("it is not a host address in a subnet of this machine")


def _change_address(action: str, link: Link, address: IPv4Address) -> None:
    lifetime = {"valid_lft": LIFETIME_S, "preferred_lft": LIFETIME_S} if action == "replace" else {}
    try:
        with IPRoute() as route:
            where = {"index": link.number, "address": str(address), "prefixlen": 32}
            route.addr(action, **where, label=FLOATING_LABEL, **lifetime)
    except NetlinkError as error:
        if error.code != errno.EADDRNOTAVAIL:  # its lifetime has ended
            raise HostError(f"cannot change the addresses of {link.name}: {error}") from error
    except OSError as error:
        raise HostError(f"netlink: {error}") from error


class FloatingAddress:
    """Holds a floating IP on this machine while the machine wins the ARP election for it.

    The machine is a candidate while `serves` returns True.

    Attributes:
        problem: Why this machine cannot take the address, None if it can.
        placed: Set once this machine has had the address, or has heard one that has it.
    """

    def __init__(
        self, address: IPv4Address, serves: Callable[[], bool], host: HostThread, clock: Clock
    ) -> None:
        self._address = address
        self._serves = serves
        self._host = host
        self._clock = clock
        self._held = False
        self.problem: str | None = None
        self.placed = asyncio.Event()

    async def run(self) -> None:
        """Take part in the floating IP's election; on cancellation, give the address up."""
        while True:
            try:
                link = await self._host.call(link_for, self._address)
                arp = await self._host.call(ArpSocket, link)
                self.problem = None
                with closing(arp.socket):
                    await self._run_election(link, arp)
            except HostError as error:
                self.problem = str(error)
                await asyncio.sleep(RENEW_S)

    async def _run_election(self, link: Link, arp: ArpSocket) -> None:
        """Run the floating IP's election on `link`; return if the interface is replaced."""
        election = ArpElection(link.mac)
        address = self._address
        renew_at = 0.0
        try:
            while True:
                now = self._clock.monotonic()  # before the packets: a pause is no silence
                election.set_candidate_ips([address] if self._serves() else [], now)
                received = arp.receive()
                answers = election.step(received, now)
                heard = any(
                    packet.sender == packet.target == address and packet.sender_mac != link.mac
                    for packet in received
                )
                hold = bool(election.announced) or (self._held and not heard)
                if hold != self._held or now >= renew_at:
                    renew_at = now + RENEW_S
                    if await self._host.call(link_for, address) != link:
                        return
                    await self._set_held(link, hold=hold)
                for packet in answers:
                    arp.send(packet)
                if hold or heard:
                    self.placed.set()
                await asyncio.sleep(_STEP_S)
        finally:
            with suppress(HostError):
                await self._set_held(link, hold=False)

    async def _set_held(self, link: Link, *, hold: bool) -> None:
        was = self._held
        self._held = hold
        if was and not hold:
            await self._reset_connections()
        if hold or was:
            await self._host.call(
                _change_address, "replace" if hold else "del", link, self._address
            )
        if hold != was:
            log.info("%s %s", "announcing" if hold else "no longer announcing", self._address)

    async def _reset_connections(self) -> None:
        try:
            await self._host.run(["ss", "--kill", "--tcp", "src", str(self._address)], timeout_s=2)
        except HostError as error:
            log.warning("connections to %s not reset: %s", self._address, error)
