"""Wherry's kinds SubnetLease and NetworkConfig: flannel's `LeaseAttrs` and net-conf.json.

Their fields stand at the top level and keep flannel's capital letters, so that a flanneld can read
the store. An option of flannel's that the overlay does not implement is refused, with the reason.
"""

import re
from collections.abc import Sequence
from functools import partial
from ipaddress import ip_network

from wherry.api import Object, kinds
from wherry.api.errors import Cause, ConfigError
from wherry.api.families import IpNetwork, parse_ranges
from wherry.kinds.columns import NONE, build_columns
from wherry.kinds.resource import Resource
from wherry.kinds.rules import fields
from wherry.kinds.rules.formats import check_port, parse_ip
from wherry.kinds.rules.validation_table import (
    NOT_NEGATIVE,
    REQUIRED,
    Check,
    RuleTable,
    at_most,
    one_of,
)
from wherry.kinds.schema.builders import (
    boolean_schema,
    integer_schema,
    kind_definitions,
    object_schema,
    ref_schema,
    string_schema,
)
from wherry.kinds.schema.definitions import TIME
from wherry.kinds.strategy import Strategy

_OPTIONS = {
    "host-gw": (),
    "vxlan": ("DirectRouting", "GBP", "Learning"),
    "wireguard": ("PSK", "ListenPort", "ListenPortV6", "Mode", "PersistentKeepaliveInterval"),
}
"""The overlay's backend types, each with those of its options that have no default."""
_BACKEND = one_of(*_OPTIONS)
_PREFIX = {4: "", 6: "IPv6"}
_SUBNET_LEN = {4: 24, 6: 64}
_KEY = re.compile(r"[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=")


def initial_network_config(cluster_cidr: str) -> Object:
    """Return the NetworkConfig fields for a new cluster with the pod CIDRs `cluster_cidr`.

    Raises:
        ConfigError: the value of `--cluster-cidr` cannot be used.
    """
    ipv4, *ipv6 = parse_ranges(cluster_cidr, "--cluster-cidr")
    dual: Object = {"EnableIPv6": True, "IPv6Network": str(ipv6[0])} if ipv6 else {}
    if any(each.num_addresses < 16 for each in (ipv4, *ipv6)):
        raise ConfigError(f"--cluster-cidr {cluster_cidr} is too small for four subnets")
    return {"Network": str(ipv4), **dual}


def _parse_network(text: str, version: int) -> IpNetwork | None:
    try:
        found = ip_network(text)
    except ValueError:
        return None
    return found if found.version == version and "%" not in text else None


def _check_address(version: int, path: str, text: str) -> list[Cause]:
    found = parse_ip(text)
    good = found is not None and found.version == version
    return [] if good else [fields.invalid(path, text, f"must be an IPv{version} address")]


class SubnetLeaseStrategy(Strategy):
    """Validates a SubnetLease. Its name is the subnet, so no two nodes can lease the same one."""

    unconditional_update = False
    rules = RuleTable(
        ("PublicIP", REQUIRED, partial(_check_address, 4)),
        ("PublicIPv6", partial(_check_address, 6)),
        ("BackendType", _BACKEND),
    )

    @staticmethod
    def check_name(name: str, /) -> Sequence[str]:
        """Require the name to spell the subnet as flannel's keys do: `10.244.1.0-24`."""
        parts = zip(name.replace("-", "/").split("&"), (4, 6), strict=False)
        subnets = [found for text, version in parts if (found := _parse_network(text, version))]
        if name == "&".join(map(str, subnets)).replace("/", "-"):
            return ()
        return [
            "must be an IPv4 subnet with '-' for '/' and no host bits set (e.g. '10.244.1.0-24'), "
            "for dual stack followed by '&' and an IPv6 subnet"
        ]


def _check_pod_network(version: int, _: str, config: Object) -> list[Cause]:
    """Check a NetworkConfig's pod network of one IP version, and its division into subnets."""
    prefix = _PREFIX[version]
    text = config.get(f"{prefix}Network")
    if version == 6 and not config.get("EnableIPv6"):
        return [fields.forbidden(f, "needs EnableIPv6") for f in config if f.startswith(prefix)]
    if not text:
        return [fields.required(f"{prefix}Network")]
    network = _parse_network(text, version)
    if network is None:
        detail = f"must be an IPv{version} network in CIDR form"
        return [fields.invalid(f"{prefix}Network", text, detail)]
    length = config[f"{prefix}SubnetLen"]
    most = network.max_prefixlen - 2
    if not network.prefixlen < length <= most:
        detail = f"must be larger than the network's {network.prefixlen} and at most {most}"
        return [fields.invalid(f"{prefix}SubnetLen", length, detail)]
    return _check_subnet_bounds(config, network, length)


