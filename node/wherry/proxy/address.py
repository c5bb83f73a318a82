"""Reads addresses from API objects, and spells them as the kernel's tools print them. Pure.

Stored objects may be older than today's validation. One bad address in a rule would fail the
transaction of every Service, so the proxy leaves out what it cannot read.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv6Address, ip_network
from typing import Final

from wherry.api.families import IPV4, family_of

_OCTET: Final = "(?:25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
_IPV4: Final = re.compile(rf"(?:{_OCTET}\.){{3}}{_OCTET}")  # much faster than IPv4Address


def parse_address(text: str, family: str) -> str:
    """Return an IP address in canonical form; "" if `text` is not an address of `family`."""
    if family == IPV4:
        return text if _IPV4.fullmatch(text) else ""
    try:
        address = IPv6Address(text)
    except ValueError:
        return ""
    return "" if address.scope_id or address.ipv4_mapped else str(address)


def parse_addresses(texts: Iterable[str], family: str) -> tuple[str, ...]:
    """Return those `texts` that are IP addresses of `family`, sorted and without duplicates."""
    return tuple(sorted({parse_address(text, family) for text in texts} - {""}))


def parse_source_ranges(ranges: Iterable[str], family: str) -> tuple[str, ...] | None:
    """Return the valid CIDRs of `family` in `ranges`, sorted; None if a /0 allows everything."""
    found = set()
    for text in ranges:
        if family_of(text) == family and "%" not in text:
            with suppress(ValueError):
                found.add(str(ip_network(text.strip(), strict=False)))
    return None if any(cidr.endswith("/0") for cidr in found) else tuple(sorted(found))
