"""CEL functions for IP addresses and CIDRs. Pure."""

import re
from ipaddress import (
    IPv4Address,
    IPv4Interface,
    IPv6Address,
    IPv6Interface,
    ip_address,
    ip_interface,
)
from typing import Final

from wherry.kinds.cel.library.function_overload import Table, parser_to_predicate

_Address = IPv4Address | IPv6Address
_Prefix = IPv4Interface | IPv6Interface


def _parse_ip(text: str) -> _Address:
    try:
        address = ip_address(text)
    except ValueError as error:
        raise ValueError(
            f'IP Address "{text}" parse error during conversion from string'
        ) from error
    if "%" in text:
        raise ValueError(f'IP address "{text}" with zone value is not allowed')
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        raise ValueError(f'IPv4-mapped IPv6 address "{text}" is not allowed')
    return address


def _parse_cidr(text: str) -> _Prefix:
    address, _, bits = text.partition("/")
    if not re.fullmatch("0|[1-9][0-9]{0,2}", bits) or int(bits) > _parse_ip(address).max_prefixlen:
        raise ValueError(f'network address parse error during conversion from string: "{text}"')
    return ip_interface(text)


def _is_link_local_multicast(address: _Address) -> bool:
    first, second, third = address.packed[:3]
    if address.version == 4:
        return (first, second, third) == (224, 0, 0)
    return first == 0xFF and second & 0x0F == 2


def _is_global_unicast(address: _Address) -> bool:
    """Mirror Go's `IsGlobalUnicast`, which is also true for private addresses."""
    local = address.is_unspecified or address.is_loopback or address.is_link_local
    return not (local or address.is_multicast or str(address) == "255.255.255.255")


def _contains_cidr(outer: _Prefix, inner: _Prefix) -> bool:
    return inner.ip in outer.network and inner.network.prefixlen >= outer.network.prefixlen


TABLE: Final[Table] = {
    "ip(string) IP": _parse_ip,
    "isIP(string) bool": parser_to_predicate(_parse_ip),
    "ip.isCanonical(string) bool": lambda text: str(_parse_ip(text)) == text,
    "string(IP) string": str,
    "<IP>.family() int": lambda address: address.version,
    "<IP>.isUnspecified() bool": lambda address: address.is_unspecified,
    "<IP>.isLoopback() bool": lambda address: address.is_loopback,
    "<IP>.isLinkLocalMulticast() bool": _is_link_local_multicast,
    "<IP>.isLinkLocalUnicast() bool": lambda address: address.is_link_local,
    "<IP>.isGlobalUnicast() bool": _is_global_unicast,
    "cidr(string) CIDR": _parse_cidr,
    "isCIDR(string) bool": parser_to_predicate(_parse_cidr),
    "string(CIDR) string": str,
    "<CIDR>.containsIP(IP) bool": lambda cidr, address: address in cidr.network,
    "<CIDR>.containsIP(string) bool": lambda cidr, text: _parse_ip(text) in cidr.network,
    "<CIDR>.containsCIDR(CIDR) bool": _contains_cidr,
    "<CIDR>.containsCIDR(string) bool": lambda cidr, text: _contains_cidr(cidr, _parse_cidr(text)),
    "<CIDR>.ip() IP": lambda cidr: cidr.ip,
    "<CIDR>.masked() CIDR": lambda cidr: ip_interface(str(cidr.network)),
    "<CIDR>.prefixLength() int": lambda cidr: cidr.network.prefixlen,
}
