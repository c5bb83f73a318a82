"""Decides which addresses a Service gets: one of the pool, or those of the nodes. Pure.

The statuses are the only record. What one of them holds is taken until the status has given it up,
so no two Services have the same address and port at any moment, whichever write fails.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from wherry.api.families import IPV4, family_of
from wherry.api.load_balancer import (
    EXCLUDE_LABEL,
    NODE_ADDRESSES,
    POOL_ADDRESS,
    addresses_of,
    origin_of,
)
from wherry.api.objects import Node, Service
from wherry.controllers.load_balancer.settings import CONFIG_MAP_KEY, Settings

MOST_NODES: Final = 16
"""The most node addresses in one status: each address costs rules on every node."""
HOST_PORTS: Final = {
    "TCP": frozenset({22, *range(2379, 2383), *range(6443, 6446), *range(10248, 10260)}),
    "UDP": frozenset({68, 546, 4789, 8472, 51820, 51821}),
}
"""ssh, store, API server, the other processes; DHCP and the overlay."""
_NODE_PORTS: Final = range(30000, 32768)
Port = tuple[str, int]
"""Protocol and number."""
HostPorts = Mapping[Port, Collection[str]]


@dataclass(frozen=True, slots=True)
class Decision:
    """The reason of the condition, with addresses or with the obstacle."""

    reason: str
    addresses: Sequence[str] = ()
    obstacle: str = ""
    refused: Mapping[Port, str] = field(default_factory=dict)
    """The ports that the addresses cannot serve, each with the reason."""


class Allocator:
    """One pass over all Services of type LoadBalancer, which come oldest first."""

    def __init__(
        self,
        settings: Settings,
        services: Sequence[Service],
        nodes: Sequence[Node],
        masters: Collection[str],
    ) -> None:
        self._settings = settings
        self._nodes = sorted(nodes, key=lambda node: node.metadata.name)
        self._hosts = {*masters, *(a.address for node in nodes for a in node.status.addresses)}
        self._pool = [address for address in settings.pool if address not in self._hosts]
        self._requested = {service.spec.load_balancer_ip for service in services}
        self._holders: dict[str | Port, str] = {}  # by address, or protocol and port
        for service in services:
            for each in service.status.load_balancer.ingress:
                granted = [port for port in each.ports if not port.error]
                ports = (
                    (granted if each.ports else service.spec.ports)
                    if each.ip in self._hosts
                    else ()
                )
                self._holders.setdefault(each.ip, service.metadata.key)
                for port in ports:
                    self._holders.setdefault((port.protocol, port.port), service.metadata.key)

    def from_pool(self, service: Service) -> Decision:
        """Return the address that the Service asks for, else the one it has, else a free one."""
        key, wanted = service.metadata.key, service.spec.load_balancer_ip
        if IPV4 not in families_of(service):
            return Decision("NoPoolAddress", obstacle="the pool has only IPv4 addresses")
        candidates = [a for a in ([wanted] if wanted else addresses_of(service)) if a in self._pool]
        if not wanted:
            candidates += [address for address in self._pool if address not in self._requested]
        for address in candidates:
            if self._holders.setdefault(address, key) == key:
                return Decision(POOL_ADDRESS, [address])
        what = f"loadBalancerIP {wanted!r} is not" if wanted else "no address is"
        obstacle = f"{what} free in the pool of ConfigMap {CONFIG_MAP_KEY}"
        return Decision("NoPoolAddress", obstacle=obstacle)

    def from_nodes(
        self, service: Service, *, host_ports: HostPorts, serving: Collection[str]
    ) -> Decision:
        """Return the addresses of the nodes that can take the Service's traffic.

        Args:
            service: The Service.
            host_ports: For each of its ports, the nodes on which that is a hostPort.
            serving: Nodes that have a ready endpoint of it.
        """
        refused = dict(self._port_conflicts(service, host_ports))
        granted = host_ports.keys() - refused.keys()
        # One more port must not take a working Service off the network.
        if refused and not (granted and origin_of(service) == NODE_ADDRESSES):
            return Decision("PortConflict", obstacle=next(iter(refused.values())))
        occupied = {node for port in granted for node in host_ports[port]}
        offers = [
            (node, addresses)
            for node in self._nodes
            if EXCLUDE_LABEL not in node.metadata.labels and node.metadata.name not in occupied
            if (addresses := _node_addresses(node, service))
        ]
        local = service.spec.external_traffic_policy == "Local"
        chosen = [a for n, a in offers if is_ready(n) and (not local or n.metadata.name in serving)]
        if not chosen and origin_of(service) == NODE_ADDRESSES:
            # An outage must not hand the ports to a Service that waits for them.
            chosen = [a for _, a in offers if a[0] in addresses_of(service)]
        if not chosen:
            wanted = service.spec.load_balancer_ip
            needs = ["is Ready", "is not excluded by label", "has no such hostPort"]
            needs += ["has a ready endpoint"] * local + [f"has address {wanted!r}"] * bool(wanted)
            return Decision("NoNode", obstacle=f"there is no node that {' and '.join(needs)}")
        for port in granted:
            self._holders[port] = service.metadata.key
        unique = dict.fromkeys(address for each in chosen[:MOST_NODES] for address in each)
        return Decision(NODE_ADDRESSES, list(unique), refused=refused)

    def _port_conflicts(
        self, service: Service, host_ports: HostPorts
    ) -> Iterator[tuple[Port, str]]:
        key = service.metadata.key
        for each in service.spec.ports:
            number, name = each.port, f"port {each.port}/{each.protocol}"
            port = each.protocol, number
            holder = self._holders.get(port)
            if (
                number in HOST_PORTS.get(each.protocol, ())
                or number in self._settings.reserved_ports
            ):
                yield port, f"{name} is reserved for the nodes themselves"
            elif number in _NODE_PORTS and number != each.node_port:
                yield port, f"{name} is in the range of node ports"
            elif holder not in (None, key):
                yield port, f"{name} of the nodes is taken by Service {holder}"
            elif holder is None and host_ports[port] and origin_of(service) == NODE_ADDRESSES:
                yield port, f"{name} is the hostPort of a pod"


def families_of(service: Service) -> Sequence[str]:
    """Return the IP families of a Service."""
    return service.spec.ip_families or (IPV4,)


def is_ready(node: Node) -> bool:
    """Tell whether the node's Ready condition is True."""
    return any(c.type == "Ready" and c.status == "True" for c in node.status.conditions)


def _node_addresses(node: Node, service: Service) -> list[str]:
    return [
        each.address
        for each in node.status.addresses
        if each.type in ("InternalIP", "ExternalIP")
        and family_of(each.address) in families_of(service)
        and service.spec.load_balancer_ip in ("", each.address)
    ]
