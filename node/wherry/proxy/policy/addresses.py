"""Sets of IP addresses as sorted ranges, since nftables refuses ranges that overlap. Pure."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_network
from typing import Final, NamedTuple


class IpRange(NamedTuple):
    """The addresses of IP `version` from `first` to `last`, both included."""

    version: int
    first: int
    last: int

    def __str__(self) -> str:
        address = IPv4Address if self.version == 4 else IPv6Address
        return "-".join(str(address(end)) for end in sorted({self.first, self.last}))


Addresses = tuple[IpRange, ...]
EVERY_ADDRESS: Final[Addresses] = (IpRange(4, 0, 2**32 - 1), IpRange(6, 0, 2**128 - 1))


@lru_cache(maxsize=65536)
def parse_range(text: str) -> IpRange | None:
    """Read an address or a CIDR; None if it is neither."""
    try:
        network = ip_network(text, strict=False)
    except ValueError:
        return None
    return IpRange(network.version, int(network.network_address), int(network.broadcast_address))


def union(ranges: Iterable[IpRange]) -> Addresses:
    """Merge ranges that overlap or touch."""
    merged: list[IpRange] = []
    for each in sorted(ranges):
        if merged and merged[-1].version == each.version and each.first <= merged[-1].last + 1:
            merged[-1] = IpRange(each.version, merged[-1].first, max(merged[-1].last, each.last))
        else:
            merged.append(each)
    return tuple(merged)


def contains(addresses: Addresses, part: IpRange) -> bool:
    """Tell whether the IP range `part` lies within the sorted, merged `addresses`."""
    after = bisect_right(addresses, part[:2], key=lambda each: each[:2])
    if not after:
        return False
    candidate = addresses[after - 1]
    return candidate.version == part.version and part.last <= candidate.last


def ip_block_ranges(cidr: str, excepted: Iterable[str]) -> Iterator[IpRange]:
    """Yield the IP ranges of an `ipBlock`: `cidr` without `excepted`; none if it is invalid."""
    whole = parse_range(cidr)
    holes = [parse_range(text) for text in excepted]
    if whole is None or None in holes:
        return
    version, first, last = whole
    for hole in union(h for h in holes if h and h.version == version and h.first <= last):
        if first < hole.first:
            yield IpRange(version, first, hole.first - 1)
        first = max(first, hole.last + 1)
    if first <= last:
        yield IpRange(version, first, last)
