"""A floating IP that several machines share, and that the elected one has on its interface.

The machines run the election of `election.py`. Unlike an address of the pool, this one is added to
the interface, so a process can listen on it without any rule of the proxy.

    serves, and wins the election   -> announces the address, and has it
    hears another announcer         -> gives the address up
    stops serving                   -> stops announcing, and keeps the address until it hears one

The last rule keeps the address reachable while no machine serves: an overloaded server still gets
requests, and one that is not ready can say why. The address has a lifetime that is renewed, so the
kernel removes it when this process is killed or frozen. Until then, a holder whose process is slow
keeps the address for as long as its kernel accepts connections (`silent_holder.py`).

Before a machine gives the address up, it resets the TCP connections to it. Afterwards it could not
reach their clients, and an idle one would wait for ever.
"""

import asyncio
import errno
import logging
import socket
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
from wherry.proxy.balancer.silent_holder import SilentHolder, resignation

log = logging.getLogger(__name__)
LIFETIME_S: Final = 6
RENEW_S: Final = 2.0
_STEP_S: Final = 0.2
_ASK_S: Final = 0.4
"""How long the kernel of a silent holder has to accept a connection."""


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

    The machine is a candidate while `serves` returns True. Its server listens on TCP `port`.

    Attributes:
        problem: Why this machine cannot take the address, None if it can.
        placed: Set once this machine has had the address, or has heard one that has it.
    """

    def __init__(
        self,
        address: IPv4Address,
        port: int,
        serves: Callable[[], bool],
        host: HostThread,
        clock: Clock,
    ) -> None:
        self._address = address
        self._port = port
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
        holder = SilentHolder(address, link.mac)
        renew_at = 0.0
        try:
            while True:
                now = self._clock.monotonic()  # before the packets: a pause is no silence
                serves = self._serves()
                election.set_candidate_ips([address] if serves else [], now)
                received = arp.receive()
                heard = holder.hear(received, now)
                is_waiting = serves and not self._held and not heard
                if is_waiting and election.wake_at <= now + _ASK_S and holder.may_be_busy(now):
                    if await self._is_accepting():
                        election.postpone_takeover(address, now)
                    else:
                        holder.give_up()
                    continue
                answers = election.step(received, now)
                hold = bool(election.announced) or (self._held and not heard)
                if hold != self._held or now >= renew_at:
                    renew_at = now + RENEW_S
                    if await self._host.call(link_for, address) != link:
                        return
                    await self._set_held(link, hold=hold)
                if hold and not serves:
                    answers.append(resignation(address, link.mac))
                for packet in answers:
                    arp.send(packet)
                if hold or heard:
                    self.placed.set()
                await asyncio.sleep(_STEP_S)
        finally:
            with suppress(HostError):
                await self._set_held(link, hold=False)

    async def _is_accepting(self) -> bool:
        """Tell whether the holder's kernel completes a TCP handshake within `_ASK_S`.

        The socket's state is read afterwards, so a pause of this process cannot hide the answer.
        """
        try:
            with await self._host.call(socket.socket) as connection:
                connection.settimeout(0)
                connection.connect_ex((str(self._address), self._port))
                await asyncio.sleep(_ASK_S)
                connection.getpeername()
        except OSError:
            return False
        return True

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
