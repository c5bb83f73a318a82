"""Chooses a LoadBalancer Service's addresses: one from the pool, or those of the nodes. Pure.

The statuses are the only record. What one of them holds is taken until the status has given it up,
so no two Services have the same address and port at any moment, whichever write fails.

Services may share an address of the pool (`requested_addresses.py`). If two that do so no longer
fit, the younger one leaves. A port that one of them adds is refused while the other has it.
"""

from collections import defaultdict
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
from wherry.api.objects import Node, Service, cluster_ports
from wherry.api.objects.own_addresses import OWNER_ANNOTATION, RECORD_KEY, AddressRecord
from wherry.controllers.load_balancer.requested_addresses import (
    ENABLE_LABEL,
    annotated_addresses,
    enabled_nodes,
    pool_of_address,
    requested_addresses,
    requested_pool,
    sharing_key,
    why_not_shared,
)
from wherry.controllers.load_balancer.settings import (
    CONFIG_MAP_KEY,
    NAMED_POOL,
    LoadBalancerSettings,
)

MAX_NODES: Final = 16
"""The most node addresses in one status: each address costs rules on every node."""
HOST_PORTS: Final = {
    "TCP": cluster_ports.TCP | {22},
    "UDP": cluster_ports.UDP | {68, 546},
}
"""The ports that nodes use themselves. TCP: ssh, the store, the API server and other processes.
UDP: DHCP and the overlay."""
_ADDRESSES: Final = f"the key addresses of ConfigMap {CONFIG_MAP_KEY}"
_NODE_PORTS: Final = range(30000, 32768)
Port = tuple[str, int]
"""A port's protocol and number."""
HostPorts = Mapping[Port, Collection[str]]


@dataclass(frozen=True, slots=True)
class AddressDecision:
    """A Service's load balancer addresses, or why it gets none, with its condition's reason."""

    reason: str
    addresses: Sequence[str] = ()
    obstacle: str = ""
    refused: Mapping[Port, str] = field(default_factory=dict)
    """The ports that the addresses cannot serve, each with the reason."""
    unmet: str = ""
    """What the Service asks for by an annotation, and does not get."""


