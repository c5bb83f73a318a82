"""Renders Service ports (portals) to the nftables table `kube-proxy`. Pure.

    @firewall-ips        load balancer IP  -> firewall-x   drops clients outside of the source ranges
    @service-ips         cluster IP        -> service-x (policy Cluster) or local-x (Local)
                         other addresses   -> external-x -> service-x or local-x
    @service-nodeports   node port         -> external-x
    service-x            DNAT to a random endpoint; with affinity through endpoint-y and @affinity-y
    @no-endpoint-*       reject without endpoints; drop where policy Local finds none here

Most portals have only a cluster IP and no affinity. They get no chain of their own, because the
kernel's time for the maps inside of such chains grows with the square of their number (ADR 94). All
with the same protocol and number of endpoints share one chain and one map:

    @service-ips       10.96.0.5 . tcp . 80 : goto service-tcp-2
    service-tcp-2      dnat to ip daddr . tcp dport . numgen random mod 2 map @endpoints-tcp-2
    @endpoints-tcp-2   10.96.0.5 . 80 . 0 : 10.244.1.7 . 8080,  10.96.0.5 . 80 . 1 : 10.244.2.4 . 8080
"""

import base64
import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from wherry.proxy.config import Facts
from wherry.proxy.nftables.frame import MARK_MASQ, frame, keywords, printed
from wherry.proxy.nftables.table import Table
from wherry.proxy.portal import PROTOCOL_NUMBERS, Backend, Portal

_LONGEST_NAME: Final = 240


@dataclass(frozen=True, slots=True)
class Shared:
    """The nftables chains and hairpin addresses that Service ports share; unused ones are harmless.

    Attributes:
        spreads: Protocol and number of endpoints of each shared chain.
        hairpins: Addresses of endpoints that may connect to themselves through this node.
    """

    spreads: frozenset[tuple[str, int]] = frozenset()
    hairpins: frozenset[str] = frozenset()

    def including(self, portals: Sequence[Portal]) -> "Shared":
        """Return a copy that also has the shared chains and addresses that `portals` need."""
        return Shared(
            self.spreads | {(p.protocol, len(p.inner)) for p in portals if _is_plain(p)},
            self.hairpins | {address for portal in portals for address in portal.hairpins},
        )


def render(portals: Iterable[Portal], shared: Shared, facts: Facts) -> Table:
    """Return the nftables table for the Service ports in `portals`.

    `shared` must cover these ports; see `Shared.including`.
    """
    builder = _Builder(facts)
    builder.add_shared(shared)
    for portal in portals:
        if _is_plain(portal):
            builder.add_plain(portal)
        else:
            builder.add_with_chains(portal)
    return builder.table


def chain_suffix(portal: Portal, backend: Backend | None = None) -> str:
    """Return kube-proxy's name of a Service port or endpoint: `ULMVA6XW-ns1/svc1/tcp/p80`."""
    service, _, port = portal.name.partition(":")
    name = f"{service}/{portal.protocol}/{port}"
    if backend is not None:
        name += f"__{backend.address.replace(':', '.')}/{backend.port}"
    digest = base64.b32encode(hashlib.sha256(name.encode()).digest()[:5]).decode()
    return f"{digest}-{name}"[:_LONGEST_NAME]


def _is_plain(portal: Portal) -> bool:
    return bool(portal.inner) and not portal.external and not portal.affinity_s


