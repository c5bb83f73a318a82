"""Reads the ConfigMap that configures the load balancer. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network
from itertools import islice
from typing import Final

CONFIG_MAP_KEY: Final = "kube-system/wherry-load-balancer"
NODES: Final = "wherry.io/nodes"
POOL: Final = "wherry.io/pool"
_KEYS: Final = ("addresses", "defaultClass", "reservedPorts")
NAMED_POOL: Final = "addresses."
"""The start of a key whose addresses are only for Services that name that pool."""
_MAX_ADDRESSES: Final = 4096


@dataclass(frozen=True, slots=True)
class LoadBalancerSettings:
    """The load balancer's settings: address pool in order of use, default class, reserved ports."""

    pool: tuple[str, ...] = ()
    default_class: str = NODES
    reserved_ports: frozenset[int] = frozenset()
    reserved_addresses: frozenset[str] = frozenset()
    """The API servers' addresses, which no Service may get; they come from a flag."""
    named_pools: Mapping[str, tuple[str, ...]] = field(default_factory=dict)


def parse_settings(data: Mapping[str, str], default_class: str = NODES) -> LoadBalancerSettings:
    """Parse the `.data` of the load balancer's ConfigMap.

    `default_class` applies if the data has neither `addresses` nor `defaultClass`.

    Raises:
        ValueError: it is invalid; the message names the key.
    """
    named = [key for key in data if key.startswith(NAMED_POOL) and key != NAMED_POOL]
    if unknown := sorted(data.keys() - {*_KEYS, *named}):
        expected = ", ".join([*_KEYS, f"{NAMED_POOL}NAME"])
        raise ValueError(f"unknown key {unknown[0]!r}: expected {expected}")
    words = {
        key: text.removeprefix("\ufeff").replace(",", " ").split() for key, text in data.items()
    }
    ranges, classes, ports = (words.get(key, []) for key in _KEYS)
    pool = _parse_pool("addresses", ranges, _MAX_ADDRESSES)
    left = _MAX_ADDRESSES
    named_pools = {}
    for key in named:
        named_pools[key.removeprefix(NAMED_POOL)] = addresses = _parse_pool(key, words[key], left)
        left -= len(addresses)
    default = " ".join(classes) or (POOL if pool else default_class)
    if default not in (NODES, POOL, "none"):
        raise ValueError(f"defaultClass: {default!r} is not {NODES}, {POOL} or none")
    for port in ports:
        if not (port.isdecimal() and 0 < int(port) < 65536):
            raise ValueError(f"reservedPorts: {port!r} is not a port number")
    return LoadBalancerSettings(pool, default, frozenset(map(int, ports)), named_pools=named_pools)


def _parse_pool(key: str, entries: Sequence[str], most: int) -> tuple[str, ...]:
    pool = tuple(islice((a for text in entries for a in _expand_pool_entry(key, text)), most + 1))
    if len(pool) > most:
        raise ValueError(f"{key}: more than {_MAX_ADDRESSES}")
    return pool


def _expand_pool_entry(key: str, text: str) -> Iterator[str]:
    """Yield each IPv4 address of a pool entry: one address, `FIRST-LAST`, or a CIDR's hosts."""
    try:
        if "-" in text:
            first, last = (int(IPv4Address(end)) for end in text.split("-"))
        else:
            network = IPv4Network(text)
            margin = int(network.num_addresses > 2)
            first, last = int(network[margin]), int(network[-1 - margin])
    except ValueError as error:
        raise ValueError(f"{key}: {text!r} is not an IPv4 address, FIRST-LAST or CIDR") from error
    if first > last:
        raise ValueError(f"{key}: {text!r} ends before it begins")
    for each in map(IPv4Address, range(first, last + 1)):
        if each.is_loopback or each.is_multicast or each.is_unspecified or each.is_reserved:
            raise ValueError(f"{key}: {each} cannot be announced")
        yield str(each)