class AddressAllocator:
    """Allocates load balancer addresses in one pass; `services` must be sorted oldest first."""

    def __init__(
        self,
        settings: LoadBalancerSettings,
        services: Sequence[Service],
        nodes: Sequence[Node],
        masters: Collection[str],
        records: Mapping[str, AddressRecord],
    ) -> None:
        self._records = records
        self._settings = settings
        self._nodes = sorted(nodes, key=lambda node: node.metadata.name)
        self._hosts = {*masters, *(a.address for node in nodes for a in node.status.addresses)}
        taken = self._hosts | settings.reserved_addresses
        self._pools = {
            name: [address for address in pool if address not in taken]
            for name, pool in {"": settings.pool, **settings.named_pools}.items()
        }
        self._requested = {address for each in services for address in requested_addresses(each)}
        self._holders: dict[Port, str] = {}  # of the nodes' ports
        self._sharers = defaultdict[str, list[Service]](list)  # by address, the oldest first
        self._pool_holders: dict[tuple[str, Port], str] = {}  # by address and port
        for service in services:
            key = service.metadata.key
            for each in service.status.load_balancer.ingress:
                granted = [port for port in each.ports if not port.error]
                self._sharers[each.ip].append(service)
                for port in granted if each.ports else service.spec.ports:
                    if each.ip in self._hosts:
                        self._holders.setdefault((port.protocol, port.port), key)
                    else:
                        self._pool_holders.setdefault((each.ip, (port.protocol, port.port)), key)

    def allocate_from_pool(self, service: Service) -> AddressDecision:
        """Allocate a pool address: the requested one, else the present one, else a free one.

        Older releases ignored MetalLB's annotation. A Service therefore keeps the address that it
        has while the annotated one cannot be had.
        """
        if IPV4 not in service_ip_families(service):
            return AddressDecision("NoPoolAddress", obstacle="the pool has only IPv4 addresses")
        if obstacle := why_pool_unknown(service, self._settings):
            return AddressDecision("NoPoolAddress", obstacle=obstacle)
        name = requested_pool(service) or pool_of_address(service, self._settings)
        pool = self._pools[name]
        key = NAMED_POOL + name if name else "addresses"
        where = f"the pool {name + ' ' if name else ''}of ConfigMap {CONFIG_MAP_KEY}"
        wanted = requested_addresses(service)
        held = [address for address in addresses_of(service) if address in pool]
        if not wanted:
            shared = [a for a in pool if self._sharers[a]] if sharing_key(service) else []
            free, withheld = self._unrequested_addresses(service, pool)
            for address in (*held, *shared, *free):
                if not self._why_address_unavailable(service, address):
                    return self._claim_address(service, address)
            obstacle = f"no address is free in {where}"
            if kept := next((each for each in withheld if not self._sharers[each]), ""):
                obstacle += f"; ConfigMap {RECORD_KEY} keeps {kept}, unless it is asked for"
            return AddressDecision("NoPoolAddress", obstacle=obstacle)
        if wanted[0] in self._settings.reserved_addresses:
            why = "it is the --api-address of the masters"
        elif wanted[0] not in pool:
            why = "it is a node's" if wanted[0] in self._hosts else f"add it to the key {key}"
        elif not (why := self._why_address_unavailable(service, wanted[0])):
            rest = ", ".join(wanted[1:])
            return self._claim_address(
                service, wanted[0], rest and f"{rest}: at most one IPv4 address is supported"
            )
        obstacle = f"loadBalancerIP {wanted[0]!r} is not free in {where}: {why}"
        for address in held if annotated_addresses(service) else ():
            if not self._why_address_unavailable(service, address):
                return self._claim_address(service, address, obstacle)
        return AddressDecision("NoPoolAddress", obstacle=obstacle)

    def _unrequested_addresses(
        self, service: Service, pool: Sequence[str]
    ) -> tuple[list[str], list[str]]:
        """Return the addresses to try for the Service, the best first, and those withheld from it.

        A router may still forward to the address of a deleted Gateway `external`. It goes out last,
        and never to a Gateway `internal` that existed beside it.
        """
        own = None
        if OWNER_ANNOTATION in service.metadata.annotations:
            own = self._records.get(service.metadata.name, AddressRecord())
        recorded = {each.address: each for each in self._records.values()}
        former = []
        unused = []
        inherited = []
        withheld = []
        for address in (each for each in pool if each not in self._requested):
            if own and own.address == address:
                former.append(address)
            elif address not in recorded:
                unused.append(address)
            elif own is None or not (own.deleted_s or own.has_coexisted(recorded[address])):
                inherited.append(address)
            else:
                withheld.append(address)
        inherited.sort(key=lambda address: recorded[address].deleted_s)
        return [*former, *unused, *inherited], withheld

    def _why_address_unavailable(self, service: Service, address: str) -> str:
        """Return why the Service cannot have the pool address `address`; "" if it can."""
        taken = self._taken_ports(service, address)
        for other in self._sharers[address]:
            if other is service:
                # One more port must not take a working Service off the network.
                taken = taken if len(taken) == len(service.spec.ports) else {}
                break
            if why := why_not_shared(service, other):
                return f"Service {other.metadata.key} has it, and {why}"
        return next(iter(taken.values()), "")

    def _taken_ports(self, service: Service, address: str) -> dict[Port, str]:
        key = service.metadata.key
        taken = {}
        for each in service.spec.ports:
            port = each.protocol, each.port
            if (holder := self._pool_holders.get((address, port), key)) != key:
                taken[port] = f"port {each.port}/{each.protocol} is taken by Service {holder}"
        return taken

    def _claim_address(self, service: Service, address: str, unmet: str = "") -> AddressDecision:
        if not any(other is service for other in self._sharers[address]):
            self._sharers[address].append(service)
        for each in service.spec.ports:
            self._pool_holders.setdefault(
                (address, (each.protocol, each.port)), service.metadata.key
            )
        return AddressDecision(
            POOL_ADDRESS, [address], refused=self._taken_ports(service, address), unmet=unmet
        )

    def allocate_node_addresses(
        self, service: Service, *, host_ports: HostPorts, serving: Collection[str]
    ) -> AddressDecision:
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
            return AddressDecision("PortConflict", obstacle=next(iter(refused.values())))
        occupied = {node for port in granted for node in host_ports[port]}
        wanted = requested_addresses(service)
        unmet = ""
        if wanted and self._hosts.isdisjoint(wanted):
            unmet = f"{wanted[0]!r} is not a node's address: add it to {_ADDRESSES}"
            if origin_of(service) != NODE_ADDRESSES or not annotated_addresses(service):
                return AddressDecision("NoPoolAddress", obstacle=unmet)
            wanted = []
        enabled = enabled_nodes(service, self._nodes)
        offers = [
            (node, addresses)
            for node in enabled
            if EXCLUDE_LABEL not in node.metadata.labels and node.metadata.name not in occupied
            if (addresses := _node_addresses(node, service, wanted))
        ]
        local = service.spec.external_traffic_policy == "Local"
        chosen = [a for n, a in offers if n.ready and (not local or n.metadata.name in serving)]
        if not chosen and origin_of(service) == NODE_ADDRESSES:
            # An outage must not hand the ports to a Service that waits for them.
            chosen = [a for _, a in offers if a[0] in addresses_of(service)]
        if not chosen:
            needs = ["is Ready", "is not excluded by label", "has no such hostPort"]
            if local:
                needs.append("has a ready endpoint")
            if wanted:
                needs.append(f"has address {wanted[0]!r}")
            if enabled is not self._nodes:
                needs.append(f"has the labels {ENABLE_LABEL} and lbpool")
            return AddressDecision(
                "NoNode", obstacle=f"there is no node that {' and '.join(needs)}"
            )
        for port in granted:
            self._holders[port] = service.metadata.key
        unique = dict.fromkeys(address for each in chosen[:MAX_NODES] for address in each)
        return AddressDecision(NODE_ADDRESSES, list(unique), refused=refused, unmet=unmet)

    def _port_conflicts(
        self, service: Service, host_ports: HostPorts
    ) -> Iterator[tuple[Port, str]]:
        key = service.metadata.key
        for each in service.spec.ports:
            number = each.port
            name = f"port {each.port}/{each.protocol}"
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


def why_pool_unknown(service: Service, settings: LoadBalancerSettings) -> str:
    """Say that the Service names a pool which the settings lack; "" if it does not.

    A pool is named to keep a Service off the addresses to which a router forwards.
    """
    name = requested_pool(service)
    if not name or name in settings.named_pools:
        return ""
    return (
        f"there is no address pool {name[:80]!r}: add the key {NAMED_POOL}{name[:80]} to ConfigMap "
        f"{CONFIG_MAP_KEY}, or remove the annotation address-pool"
    )


def service_ip_families(service: Service) -> Sequence[str]:
    """Return the IP families of a Service."""
    return service.spec.ip_families or (IPV4,)


def _node_addresses(node: Node, service: Service, wanted: Collection[str]) -> list[str]:
    return [
        each.address
        for each in node.status.addresses
        if each.type in ("InternalIP", "ExternalIP")
        and family_of(each.address) in service_ip_families(service)
        and (not wanted or each.address in wanted)
    ]
