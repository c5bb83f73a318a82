"""Subnet leases in flannel's form, and which subnet a node takes. Pure.

The API server keeps one `NetworkConfig` named `config` (flannel's net-conf.json) and one
`SubnetLease` for each node, named after its subnet: `10.244.1.0-24`. The name is the lock: when two
nodes choose the same subnet, both try to create the same object, and the one that is refused
chooses again. With dual stack the name is `10.244.1.0-24&fd00:10:244:1::-64`. The IPv6 subnet
follows from the IPv4 one, so the name still locks both.

A Node's `podCIDR` is the one source of its subnet, because it outlasts a change of the network
plug-in. A node that has one leases it. Any other node chooses a subnet and writes it there. A node
cannot read other Nodes, so it is the API server that refuses a lease of another Node's `podCIDR`.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Any

import msgspec

from wherry.api.families import IpAddress, IpNetwork
from wherry.api.objects import Node, ObjectMeta, View
from wherry.api.times import format_time, parse_time
from wherry.overlay.devices import vtep_mac
from wherry.overlay.network import VXLAN, WIREGUARD, BackendConfig, PodNetwork, overlap

LIFETIME_S = 24 * 3600.0
RENEW_AFTER_S = 3600.0


class BackendData(View, frozen=True):
    """A SubnetLease's tunnel data: VNI and MAC for VXLAN, or key and port for WireGuard."""

    vni: int = msgspec.field(name="VNI", default=0)
    vtep_mac: str = msgspec.field(name="VtepMAC", default="")
    public_key: str = msgspec.field(name="PublicKey", default="")
    port: int = msgspec.field(name="Port", default=0)


class SubnetLease(View, frozen=True):
    """One node's claim to a subnet, as stored. flanneld writes neither `expiration` nor `node`."""

    metadata: ObjectMeta = ObjectMeta()
    public_ip: str = msgspec.field(name="PublicIP", default="")
    public_ipv6: str | None = msgspec.field(name="PublicIPv6", default=None)
    backend_type: str = msgspec.field(name="BackendType", default="")
    backend_data: BackendData = msgspec.field(name="BackendData", default_factory=BackendData)
    backend_v6_data: BackendData = msgspec.field(name="BackendV6Data", default_factory=BackendData)
    expiration: str = msgspec.field(name="Expiration", default="")
    node: str = ""

    def for_ip_version(self, version: int) -> tuple[str, BackendData]:
        """Return the public address and the backend's data for one IP version."""
        if version == 4:
            return self.public_ip, self.backend_data
        return self.public_ipv6 or "", self.backend_v6_data


def lease_name(subnets: Iterable[IpNetwork]) -> str:
    """Return the SubnetLease name for `subnets` in flannel's format, as `10.244.1.0-24`."""
    return "&".join(f"{subnet.network_address}-{subnet.prefixlen}" for subnet in subnets)


def parse_lease_name(name: str) -> tuple[IpNetwork, ...]:
    """Parse a SubnetLease name such as `10.244.1.0-24` into subnets; () if it is invalid."""
    try:
        return tuple(map(ip_network, name.replace("-", "/").split("&")))
    except ValueError:
        return ()


@dataclass(frozen=True, slots=True)
class KeepLease:
    """The allocation result that the node already holds `lease`, and keeps it."""

    lease: SubnetLease


@dataclass(frozen=True, slots=True)
class TakeSubnet:
    """The allocation result to lease `subnet`, after deleting the old lease `reclaim` if set."""

    subnet: IpNetwork
    reclaim: SubnetLease | None = None


@dataclass(frozen=True, slots=True)
class SubnetsExhausted:
    """No subnet is free: each is leased to a node that exists or may return."""

    subnets: int


Choice = KeepLease | TakeSubnet | SubnetsExhausted


