"""The pod network: flannel's net-conf.json, and the subnets into which it is divided. Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from ipaddress import ip_address, ip_network

import msgspec

from wherry.api.errors import ConfigError
from wherry.api.families import IpNetwork
from wherry.api.objects import ObjectMeta, View

VXLAN = "vxlan"
HOST_GW = "host-gw"
WIREGUARD = "wireguard"
BACKENDS = (VXLAN, HOST_GW, WIREGUARD)
_VXLAN_PORT = 8472


class BackendConfig(View, frozen=True):
    """The `Backend` section of flannel's net-conf.json: how packets travel between hosts.

    `mtu` is the underlay's MTU; 0 means that of the interface.
    """

    type: str = msgspec.field(name="Type", default=VXLAN)
    mtu: int = msgspec.field(name="MTU", default=0)
    vni: int = msgspec.field(name="VNI", default=1)
    port: int = msgspec.field(name="Port", default=_VXLAN_PORT)
    direct_routing: bool = msgspec.field(name="DirectRouting", default=False)
    gbp: bool = msgspec.field(name="GBP", default=False)
    learning: bool = msgspec.field(name="Learning", default=False)
    listen_port: int = msgspec.field(name="ListenPort", default=51820)
    listen_port_v6: int = msgspec.field(name="ListenPortV6", default=51821)
    psk: str = msgspec.field(name="PSK", default="")
    keepalive_s: int = msgspec.field(name="PersistentKeepaliveInterval", default=0)

    def udp_port(self, version: int) -> int:
        """Return the port of the tunnel for one IP version."""
        if self.type == WIREGUARD:
            return self.listen_port if version == 4 else self.listen_port_v6
        return self.port or _VXLAN_PORT


class NetworkConfig(View, frozen=True):
    """flannel's net-conf.json, after the API server has filled in the subnets' lengths."""

    metadata: ObjectMeta = ObjectMeta()
    network: str = msgspec.field(name="Network", default="10.244.0.0/16")
    subnet_len: int = msgspec.field(name="SubnetLen", default=24)
    subnet_min: str = msgspec.field(name="SubnetMin", default="")
    subnet_max: str = msgspec.field(name="SubnetMax", default="")
    enable_ipv6: bool = msgspec.field(name="EnableIPv6", default=False)
    ipv6_network: str = msgspec.field(name="IPv6Network", default="")
    ipv6_subnet_len: int = msgspec.field(name="IPv6SubnetLen", default=64)
    ipv6_subnet_min: str = msgspec.field(name="IPv6SubnetMin", default="")
    ipv6_subnet_max: str = msgspec.field(name="IPv6SubnetMax", default="")
    backend: BackendConfig = msgspec.field(name="Backend", default_factory=BackendConfig)


@dataclass(frozen=True, slots=True)
class SubnetRange:
    """The pod addresses of one family: `count` subnets may be leased, beginning with `first`."""

    cidr: IpNetwork
    first: IpNetwork
    count: int

    def subnet_at(self, number: int) -> IpNetwork:
        """Return the node subnet with index `number`, counting from 0 at `first`."""
        address = int(self.first.network_address) + number * self.first.num_addresses
        return type(self.first)((address, self.first.prefixlen))

    def subnet_index(self, subnet: IpNetwork) -> int:
        """Return the index of a node subnet in this range, counting from 0 at `first`."""
        distance = int(subnet.network_address) - int(self.first.network_address)
        return distance // self.first.num_addresses


@dataclass(frozen=True, slots=True)
class PodNetwork:
    """The validated pod network; `ranges` has IPv4 and then, with dual stack, IPv6."""

    ranges: tuple[SubnetRange, ...]
    backend: BackendConfig

    @property
    def max_nodes(self) -> int:
        """Return how many nodes can lease a subnet: the minimum over the IP families."""
        return min(each.count for each in self.ranges)

    def subnets(self) -> Iterator[IpNetwork]:
        """Yield every IPv4 subnet that may be leased, from the lowest."""
        return map(self.ranges[0].subnet_at, range(self.max_nodes))

    def is_leasable(self, subnet: IpNetwork) -> bool:
        """Tell whether the IPv4 `subnet` is a node subnet that may be leased in this network."""
        ipv4 = self.ranges[0]
        return (
            subnet.prefixlen == ipv4.first.prefixlen
            and 0 <= ipv4.subnet_index(subnet) < self.max_nodes
        )

    def fits(self, pod_cidrs: Sequence[IpNetwork]) -> bool:
        """Tell whether a Node's `podCIDRs` are one node subnet of this network for each family.

        `SubnetMin` and `SubnetMax` do not count: they limit only what the overlay itself chooses.
        """
        return len(pod_cidrs) == len(self.ranges) and all(
            subnet.network_address in each.cidr and subnet.prefixlen == each.first.prefixlen
            for subnet, each in zip(pod_cidrs, self.ranges, strict=True)
        )

    def dual_stack_subnets(self, subnet: IpNetwork) -> tuple[IpNetwork, ...]:
        """Return a subnet for each family: the n-th of IPv4 is leased with the n-th of IPv6."""
        number = self.ranges[0].subnet_index(subnet)
        return tuple(each.subnet_at(number) for each in self.ranges)


def parse_network(config: NetworkConfig) -> PodNetwork:
    """Validate a NetworkConfig, and return the pod network with its subnet ranges.

    Two checks are left to the API server (`kinds/overlay_network.py`). It refuses a network of the
    wrong IP family, and a `SubnetMax` below `SubnetMin`.

    Raises:
        ConfigError: it cannot work; says which field.
    """
    if config.backend.type not in BACKENDS:
        raise _config_error(
            f"Backend.Type must be {' or '.join(BACKENDS)}, not {config.backend.type!r}"
        )
    ipv4 = _parse_range(
        config.network, config.subnet_len, config.subnet_min, config.subnet_max, field_prefix=""
    )
    if not config.enable_ipv6:
        return PodNetwork((ipv4,), config.backend)
    ipv6 = _parse_range(
        config.ipv6_network,
        config.ipv6_subnet_len,
        config.ipv6_subnet_min,
        config.ipv6_subnet_max,
        field_prefix="IPv6",
    )
    return PodNetwork((ipv4, ipv6), config.backend)


def _parse_range(
    network: str, length: int, subnet_min: str, subnet_max: str, *, field_prefix: str
) -> SubnetRange:
    """Parse the fields of one IP family. In errors, `field_prefix` precedes each field's name."""
    try:
        cidr = ip_network(network)
    except ValueError as error:
        raise _config_error(f"{field_prefix}Network: {error}") from error
    longest = cidr.max_prefixlen - 2
    if not cidr.prefixlen < length <= longest:
        allowed = f"{cidr.prefixlen + 1} to {longest}"
        raise _config_error(f"{field_prefix}SubnetLen must be {allowed} in {cidr}, not {length}")
    size = 1 << (cidr.max_prefixlen - length)  # the number of addresses in a subnet
    # The defaults are flannel's, which leave out the first subnet. In 10.244.0.0/16, the leases
    # of /24 subnets range from 10.244.1.0 to 10.244.255.0.
    second_subnet = cidr.network_address + size
    last_subnet = cidr.broadcast_address - (size - 1)
    subnet_min = subnet_min or str(second_subnet)
    subnet_max = subnet_max or str(last_subnet)
    first = _parse_subnet_bound(subnet_min, f"{field_prefix}SubnetMin", cidr, size)
    last = _parse_subnet_bound(subnet_max, f"{field_prefix}SubnetMax", cidr, size)
    count = max(0, (last - first) // size + 1)
    return SubnetRange(cidr, type(cidr)((first, length)), count)


def _parse_subnet_bound(text: str, field: str, cidr: IpNetwork, size: int) -> int:
    try:
        address = ip_address(text)
    except ValueError as error:
        raise _config_error(f"{field}: {error}") from error
    if address not in cidr or int(address) % size:
        raise _config_error(f"{field} {text} is not a subnet of {cidr}")
    return int(address)


def _config_error(why: str) -> ConfigError:
    return ConfigError(f"network configuration: {why}")


def overlap(one: IpNetwork, other: IpNetwork) -> bool:
    """Tell whether two ranges, of any family, have an address in common."""
    return one.network_address in other or other.network_address in one
