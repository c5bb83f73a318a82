"""Renders isolated pods to the nftables table `inet wherry-policy`. Pure.

    forward, input       accept packets of known connections; others go to `check`
    check                ip saddr vmap { pod : jump egress-x }, ip daddr vmap { pod : jump ingress-x }
    ingress-x, egress-x  tcp dport vmap { 80 : goto peers-y, ... }, else drop
    peers-y              ip saddr @addresses-z return, else drop

A connection thus costs a few lookups, however many rules there are. Both hooks come after a
Service's DNAT and before its masquerading, so they see pods' own addresses with either proxy
backend; br_netfilter sends packets between pods of one bridge through `forward`, too. The node's
own packets, such as probes, pass neither hook on their way to its pods.

Chains and sets below `check` are named by a hash of their content. Equal ones are shared and none
is ever edited: an update adds the new ones, rewrites `check`, and deletes the rest.
"""

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from wherry.proxy.policy.addresses import Addresses, union
from wherry.proxy.policy.isolation import EGRESS, INGRESS, PROTOCOLS, AllowedTraffic, IsolatedGroup

TABLE: Final = "inet wherry-policy"
_FAMILIES: Final = {4: "ip", 6: "ip6"}
_POD: Final = {EGRESS: "saddr", INGRESS: "daddr"}
_PEER: Final = {EGRESS: "daddr", INGRESS: "saddr"}
_INLINE_RANGES: Final = 4
"""Up to this many ranges are matched one by one; the time to load sets grows with the square of
their number."""
_IPV6_RULES: Final = (
    "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert, mld2-listener-report } accept",
    # Every pod has a link-local address, also in an IPv4 cluster, and the API does not know it.
    'ip6 saddr fe80::/10 iifname "cni0" drop',
    'ip6 daddr fe80::/10 iifname "cni0" drop',
)


@dataclass(frozen=True, slots=True)
class PolicyTable:
    """The content of the nftables table for NetworkPolicies.

    `check` has the rules of the entry chain. `objects` has bodies by ("chain" or "set", name), each
    after those that it uses.
    """

    check: list[str] = field(default_factory=list)
    objects: dict[tuple[str, str], str] = field(default_factory=dict)

    def add(self, kind: str, prefix: str, lines: Iterable[str]) -> str:
        """Add an nftables chain or set, named `prefix` plus a hash of `lines`; return the name."""
        body = "\n".join(lines)
        name = f"{prefix}-{hashlib.sha256(body.encode()).hexdigest()[:24]}"
        self.objects[kind, name] = body
        return name


def render(groups: Sequence[IsolatedGroup]) -> PolicyTable:
    """Return the nftables table that enforces NetworkPolicies; empty if no pod is isolated."""
    table = PolicyTable()
    if not groups:
        return table
    table.check.extend(_IPV6_RULES)
    chains = [(group, _add_group_chain(table, group)) for group in groups]
    for version, family in _FAMILIES.items():
        pods = [(p, g.direction, c) for g, c in chains for p in g.pods if p.version == version]
        # A pod always reaches itself, also through a Service.
        if hairpin := ", ".join(sorted({f"{pod} . {pod}" for pod, _, _ in pods})):
            table.check.append(f"{family} saddr . {family} daddr {{ {hairpin} }} accept")
        for direction, side in _POD.items():
            if jumps := ", ".join(f"{p} : jump {c}" for p, d, c in pods if d == direction):
                table.check.append(f"{family} {side} vmap {{ {jumps} }}")
    return table


def diff(desired: PolicyTable, actual: PolicyTable) -> str:
    """Return the `nft` script that turns `actual` into `desired`, which must not be empty."""
    lines = [f"flush chain {TABLE} check"] if actual.check else []
    lines.append(f"table {TABLE} {{")
    lines += [
        f"{kind} {name} {{\n{body}\n}}"
        for (kind, name), body in desired.objects.items()
        if (kind, name) not in actual.objects
    ]
    lines += ["chain check {", *desired.check, "}"]
    for hook in () if actual.check else ("forward", "input"):
        lines += [f"chain {hook} {{", f"type filter hook {hook} priority filter - 5"]
        lines += ["ct state established,related accept", "goto check", "}"]
    lines.append("}")
    unused = [key for key in reversed(actual.objects) if key not in desired.objects]
    lines += [f"flush chain {TABLE} {name}" for kind, name in unused if kind == "chain"]
    lines += [f"delete {kind} {TABLE} {name}" for kind, name in unused]
    return "\n".join([*lines, ""])


def _add_group_chain(table: PolicyTable, group: IsolatedGroup) -> str:
    side = _PEER[group.direction]
    on_all_ports = union(r for allow in group.allowed if not allow.protocol for r in allow.peers)
    rules = list(_peer_return_rules(table, side, on_all_ports))
    for protocol in PROTOCOLS:
        elements = []
        for first, last, peers in _split_by_port_range(
            [a for a in group.allowed if a.protocol == protocol]
        ):
            chain = table.add("chain", "peers", [*_peer_return_rules(table, side, peers), "drop"])
            elements.append(f"{first if first == last else f'{first}-{last}'} : goto {chain}")
        if elements:
            rules.append(f"{protocol.lower()} dport vmap {{ {', '.join(elements)} }}")
    return table.add("chain", group.direction.lower(), [*rules, "drop"])


def _split_by_port_range(allowed: Sequence[AllowedTraffic]) -> Iterator[tuple[int, int, Addresses]]:
    """Yield (first port, last port, peers), splitting the `allowed` ranges so none overlap.

    A on 80-90 and B on 85 become A on 80-84, A and B on 85, A on 86-90.
    """
    edges: dict[int, set[int]] = defaultdict(set)
    for index, allow in enumerate(allowed):
        edges[allow.first].add(index)
        edges[allow.last + 1].add(index)
    active: set[int] = set()
    for first, after in pairwise(sorted(edges)):
        active ^= edges[first]
        if peers := union(r for index in active for r in allowed[index].peers):
            yield first, after - 1, peers


def _peer_return_rules(table: PolicyTable, side: str, peers: Addresses) -> Iterator[str]:
    for version, family in _FAMILIES.items():
        ranges = [str(each) for each in peers if each.version == version]
        if len(ranges) > _INLINE_RANGES:
            elements = f"elements = {{ {', '.join(ranges)} }}"
            lines = (f"type ipv{version}_addr", "flags interval", elements)
            ranges = [f"@{table.add('set', 'addresses', lines)}"]
        yield from (f"{family} {side} {each} return" for each in ranges)