def _check_subnet_bounds(config: Object, network: IpNetwork, length: int) -> list[Cause]:
    prefix = _PREFIX[network.version]
    lowest = 0
    for field in filter(config.get, (f"{prefix}SubnetMin", f"{prefix}SubnetMax")):
        subnet = _parse_network(f"{config[field]}/{length}", network.version)
        if subnet is None or subnet[0] not in network:
            detail = f"must be the first address of a /{length} in {network}"
            return [fields.invalid(field, config[field], detail)]
        if int(subnet[0]) < lowest:
            return [fields.invalid(field, config[field], f"must not be below {prefix}SubnetMin")]
        lowest = int(subnet[0])
    return []


def _forbidden_check(why: str) -> Check:
    return lambda path, _: [fields.forbidden(path, why)]


def _check_wireguard_key(path: str, text: str) -> list[Cause]:
    detail = "must be 32 bytes in base64, as 'wg genpsk' prints them"
    return [] if _KEY.fullmatch(text) else [fields.invalid(path, "<secret>", detail)]


def _check_ip_families(_: str, config: Object) -> list[Cause]:
    backend = config["Backend"]
    dual = config.get("EnableIPv6")
    wrong = []
    if not config.get("EnableIPv4", True):
        wrong.append(fields.forbidden("EnableIPv4", "IPv6-only clusters are not supported"))
    if backend.get("VNI", 0) > (most := 9999 if dual else 9_999_999):
        detail = f"must be at most {most}: it is part of a device's name"
        wrong.append(fields.invalid("Backend.VNI", backend["VNI"], detail))
    if (backend.get("MTU") or 65535) < (least := 1360 if dual else 576):
        wrong.append(fields.invalid("Backend.MTU", backend["MTU"], f"must be at least {least}"))
    if dual and backend.get("ListenPort", 51820) == backend.get("ListenPortV6", 51821):
        wrong.append(fields.forbidden("Backend.ListenPortV6", "must differ from ListenPort"))
    return wrong


class NetworkConfigStrategy(Strategy):
    """Defaults and validates the cluster's one NetworkConfig, which is flannel's net-conf.json."""

    rules = RuleTable(
        ("", partial(_check_pod_network, 4)),
        ("", partial(_check_pod_network, 6)),
        (
            "EnableNFTables?",
            _forbidden_check("the overlay uses iptables, which works beside nftables"),
        ),
        ("Backend.Type", _BACKEND),
        ("Backend.VNI", NOT_NEGATIVE),
        ("Backend.Port?", check_port),
        ("Backend.ListenPort", check_port),
        ("Backend.ListenPortV6", check_port),
        ("Backend.PSK?", _check_wireguard_key),
        ("Backend.Mode?", one_of("separate")),
        (
            "Backend.PersistentKeepaliveInterval",
            NOT_NEGATIVE,
            at_most(65535, "must be at most 65535"),
        ),
        ("Backend.MacPrefix?", _forbidden_check("is an option for Windows")),
        ("Backend.Name?", _forbidden_check("is an option for Windows")),
        ("", _check_ip_families),
    )
    fixed = ("IPv6Network", "IPv6SubnetLen")

    def default(self, obj: Object) -> None:
        """Default `Backend` to VXLAN, and `SubnetLen` and `IPv6SubnetLen` as flannel does.

        Node subnets are /24 and /64, or smaller if the network would otherwise have fewer than
        four.
        """
        for version, prefix in _PREFIX.items():
            network = _parse_network(obj.get(f"{prefix}Network", ""), version)
            if network is not None and not obj.get(f"{prefix}SubnetLen"):
                obj[f"{prefix}SubnetLen"] = max(_SUBNET_LEN[version], network.prefixlen + 2)
        backend = obj.setdefault("Backend", {})
        if backend.setdefault("Type", "vxlan") == "vxlan":
            backend.setdefault("VNI", 1)
            backend.setdefault("Port", 8472)

    def warnings(self, obj: Object) -> Sequence[str]:
        """Warn of `Backend` options that the chosen backend type ignores."""
        backend = obj.get("Backend", {})
        return [
            f"Backend.{option} is ignored unless the backend is {kind}"
            for kind, options in _OPTIONS.items()
            if kind != backend.get("Type", "vxlan")
            for option in filter(backend.get, options)
        ]

    @staticmethod
    def check_name(name: str, /) -> Sequence[str]:
        """Require the name `config`, because flannel reads /coreos.com/network/config."""
        return () if name == "config" else ["must be 'config': a cluster has one network"]


