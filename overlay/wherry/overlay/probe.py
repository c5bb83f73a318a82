"""Probes the pod network to other nodes, diagnoses faults, and repairs checksum offload.

Routes can be right while packets are lost. The probe sends packets to a peer's gateway, which is
the address of the pods' bridge on that node. Three faults are common, and a comparison finds each:

    lost                        arrives                     cause

    a small ping to the         a small ping to the         a firewall drops the tunnel's port
    gateway                     peer's host

    a ping as large as the      a small ping                the underlay has a smaller MTU than
    pods' MTU                                               its interface says

    a datagram whose checksum   a datagram whose checksum   the device's checksum offload is broken
    the device computes         the kernel computes

The peer's kernel answers all of them, so nothing needs to listen there. Each node probes only the
few nodes whose subnets follow its own: the cost does not grow with the cluster, and every node is
probed by some others.
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Protocol

from wherry.api.families import IpAddress
from wherry.host.netns_thread import HostError
from wherry.overlay.lease_cache import wait_for_event
from wherry.overlay.peers import OverlayPeer
from wherry.overlay.plan import HostNetworkPlan

log = logging.getLogger(__name__)
_PEERS: Final = 4
_SMALL_PING_BYTES: Final = 84
"""The size of a small ping's IP packet. It is what ping(8) sends by default over IPv4."""
_SETTLE_S: Final = 5.0
_RETRY_S: Final = 30.0
_ROUTINE_S: Final = 600.0
OFFLOAD_DISABLED: Final = "ChecksumOffloadDisabled"


class PacketSender(Protocol):
    """Sends test packets, repeating lost ones a few times. Every method raises `HostError`."""

    async def ping(self, address: IpAddress, size: int) -> bool:
        """Tell whether an ICMP echo request in one IP packet of `size` bytes is answered."""
        ...

    async def probe_udp(self, address: IpAddress, *, offload: bool) -> bool:
        """Tell whether a UDP datagram arrives intact.

        With `offload` the device computes the checksum, otherwise the kernel.
        """
        ...

    async def set_offload(self, device: str, *, on: bool) -> None:
        """Do what `ethtool -K DEVICE tx-checksum-ip-generic on|off` does."""
        ...


@dataclass(frozen=True, slots=True)
class ProbePath:
    """The pod network path to one peer that is probed.

    `device` is the tunnel ("" for none), `mtu` the pods' MTU, and `overhead` the tunnel's header
    size in bytes.
    """

    peer: OverlayPeer
    device: str
    mtu: int
    overhead: int

    def __str__(self) -> str:
        return f"{self.peer.node or self.peer.public_ip} ({self.peer.subnet})"


@dataclass(frozen=True, slots=True)
class NodeEvent:
    """An overlay problem or recovery, to be reported as an Event about the Node."""

    reason: str
    message: str
    type: str = "Warning"


def paths_to_probe(plan: HostNetworkPlan) -> list[ProbePath]:
    """Return the paths to probe: per IP family, the four peers with the next higher subnets."""
    found = []
    for family in plan.families:
        own = int(family.subnet.network_address)
        by_address = {int(peer.subnet.network_address): peer for peer in family.peers}
        higher = sorted(address for address in by_address if address > own)
        lower = sorted(address for address in by_address if address < own)
        # The subnets form a ring: the lowest follows the highest.
        for address in (higher + lower)[:_PEERS]:
            peer = by_address[address]
            device = family.tunnel.name if family.tunnel and peer.is_tunnelled else ""
            found.append(ProbePath(peer, device, plan.bridge.mtu, family.overhead if device else 0))
    return found


async def probe(path: ProbePath, packets: PacketSender) -> NodeEvent | None:
    """Test reachability, MTU and checksums of `path`; return the fault, or None if all work."""
    gateway = path.peer.subnet[1]
    if not await packets.ping(gateway, _SMALL_PING_BYTES):
        return NodeEvent("PodNetworkUnreachable", await _diagnose_unreachable(path, packets))
    if not await packets.ping(gateway, path.mtu):
        path_mtu = await _measure_mtu(gateway, path.mtu, packets)
        return NodeEvent(
            "PodNetworkMTU",
            f"packets to {path} are lost above {path_mtu} bytes, "
            f"but pods have an MTU of {path.mtu}: "
            f"set Backend.MTU to {path_mtu + path.overhead} in NetworkConfig config, "
            "then recreate the pods; for the nodes' own connections, give their interfaces that "
            "MTU too, or set net.ipv4.tcp_mtu_probing=1 on all machines",
        )
    if path.device and await _repair_offload(gateway, path.device, packets):
        return NodeEvent(
            OFFLOAD_DISABLED,
            f"packets to {path} had wrong checksums: switched off tx-checksum-ip-generic on "
            f"{path.device}, which costs throughput",
        )
    return None


