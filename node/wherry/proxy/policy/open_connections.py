"""Finds the connections that began while the rules of NetworkPolicies were missing. Pure.

The rules accept every packet of a connection that conntrack knows, so such a connection would
outlive the repair. Its entry does not say when it began. Every connection that the policies forbid
is therefore ended, also one that is older than its policy.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from wherry.proxy.policy.addresses import IpRange, contains, parse_range
from wherry.proxy.policy.fence import FENCE, FencedGroup
from wherry.proxy.policy.isolation import EGRESS, INGRESS, AllowedTraffic, IsolatedGroup

_ENTRY: Final = re.compile(
    r"^(?P<name>\w+) +(?P<number>\d+) .*?src=(?P<client>\S+) dst=(?P<dialled>\S+) "
    r"(?:sport=\d+ dport=(?P<dialled_port>\d+) )?.*?"
    r"src=(?P<server>\S+) dst=\S+(?: sport=(?P<port>\d+))?",
    re.MULTILINE,
)
_PORT_PROTOCOLS: Final = ("tcp", "udp", "sctp")


class Connections(NamedTuple):
    """The tracked connections from one client to one port.

    Attributes:
        protocol: The name, as `tcp`, if policies know its ports; otherwise the number.
        dialled: The address that the client has dialled, perhaps that of a Service.
        server: The address after DNAT, which is what policies see, as is `port`.
    """

    protocol: str
    client: str
    dialled: str
    dialled_port: int
    server: str
    port: int

    def conntrack_filter(self) -> list[str]:
        """Return the options by which the program `conntrack` selects these connections."""
        options = ["--proto", self.protocol, "--orig-src", self.client, "--orig-dst", self.dialled]
        options += ["--reply-src", self.server]
        if self.protocol in _PORT_PROTOCOLS:
            options += ["--orig-port-dst", str(self.dialled_port)]
        return options


def parse_connections(listing: str) -> set[Connections]:
    """Read the output of `conntrack --dump`."""
    return {
        Connections(
            entry["name"] if entry["name"] in _PORT_PROTOCOLS else entry["number"],
            entry["client"],
            entry["dialled"],
            int(entry["dialled_port"] or 0),
            entry["server"],
            int(entry["port"] or 0),
        )
        for entry in _ENTRY.finditer(listing)
    }


def forbidden_connections(
    tracked: Iterable[Connections], groups: Sequence[IsolatedGroup], node: Collection[str]
) -> Iterator[Connections]:
    """Yield the connections that the policies would not let begin; `node` has its own addresses."""
    group_of = {(group.direction, pod): group for group in groups for pod in group.pods}
    for each in tracked:
        client = parse_range(each.client)
        server = parse_range(each.server)
        if client is None or server is None or client == server or each.client in node:
            continue
        may_leave = _allows(group_of.get((EGRESS, client)), server, each)
        may_enter = _allows(group_of.get((INGRESS, server)), client, each)
        fenced = group_of.get((FENCE, client))
        is_fenced_in = isinstance(fenced, FencedGroup) and not passes_fence(fenced, each, node)
        if is_fenced_in or not (may_leave and may_enter):
            yield each


def passes_fence(group: FencedGroup, connections: Connections, node: Collection[str]) -> bool:
    """Tell whether pods of `group` may make `connections`; `node` has their node's addresses."""
    server = parse_range(connections.server)
    dialled = parse_range(connections.dialled)
    if server is None or dialled is None:
        return False
    is_outside = not contains(group.inside, server) and connections.server not in node
    is_published = _covers(group.dialled, dialled, connections.protocol, connections.dialled_port)
    return is_outside or is_published or _allows(group, server, connections)


def _allows(group: IsolatedGroup | None, peer: IpRange, connections: Connections) -> bool:
    return group is None or _covers(group.allowed, peer, connections.protocol, connections.port)


def _covers(allowed: Iterable[AllowedTraffic], peer: IpRange, protocol: str, port: int) -> bool:
    return any(
        traffic.protocol in ("", protocol.upper())
        and traffic.first <= port <= traffic.last
        and contains(traffic.peers, peer)
        for traffic in allowed
    )