class _Builder:
    """Builds the nftables table `kube-proxy`, one Service port at a time."""

    def __init__(self, facts: Facts) -> None:
        self.table = frame(facts)
        self._chains, self._elements = self.table.chains, self.table.elements
        self._ip, self._address_type = keywords(facts)
        self._pods = facts.cluster_cidr
        self._masquerade = [f"{self._ip} saddr != {self._pods} {MARK_MASQ}"] if self._pods else []

    def add_shared(self, shared: Shared) -> None:
        """Add the hairpin set's elements, and the DNAT chains and maps that Service ports share."""
        ip = self._ip
        self._elements["hairpin-connections"].update(f"{a} . {a}" for a in shared.hairpins)
        for protocol, count in sorted(shared.spreads):
            name, destination = f"{protocol}-{count}", f"{ip} daddr . {protocol} dport"
            key = f"{destination} . numgen random mod {count}"
            self.table.declare(f"endpoints-{name}", f"typeof {key} : {destination}")
            dnat = f"dnat {ip} to {key} map @endpoints-{name}"
            self._chains[f"service-{name}"] = (*self._masquerade, dnat)

    def add_plain(self, portal: Portal) -> None:
        """Add a Service port with only a cluster IP and no affinity, which uses a shared chain."""
        name, key = f"{portal.protocol}-{len(portal.inner)}", f"{portal.cluster_ip} . {portal.port}"
        self._lead("service-ips", portal, [portal.cluster_ip], f"goto service-{name}")
        self._elements[f"endpoints-{name}"].update(
            [f"{key} . {n} : {address} . {port}" for n, (address, port) in enumerate(portal.inner)]
        )

    def add_with_chains(self, portal: Portal) -> None:
        """Add a Service port that is external, has affinity or lacks endpoints, with own chains."""
        name = chain_suffix(portal)
        if portal.uses_cluster:
            self._chains[f"service-{name}"] = tuple(self._spread(portal, portal.cluster))
        if portal.uses_local:
            self._chains[f"local-{name}"] = tuple(self._spread(portal, portal.local))
        refusal = "drop" if portal.cluster else "goto reject-chain"
        if portal.inner:
            policy = "local" if portal.internal_local else "service"
            self._lead("service-ips", portal, [portal.cluster_ip], f"goto {policy}-{name}")
        else:
            self._lead("no-endpoint-services", portal, [portal.cluster_ip], refusal)
        if portal.external and portal.cluster:
            self._chains[f"external-{name}"] = tuple(self._external_policy(portal, name))
            self._lead("service-ips", portal, portal.outer_ips, f"goto external-{name}")
            self._lead_node_port("service-nodeports", portal, f"goto external-{name}")
        if not portal.outer:
            self._lead("no-endpoint-services", portal, portal.outer_ips, refusal)
            self._lead_node_port("no-endpoint-nodeports", portal, refusal)
        if portal.balancer_ips and portal.source_ranges is not None:
            allowed = (f"{self._ip} saddr {printed(cidr)} return" for cidr in portal.source_ranges)
            self._chains[f"firewall-{name}"] = (*allowed, "drop")
            self._lead("firewall-ips", portal, portal.balancer_ips, f"goto firewall-{name}")

    def _external_policy(self, portal: Portal, name: str) -> Iterable[str]:
        if not portal.external_local:
            yield f"{MARK_MASQ} goto service-{name}"
            return
        # Traffic of pods and of the host is handled like that to the cluster IP.
        if self._pods:
            yield f"{self._ip} saddr {self._pods} goto service-{name}"
        yield f"fib saddr type local {MARK_MASQ} goto service-{name}"
        if portal.local:
            yield f"goto local-{name}"

    def _spread(self, portal: Portal, backends: Sequence[Backend]) -> Iterable[str]:
        """Yield the rules that DNAT to one of `backends` at random, or by session affinity."""
        ip, chance = self._ip, f"numgen random mod {len(backends)}"
        yield from (f"{ip} daddr {portal.cluster_ip} {rule}" for rule in self._masquerade)
        if portal.affinity_s:
            names = [self._endpoint(portal, backend) for backend in backends]
            yield from (f"{ip} saddr @affinity-{name} goto endpoint-{name}" for name in names)
            yield f"{chance} vmap {_numbered(f'goto endpoint-{name}' for name in names)}"
        else:
            ends = _numbered(f"{address} . {port}" for address, port in backends)
            yield f"{_only(portal.protocol)} dnat {ip} to {chance} map {ends}"

    def _endpoint(self, portal: Portal, backend: Backend) -> str:
        """Add an endpoint's chain and its session affinity set; return their names' suffix."""
        name, timeout = chain_suffix(portal, backend), _duration(portal.affinity_s)
        self.table.sets[f"affinity-{name}"] = f"type {self._address_type}; flags dynamic,timeout"
        self._chains[f"endpoint-{name}"] = (
            f"update @affinity-{name} {{ {self._ip} saddr timeout {timeout} }}",
            f"{_only(portal.protocol)} dnat to {backend}",
        )
        return name

    def _lead(self, name: str, portal: Portal, addresses: Iterable[str], verdict: str) -> None:
        protocol = PROTOCOL_NUMBERS[portal.protocol]
        for address in addresses:
            self._elements[name].add(f"{address} . {protocol} . {portal.port} : {verdict}")

    def _lead_node_port(self, name: str, portal: Portal, verdict: str) -> None:
        if portal.node_port:
            protocol = PROTOCOL_NUMBERS[portal.protocol]
            self._elements[name].add(f"{protocol} . {portal.node_port} : {verdict}")


def _only(protocol: str) -> str:
    return f"meta l4proto {PROTOCOL_NUMBERS[protocol]}"


def _numbered(values: Iterable[str]) -> str:
    return f"{{ {', '.join(f'{n} : {value}' for n, value in enumerate(values))} }}"


def _duration(seconds: int) -> str:
    """Return a time as `nft` prints it: `1h30s`."""
    parts = (seconds // 86400, seconds // 3600 % 24, seconds // 60 % 60, seconds % 60)
    return "".join(f"{count}{unit}" for count, unit in zip(parts, "dhms", strict=True) if count)