def allocate(
    network: PodNetwork,
    leases: Iterable[SubnetLease],
    *,
    node: str,
    public_ip: str,
    preferred: Sequence[IpNetwork],
    nodes: Collection[str],
    now: float,
    pod_cidrs: Sequence[IpNetwork] = (),
    reserved: Collection[IpNetwork] = (),
) -> Choice:
    """Choose this node's subnet.

    In order of preference: the node's own lease; its `pod_cidrs`; a subnet that the node had before
    (`preferred`); a subnet leased to the same `public_ip` under a node name that is gone; the
    lowest free subnet.
    Only when none is free, the longest expired lease of a deleted node is taken, so that a node
    that is merely away finds its subnet again.

    Args:
        network: What may be leased.
        leases: All leases.
        node: Our node's name.
        public_ip: Our address on the underlay.
        preferred: Subnets that pods of this node may still use, best first.
        nodes: Names of the nodes that exist.
        now: Epoch seconds.
        pod_cidrs: The `podCIDRs` of our Node.
        reserved: IPv4 subnets that the API server has refused, because other Nodes have them.
    """
    held = {s: lease for lease in leases for s in parse_lease_name(lease.metadata.name)}
    if kept := own_lease(network, held.values(), node, pod_cidrs):
        return KeepLease(kept)
    usable = sorted(filter(network.is_leasable, held), key=network.ranges[0].subnet_index)
    orphans = [(s, held[s]) for s in usable if held[s].node not in nodes and s not in reserved]
    same_host = [s for s, lease in orphans if lease.public_ip == public_ip]
    if network.fits(pod_cidrs) and pod_cidrs[0] not in reserved:
        if pod_cidrs[0] in same_host:
            return TakeSubnet(pod_cidrs[0], held[pod_cidrs[0]])
        if not _is_taken(pod_cidrs, held):
            return TakeSubnet(pod_cidrs[0])
    taken = {*held, *reserved}
    for subnet in (*preferred, *same_host):
        if subnet in same_host:
            return TakeSubnet(subnet, held[subnet])
        if network.is_leasable(subnet) and not _is_taken(network.dual_stack_subnets(subnet), taken):
            return TakeSubnet(subnet)
    free = (s for s in network.subnets() if not _is_taken(network.dual_stack_subnets(s), taken))
    if found := next(free, None):
        return TakeSubnet(found)
    expired = [(s, lease) for s, lease in orphans if lease.node and expires_at(lease) <= now]
    if expired:
        return TakeSubnet(*min(expired, key=lambda found: expires_at(found[1])))
    return SubnetsExhausted(network.max_nodes)


def own_lease(
    network: PodNetwork, leases: Iterable[SubnetLease], node: str, pod_cidrs: Sequence[IpNetwork]
) -> SubnetLease | None:
    """Return the lease that `node` holds in this network; the lowest one if it has several."""
    assigned = pod_cidrs[0] if network.fits(pod_cidrs) else None
    mine = {
        int(subnet.network_address): lease
        for lease in leases
        if lease.node == node
        for subnet in parse_lease_name(lease.metadata.name)
        if subnet == assigned or network.is_leasable(subnet)
    }
    return mine[min(mine)] if mine else None


def pod_cidrs_of(node: Node | None) -> tuple[IpNetwork, ...]:
    """Return a Node's `podCIDRs`; () if it has none, or they cannot be read."""
    if node is None:
        return ()
    return parse_lease_name("&".join(node.spec.pod_cidrs or [node.spec.pod_cidr]))


def _is_taken(subnets: Sequence[IpNetwork], held: Collection[IpNetwork]) -> bool:
    if any(subnet in held for subnet in subnets):
        return True
    # Leases of another length remain from before a change of the configuration.
    return any(overlap(subnet, other) for subnet in subnets for other in held)


def expires_at(lease: SubnetLease) -> float:
    """Return the lease's `Expiration` in epoch seconds; 0 if it is missing or invalid."""
    try:
        return parse_time(lease.expiration)
    except ValueError:
        return 0.0


def renewal_due(lease: SubnetLease, now: float) -> bool:
    """Tell whether the 24-hour lease was last renewed at least an hour before `now`."""
    return expires_at(lease) - now <= LIFETIME_S - RENEW_AFTER_S


def lease_attributes(
    backend: BackendConfig, public_ips: Sequence[IpAddress], public_key: str = ""
) -> dict[str, Any]:
    """Return flannel's `LeaseAttrs` of a host that has one address for each family."""
    found: dict[str, Any] = {"BackendType": backend.type}
    for address in public_ips:
        data: dict[str, Any] = {}
        if backend.type == VXLAN:
            data = {"VNI": backend.vni, "VtepMAC": vtep_mac(public_ips[0])}
        elif backend.type == WIREGUARD:
            data = {"PublicKey": public_key, "Port": backend.udp_port(address.version)}
        if address.version == 4:
            found |= {"PublicIP": str(address), "BackendData": data}
        else:
            found |= {"PublicIPv6": str(address), "BackendV6Data": data}
    return found


def lease_object(
    name: str, attributes: dict[str, Any], *, node: str, owner: Node | None, now: float
) -> dict[str, Any]:
    """Return a SubnetLease's JSON, valid for 24 hours from `now` and owned by Node `owner`."""
    metadata: dict[str, Any] = {"name": name}
    if owner is not None:
        metadata["ownerReferences"] = [
            {
                "apiVersion": "v1",
                "kind": "Node",
                "name": owner.metadata.name,
                "uid": owner.metadata.uid,
            }
        ]
    return {
        "apiVersion": "wherry.io/v1",
        "kind": "SubnetLease",
        "metadata": metadata,
        **attributes,
        "Expiration": format_time(now + LIFETIME_S),
        "node": node,
    }