_BACKEND_DATA = "io.wherry.v1.BackendData"
_NETWORK_BACKEND = "io.wherry.v1.NetworkBackend"
_LEASE_SCHEMA = kind_definitions(
    kinds.SUBNET_LEASE,
    "A pod subnet leased to a node; the name is the subnet with '-' for '/'.",
    {
        "PublicIP": string_schema("The node's address on the underlay."),
        "PublicIPv6": string_schema("The node's IPv6 address on the underlay."),
        "BackendType": string_schema("vxlan, host-gw or wireguard."),
        "BackendData": ref_schema(_BACKEND_DATA, "What peers need to reach the node."),
        "BackendV6Data": ref_schema(_BACKEND_DATA, "What peers need to reach the node over IPv6."),
        "Expiration": ref_schema(TIME, "When the lease ends unless it is renewed."),
        "node": string_schema("The name of the node."),
    },
) | {
    _BACKEND_DATA: object_schema(
        "Data of the vxlan or the wireguard backend.",
        {
            "VNI": integer_schema("VXLAN network identifier."),
            "VtepMAC": string_schema("MAC address of the node's VXLAN device."),
            "PublicKey": string_schema("The node's WireGuard key."),
            "Port": integer_schema("The node's WireGuard port."),
        },
    )
}
_CONFIG_SCHEMA = kind_definitions(
    kinds.NETWORK_CONFIG,
    "The overlay network's configuration; there is one object, named config.",
    {
        "Network": string_schema("CIDR of the whole pod network."),
        "SubnetLen": integer_schema("Prefix length of a node's subnet."),
        "SubnetMin": string_schema("The first subnet that may be leased."),
        "SubnetMax": string_schema("The last subnet that may be leased."),
        "EnableIPv4": boolean_schema("Must not be false."),
        "EnableIPv6": boolean_schema("Dual stack; cannot be changed."),
        "IPv6Network": string_schema("CIDR of the pods' IPv6 addresses."),
        "IPv6SubnetLen": integer_schema("Prefix length of a node's IPv6 subnet."),
        "IPv6SubnetMin": string_schema("The first IPv6 subnet that may be leased."),
        "IPv6SubnetMax": string_schema("The last IPv6 subnet that may be leased."),
        "EnableNFTables": boolean_schema("Must not be true."),
        "Backend": ref_schema(_NETWORK_BACKEND, "How packets travel between nodes."),
    },
) | {
    _NETWORK_BACKEND: object_schema(
        "Backend and its options.",
        {
            "Type": string_schema("vxlan, host-gw or wireguard."),
            "VNI": integer_schema("VXLAN network identifier."),
            "Port": integer_schema("UDP port of VXLAN packets."),
            "MTU": integer_schema("MTU of the underlay; 0 takes the interface's."),
            "DirectRouting": boolean_schema("Route directly where nodes share a link."),
            "GBP": boolean_schema("Group based policy."),
            "Learning": boolean_schema("Learn MAC addresses from traffic."),
            "MacPrefix": string_schema("For Windows; refused."),
            "Name": string_schema("For Windows; refused."),
            "PSK": string_schema("WireGuard's preshared key."),
            "ListenPort": integer_schema("WireGuard's UDP port; 51820 by default."),
            "ListenPortV6": integer_schema("WireGuard's UDP port for IPv6; 51821 by default."),
            "Mode": string_schema("separate: a WireGuard device for each family."),
            "PersistentKeepaliveInterval": integer_schema("Seconds; 0 sends no keepalives."),
        },
    )
}

ROWS = (
    Resource(
        kinds.SUBNET_LEASE,
        SubnetLeaseStrategy(),
        build_columns(
            "Name",
            ("Node", "node", NONE),
            ("Public-IP", "PublicIP", NONE),
            ("Backend", "BackendType", NONE),
            "Age",
            ("Expiration+", "Expiration", NONE),
            ("Vtep-MAC+", "BackendData.VtepMAC", NONE),
        ),
        storage_prefix="/coreos.com/network/subnets/",
        schema=_LEASE_SCHEMA,
        effect="overlay",
    ),
    Resource(
        kinds.NETWORK_CONFIG,
        NetworkConfigStrategy(),
        build_columns("Name", ("Network", "Network", ""), ("Backend", "Backend.Type", ""), "Age"),
        storage_prefix="/coreos.com/network/",
        schema=_CONFIG_SCHEMA,
        effect="overlay",
    ),
)
