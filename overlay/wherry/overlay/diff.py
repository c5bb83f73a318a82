"""The routes, neighbours and FDB entries for subnet leases, and the changes to get there. Pure.

For each remote node the kernel needs three entries (the flannel VXLAN scheme):

    route   10.244.2.0/24 via 10.244.2.0 dev flannel.1 onlink
    neigh   10.244.2.0    lladdr <vtep mac>
    fdb     <vtep mac>    dst <the node's public address>

or, where both hosts are on one layer 2 segment and the backend says so (host-gw, DirectRouting),
one:

    route   10.244.2.0/24 via <the node's public address> dev eth0

A route through the tunnel whose neighbour or FDB entry is missing drops packets in silence,
so the order is part of the result. The FDB entry is put first, then the neighbour, then the route.
They are deleted in the reverse order. After every single operation each route thus still has its
neighbour and FDB entry, provided that the kernel has refused none of them.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import TypeVar

from wherry.api.families import IpAddress, IpNetwork
from wherry.overlay.devices import MacAddress
from wherry.overlay.peers import OverlayPeer


@dataclass(frozen=True, slots=True)
class Fdb:
    """Bridge forwarding entry: which host carries this tunnel endpoint."""

    mac: MacAddress
    dst: IpAddress


@dataclass(frozen=True, slots=True)
class Neigh:
    """Permanent neighbour (ARP, NDP) entry for a remote tunnel endpoint."""

    ip: IpAddress
    mac: MacAddress


@dataclass(frozen=True, slots=True)
class SubnetRoute:
    """Route to a remote pod subnet; through the tunnel, or `direct` through the underlay."""

    dst: IpNetwork
    gateway: IpAddress | None
    direct: bool = False


@dataclass(frozen=True, slots=True)
class ForwardingTables:
    """The overlay's FDB entries, neighbours and routes of one IP family, by kernel key."""

    fdb: dict[MacAddress, Fdb]
    neigh: dict[IpAddress, Neigh]
    routes: dict[IpNetwork, SubnetRoute]


Entry = Fdb | Neigh | SubnetRoute


@dataclass(frozen=True, slots=True)
class PutEntry:
    """An operation that creates or replaces a route, neighbour or FDB entry (NLM_F_REPLACE)."""

    entry: Entry


@dataclass(frozen=True, slots=True)
class DeleteEntry:
    """An operation that removes a route, neighbour or FDB entry from the kernel."""

    entry: Entry


Op = PutEntry | DeleteEntry

K = TypeVar("K")
E = TypeVar("E", Fdb, Neigh, SubnetRoute)


def desired_tables(peers: Iterable[OverlayPeer]) -> ForwardingTables:
    """Return the routes, neighbours and FDB entries that reach `peers` by VXLAN or directly."""
    tables = ForwardingTables({}, {}, {})
    for peer in peers:
        subnet = peer.subnet
        if not peer.is_tunnelled:
            tables.routes[subnet] = SubnetRoute(subnet, peer.public_ip, direct=True)
            continue
        gateway = subnet.network_address
        mac = MacAddress(peer.identity)
        tables.fdb[mac] = Fdb(mac, peer.public_ip)
        tables.neigh[gateway] = Neigh(gateway, mac)
        tables.routes[subnet] = SubnetRoute(subnet, gateway)
    return tables


def wireguard_tables(network: IpNetwork) -> ForwardingTables:
    """Return one route that sends the whole pod `network` into the WireGuard device.

    WireGuard itself drops packets whose destination belongs to no peer.
    """
    return ForwardingTables({}, {}, {network: SubnetRoute(network, None)})


def diff(desired: ForwardingTables, actual: ForwardingTables) -> list[Op]:
    """Return the operations that turn `actual` into `desired`, in a safe order."""
    return [
        *_put_ops(desired.fdb, actual.fdb),
        *_put_ops(desired.neigh, actual.neigh),
        *_put_ops(desired.routes, actual.routes),
        *_delete_ops(desired.routes, actual.routes),
        *_delete_ops(desired.neigh, actual.neigh),
        *_delete_ops(desired.fdb, actual.fdb),
    ]


def _put_ops(desired: dict[K, E], actual: dict[K, E]) -> list[PutEntry]:
    return [PutEntry(entry) for key, entry in desired.items() if actual.get(key) != entry]


def _delete_ops(desired: dict[K, E], actual: dict[K, E]) -> list[DeleteEntry]:
    return [DeleteEntry(entry) for key, entry in actual.items() if key not in desired]