async def _measure_mtu(gateway: IpAddress, lost_size: int, packets: PacketSender) -> int:
    """Find the size of the largest packet that arrives, by bisection below `lost_size`."""
    largest_arrived = _SMALL_PING_BYTES
    smallest_lost = lost_size
    while smallest_lost - largest_arrived > 1:
        size = (largest_arrived + smallest_lost) // 2
        if await packets.ping(gateway, size):
            largest_arrived = size
        else:
            smallest_lost = size
    return largest_arrived


async def _diagnose_unreachable(path: ProbePath, packets: PacketSender) -> str:
    host = path.peer.public_ip
    if not await packets.ping(host, _SMALL_PING_BYTES):
        return f"neither {path} nor its host {host} answers a ping: it is down, or filters ICMP"
    advice = (
        f"allow UDP port {path.peer.port} between the hosts"
        if path.device
        else "allow the hosts' network to carry packets with the pods' addresses, or use a tunnel"
    )
    return f"{path} answers no ping, but its host {host} does: {advice}"


async def _repair_offload(gateway: IpAddress, device: str, packets: PacketSender) -> bool:
    """Disable checksum offload on `device` if that fixes UDP; return whether it did."""
    for _ in range(2):  # twice, because a wrong conclusion costs most of the throughput
        if await packets.probe_udp(gateway, offload=True):
            return False
        if not await packets.probe_udp(gateway, offload=False):
            return False  # the peer's firewall drops both
    await packets.set_offload(device, on=False)
    helped = await packets.probe_udp(gateway, offload=True)
    if not helped:
        await packets.set_offload(device, on=True)
    return helped


class Prober:
    """Probes the pod network to a few peers, and reports faults and recoveries.

    A round runs when the paths change, every 30 seconds while one fails, and otherwise every ten
    minutes.
    """

    def __init__(self, packets: PacketSender, report: Callable[[NodeEvent], None]) -> None:
        self._packets = packets
        self._report = report
        self._paths: list[ProbePath] = []
        self._failing: dict[ProbePath, NodeEvent] = {}
        self._reported: dict[ProbePath, NodeEvent] = {}
        self._wake = asyncio.Event()

    def update_paths(self, plan: HostNetworkPlan) -> None:
        """Set the paths to probe from `plan`, and wake the prober if they have changed."""
        if (now := paths_to_probe(plan)) != self._paths:
            self._paths = now
            self._wake.set()

    async def run(self) -> None:
        """Probe until cancelled."""
        while True:
            await wait_for_event(self._wake, _RETRY_S if self._failing else _ROUTINE_S)
            await asyncio.sleep(_SETTLE_S)  # the peers program their side at the same time
            self._wake.clear()
            self._failing = {p: f for p, f in self._failing.items() if p in self._paths}
            self._reported = {p: f for p, f in self._reported.items() if p in self._paths}
            try:
                for path in self._paths:
                    found = await probe(path, self._packets)
                    # Only a new result replaces a failure, because an error may end the round.
                    before = self._failing.pop(path, None)
                    self._report_fault_or_recovery(path, found, before)
            except HostError as error:
                log.warning("paths not probed: %s", error)

    def _report_fault_or_recovery(
        self, path: ProbePath, found: NodeEvent | None, before: NodeEvent | None
    ) -> None:
        """Report a fault once it is `found` twice in a row, and report the later recovery.

        A single failure may only mean that the peer is still starting.
        """
        if found is None:
            if self._reported.pop(path, None):
                self._report(
                    NodeEvent("PodNetworkReachable", f"{path} is reachable again", "Normal")
                )
        elif found.reason == OFFLOAD_DISABLED:
            self._report(found)
        else:
            self._failing[path] = found
            if found == before and found != self._reported.get(path):
                self._reported[path] = found
                self._report(found)
