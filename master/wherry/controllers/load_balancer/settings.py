"""Reads the ConfigMap that configures the load balancer. Pure."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Final

CONFIG_MAP_KEY: Final = "kube-system/wherry-load-balancer"
NODES: Final = "wherry.io/nodes"
POOL: Final = "wherry.io/pool"
_KEYS: Final = ("addresses", "defaultClass", "reservedPorts")
_MAX_ADDRESSES: Final = 4096


@dataclass(frozen=True, slots=True)
class LoadBalancerSettings:
    """The load balancer's settings: address pool in order of use, default class, reserved ports."""

    pool: tuple[str, ...] = ()
    default_class: str = NODES
    reserved_ports: frozenset[int] = frozenset()
    reserved_addresses: frozenset[str] = frozenset()
    """The API servers' addresses, which no Service may get; they come from a flag."""


def parse_settings(data: Mapping[str, str], default_class: str = NODES) -> LoadBalancerSettings:
    """Parse the `.data` of the load balancer's ConfigMap.

    `default_class` applies if the data has neither `addresses` nor `defaultClass`.

    Raises:
        ValueError: it is invalid; the message names the key.
    """
    if unknown := sorted(data.keys() - _KEYS):
        raise ValueError(f"unknown key {unknown[0]!r}: expected {', '.join(_KEYS)}")
    ranges, classes, ports = (
        data.get(key, "").removeprefix("\ufeff").replace(",", " ").split() for key in _KEYS
    )
    pool: list[str] = []
    for address in (each for text in ranges for each in _expand_pool_entry(text)):
        pool.append(address)
        if len(pool) > _MAX_ADDRESSES:
            raise ValueError(f"addresses: more than {_MAX_ADDRESSES}")
    default = " ".join(classes) or (POOL if pool else default_class)
    if default not in (NODES, POOL, "none"):
        raise ValueError(f"defaultClass: {default!r} is not {NODES}, {POOL} or none")
    for port in ports:
        if not (port.isdecimal() and 0 < int(port) < 65536):
            raise ValueError(f"reservedPorts: {port!r} is not a port number")
    return LoadBalancerSettings(tuple(pool), default, frozenset(map(int, ports)))


def _expand_pool_entry(text: str) -> Iterator[str]:
    """Yield each IPv4 address of a pool entry: one address, `FIRST-LAST`, or a CIDR's hosts."""
    try:
        if "-" in text:
            first, last = (int(IPv4Address(end)) for end in text.split("-"))
        else:
            network = IPv4Network(text)
            margin = int(network.num_addresses > 2)
            first, last = int(network[margin]), int(network[-1 - margin])
    except ValueError as error:
        raise ValueError(
            f"addresses: {text!r} is not an IPv4 address, FIRST-LAST or CIDR"
        ) from error
    if first > last:
        raise ValueError(f"addresses: {text!r} ends before it begins")
    for each in map(IPv4Address, range(first, last + 1)):
        if each.is_loopback or each.is_multicast or each.is_unspecified or each.is_reserved:
            raise ValueError(f"addresses: {each} cannot be announced")
        yield str(each)
