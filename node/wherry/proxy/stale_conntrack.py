"""Finds connection tracking entries that lead to lost endpoints. Pure.

NAT is decided by a connection's first packet. UDP has no connections: a client that keeps
using one socket keeps its entry alive, and with it an endpoint that is gone, or, where the
entry was made before there were endpoints, no endpoint at all. An endpoint that still serves keeps
its flows, also if it gets no new ones.

Established TCP connections are left alone, because their pod may still be finishing requests. But a
SYN without an answer leaves an entry for two minutes. The client's next SYN follows it to the lost
endpoint, and so does a new connection from the same source port, which Linux chose again after
seven seconds.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import ip_address

from wherry.api.families import IpNetwork
from wherry.proxy.service_port import ServicePortal


@dataclass(frozen=True, slots=True, order=True)
class Flow:
    """A connection tracking entry: the client's packet before DNAT, and the endpoint behind it.

    Attributes:
        protocol: `udp` or `tcp`.
    """

    protocol: str
    source: str
    source_port: int
    destination: str
    destination_port: int
    answered_by: str
    answered_port: int


def stale_flows(
    flows: Sequence[Flow],
    portals: Iterable[ServicePortal],
    *,
    former: Iterable[ServicePortal] = (),
    local_addresses: frozenset[str],
    service_cidrs: Sequence[IpNetwork],
) -> list[Flow]:
    """Return the conntrack entries that lead to endpoints no longer in use, sorted.

    Args:
        flows: UDP entries, and unanswered TCP entries.
        portals: What the rules now say.
        former: Portals that were just changed or removed: they may have lost addresses.
        local_addresses: Addresses of this host, on which node ports answer.
        service_cidrs: Where cluster IPs come from: what was translated there and belongs to no
            portal belonged to a Service that is gone.
    """
    asked = {flow.destination for flow in flows}
    ends: _Ends = dict.fromkeys(_allowed_endpoints(former, local_addresses), frozenset())
    ends |= _allowed_endpoints(
        (p for p in portals if p.cluster_ip in asked or p.is_external), local_addresses
    )
    return sorted(flow for flow in flows if _is_stale(flow, ends, service_cidrs))


_Address = tuple[str, int]
_Ends = dict[tuple[str, str, int], frozenset[_Address]]


def _allowed_endpoints(portals: Iterable[ServicePortal], local_addresses: frozenset[str]) -> _Ends:
    """Return the endpoints that may keep flows, by protocol and original destination."""
    ends: _Ends = {}
    for portal in portals:
        allowed = frozenset((*portal.cluster, *portal.local, *portal.far, *portal.draining))
        for address in (portal.cluster_ip, *portal.external_and_lb_ips):
            ends[(portal.protocol, address, portal.port)] = allowed
        for address in local_addresses if portal.node_port else ():
            ends[(portal.protocol, address, portal.node_port)] = allowed
    return ends


def _is_stale(flow: Flow, ends: _Ends, service_cidrs: Sequence[IpNetwork]) -> bool:
    destination = (flow.destination, flow.destination_port)
    answered = (flow.answered_by, flow.answered_port)
    allowed = ends.get((flow.protocol, *destination))
    if allowed is not None:
        return answered not in allowed
    return answered != destination and any(
        ip_address(flow.destination) in cidr for cidr in service_cidrs
    )
