"""The proxy's configuration, and what follows from it for one IP family. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from typing import Final

from wherry.api.families import IPV4, family_of
from wherry.proxy.address import parse_source_ranges

PRIMARY: Final = "primary"
"""In `--nodeport-addresses`: the addresses of the Node object."""


@dataclass(frozen=True, slots=True)
class RuleSettings:
    """The settings, besides Services, from which the proxy's rules for one IP family are made.

    Attributes:
        cluster_cidr: The pod network: traffic from elsewhere to a cluster IP is masqueraded.
            "" where it is not known; then only traffic to external addresses is.
        localnet: Node ports answer on 127.0.0.1 too (needs `route_localnet`).
        service_cidr: Where cluster IPs come from.
        node_port_ranges: Node ports answer on the host's addresses in these; None for all.
        further_cidrs: The ranges of further ServiceCIDRs.
    """

    cluster_cidr: str = ""
    localnet: bool = False
    service_cidr: str = "10.96.0.0/12"
    node_port_ranges: tuple[str, ...] | None = None
    further_cidrs: tuple[str, ...] = ()

    @property
    def service_cidrs(self) -> tuple[str, ...]:
        """Return all ranges of cluster IPs."""
        return (self.service_cidr, *self.further_cidrs)

    @property
    def is_ipv4(self) -> bool:
        """Tell whether the family is IPv4."""
        return family_of(self.service_cidr) == IPV4

    @property
    def loopback_cidr(self) -> str:
        """Return the family's loopback range."""
        return "127.0.0.0/8" if self.is_ipv4 else "::1/128"

    def node_port_addresses(self, local: Iterable[str]) -> frozenset[str]:
        """Return those of the host's addresses, `local`, on which NodePorts answer."""
        if self.node_port_ranges is None:
            return frozenset(local)
        ranges = [ip_network(cidr) for cidr in self.node_port_ranges]
        return frozenset(a for a in local if any(ip_address(a) in cidr for cidr in ranges))


@dataclass(frozen=True, slots=True)
class ProxyConfig:
    """Flags of `wherry proxy`.

    Attributes:
        node: Our node's name.
        cluster_cidrs: The pod network, a range for each family.
        service_cidrs: Where cluster IPs come from, a range for each family.
        cluster_dns: Addresses that the DNS process answers on this node itself.
        node_port_addresses: Ranges, or `PRIMARY`; a family without any is not limited.
        localnet: Node ports answer on 127.0.0.1 too, unless the ranges exclude it.
        resync_s: How often rules are read back and repaired.
        settle_s: Least time between two passes.
    """

    node: str
    cluster_cidrs: tuple[str, ...] = ("10.244.0.0/16",)
    service_cidrs: tuple[str, ...] = ("10.96.0.0/12",)
    cluster_dns: frozenset[str] = frozenset({"10.96.0.10"})
    node_port_addresses: tuple[str, ...] = ()
    localnet: bool = False
    resync_s: float = 30.0
    settle_s: float = 0.1

    def rule_settings(
        self, family: str, node_addresses: Iterable[str], cidrs_known: Iterable[str] = ()
    ) -> RuleSettings:
        """Return the proxy's rule settings for one IP `family`.

        `node_addresses` are those of the Node object, and `cidrs_known` the ranges of the
        ServiceCIDRs.
        """
        if PRIMARY in self.node_port_addresses:
            ranges = parse_source_ranges(node_addresses, family)
        else:
            ranges = parse_source_ranges(self.node_port_addresses, family) or None
        localnet = self.localnet and family == IPV4
        if ranges is not None:
            outer = tuple(cidr for cidr in ranges if not ip_network(cidr).is_loopback)
            localnet = localnet and outer != ranges
            ranges = ranges if localnet else outer
        pods, services = (
            next((cidr for cidr in cidrs if family_of(cidr) == family), "")
            for cidrs in (self.cluster_cidrs, self.service_cidrs)
        )
        further = {cidr for cidr in cidrs_known if family_of(cidr) == family} - {services}
        return RuleSettings(pods, localnet, services, ranges, tuple(sorted(further)))
