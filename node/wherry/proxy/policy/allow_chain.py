"""Renders one allow list of NetworkPolicies to an nftables chain that accepts or returns. Pure.

A verdict map takes no ranges that overlap. Cutting them into pieces would copy each rule's peers
into every piece, which grows with the square. Overlapping ranges go into further maps instead:

    A on 80-90, B on 85, C on 443   ->   tcp dport vmap { 80-90 : jump A, 443 : jump C }
                                         tcp dport vmap { 85 : jump B }
"""

import hashlib
import heapq
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from wherry.proxy.policy.addresses import Addresses, union
from wherry.proxy.policy.fence import FENCE
from wherry.proxy.policy.isolation import EGRESS, INGRESS, PROTOCOLS, AllowList

NftObjects = dict[tuple[str, str], str]
PortRange = tuple[int, int]
FAMILIES: Final = {4: "ip", 6: "ip6"}
_PEER: Final = {EGRESS: "daddr", INGRESS: "saddr", FENCE: "daddr"}
_INLINE_RANGES: Final = 4
"""Up to this many ranges are matched one by one; the time to load sets and maps grows with the
square of their number.
"""


class AllowChain(NamedTuple):
    """The name of an allow list's chain, and its chains and sets, each after those that it uses."""

    name: str
    objects: NftObjects


def add_object(objects: NftObjects, kind: str, prefix: str, lines: Iterable[str]) -> str:
    """Add an nftables chain or set, named `prefix` plus a hash of `lines`; return the name."""
    body = "\n".join(lines)
    name = f"{prefix}-{hashlib.sha256(body.encode()).hexdigest()[:24]}"
    objects[kind, name] = body
    return name


def render_allow_list(direction: str, allowed: AllowList) -> AllowChain:
    """Return the chain that accepts the `allowed` traffic."""
    peers_of: dict[str, dict[PortRange, set[Addresses]]] = defaultdict(lambda: defaultdict(set))
    for each in allowed:
        if each.peers:
            peers_of[each.protocol][each.first, each.last].add(each.peers)
    peers = _PeerRules(_PEER[direction])
    rules = [rule for lists in peers_of[""].values() for rule in peers.accept(lists)]
    for protocol in PROTOCOLS:
        chains = {
            ports: add_object(peers.objects, "chain", "peers", peers.accept(lists))
            for ports, lists in peers_of[protocol].items()
        }
        rules += _port_rules(protocol.lower(), chains)
    return AllowChain(add_object(peers.objects, "chain", "allow", rules), peers.objects)


def render_dialled(allowed: AllowList) -> Iterator[str]:
    """Yield the rules that accept single ports, by a packet's destination before DNAT."""
    ports_at: dict[tuple[Addresses, str], set[int]] = defaultdict(set)
    for each in allowed:
        if each.protocol in PROTOCOLS:
            ports_at[each.peers, each.protocol].add(each.first)
    for (peers, protocol), ports in sorted(ports_at.items()):
        numbers = ", ".join(map(str, sorted(ports)))
        for version, family in FAMILIES.items():
            if ranges := ", ".join(str(each) for each in peers if each.version == version):
                yield (
                    f"meta l4proto {protocol.lower()} ct original {family} daddr {{ {ranges} }} "
                    f"ct original proto-dst {{ {numbers} }} accept"
                )


def _port_rules(protocol: str, chains: Mapping[PortRange, str]) -> Iterator[str]:
    for layer in without_overlaps(chains):
        jumps = {"-".join(map(str, sorted(set(ports)))): chains[ports] for ports in layer}
        if len(jumps) > _INLINE_RANGES:
            elements = ", ".join(f"{ports} : jump {chain}" for ports, chain in jumps.items())
            yield f"{protocol} dport vmap {{ {elements} }}"
        else:
            yield from (f"{protocol} dport {ports} jump {chain}" for ports, chain in jumps.items())


def without_overlaps(ranges: Iterable[PortRange]) -> list[list[PortRange]]:
    """Distribute port ranges over the fewest lists in which none overlap."""
    layers: list[list[PortRange]] = []
    ends: list[tuple[int, int]] = []  # a heap of each layer's last port and index
    for first, last in sorted(ranges):
        if ends and ends[0][0] < first:
            _, index = heapq.heappop(ends)
        else:
            index = len(layers)
            layers.append([])
        layers[index].append((first, last))
        heapq.heappush(ends, (last, index))
    return layers


class _PeerRules:
    """Makes the rules that accept peers at the address `side`, and collects their sets."""

    def __init__(self, side: str) -> None:
        self.objects: NftObjects = {}
        self._side = side
        self._rules: dict[Addresses, list[str]] = {}

    def accept(self, lists: set[Addresses]) -> list[str]:
        """Merge the short lists. A long one keeps its own set, which all its ports share."""
        short = union(each for peers in lists if len(peers) <= _INLINE_RANGES for each in peers)
        rules = []
        for peers in (short, *sorted(each for each in lists if len(each) > _INLINE_RANGES)):
            if peers not in self._rules:
                self._rules[peers] = list(self._render(peers))
            rules += self._rules[peers]
        return rules

    def _render(self, peers: Addresses) -> Iterator[str]:
        for version, family in FAMILIES.items():
            ranges = [str(each) for each in peers if each.version == version]
            if len(ranges) > _INLINE_RANGES:
                elements = f"elements = {{ {', '.join(ranges)} }}"
                lines = (f"type ipv{version}_addr", "flags interval", elements)
                ranges = [f"@{add_object(self.objects, 'set', 'addresses', lines)}"]
            yield from (f"{family} {self._side} {each} accept" for each in ranges)
