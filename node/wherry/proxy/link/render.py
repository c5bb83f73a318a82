"""Renders the links of a gateway to the nftables table `inet wherry-link`. Pure.

Both clusters may have the same ranges, so only the tunnel's two addresses appear in it:

    pod --> ClusterSet IP:80 --proxy--> gateway:63001 --DNAT, masquerade--> 198.18.0.1:62417
                                                                  | WireGuard
                  pod:8080 <--DNAT, masquerade-- 198.18.0.1:62417 '

A host translates a connection's destination once. The gateway therefore leads the peer's
connections to pods and not to a cluster IP, and its own pods' connections straight into the tunnel;
its chains come before those of the Services.

What the peer sends is filtered before any translation, and each packet is: a connection ends with
its export.
"""

import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from wherry.api.families import IPV4
from wherry.api.objects.cluster_link import FIRST_PORT, ClusterLink
from wherry.proxy.address import parse_address
from wherry.proxy.service_port import ServiceBackend
from wherry.proxy.stale_conntrack import Flow

TABLE: Final = "inet wherry-link"
DEVICES: Final = "wherry-[0-9a-f]{8}"
EXCHANGE_PORT: Final = 60999
MTU: Final = 1280
"""The tunnel's MTU. With WireGuard's 60 or 80 bytes it fits into PPPoE, mobile networks and most
VPNs."""
_CLAMP: Final = f"tcp flags syn tcp option maxseg size set {MTU - 40}"
"""Clamps TCP's segment size, because pods have a larger MTU and must not depend on ICMP. The
kernel never raises the value."""


class DnatFrontend(NamedTuple):
    """A destination that the link gateway translates by DNAT.

    `device` is the tunnel on which its packets arrive, or "" for traffic of the local cluster.
    """

    device: str
    address: str
    protocol: str
    port: int


class DnatTargets(NamedTuple):
    """The DNAT targets of a `DnatFrontend`.

    If `sticky` is set, the client's address selects the target.
    """

    backends: tuple[ServiceBackend, ...]
    sticky: bool = False


def device_name(link: ClusterLink, node: str) -> str:
    """Return the name of a ClusterLink's WireGuard device on `node`, unique across hosts.

    Hosts of a lab share the sockets of wireguard-go, so their names must differ.
    """
    return f"wherry-{hashlib.sha256(f'{link.metadata.uid} {node}'.encode()).hexdigest()[:8]}"


def dnat_mappings(
    links: Sequence[ClusterLink], node: str, address: str
) -> dict[DnatFrontend, DnatTargets]:
    """Return the link gateway's DNAT mappings for exported and imported Services.

    `address` is the gateway's own address in the pod network.
    """
    found: dict[DnatFrontend, DnatTargets] = {}
    for link in (each for each in links if each.spec.invitation is None):
        own, peer = link.spec.tunnel_addresses()
        for export in link.status.exports:
            offer = export.offer
            pods = tuple(
                ServiceBackend(*each) for each in export.backends if parse_address(each[0], IPV4)
            )
            front = DnatFrontend(
                device_name(link, node), own, offer.protocol.lower(), offer.link_port
            )
            found[front] = DnatTargets(pods, bool(offer.affinity_seconds))
        for each in link.status.imports:
            far = ServiceBackend(peer, each.link_port)
            protocol = each.protocol.lower()
            found[DnatFrontend("", address, protocol, each.gateway_port)] = DnatTargets((far,))
            if each.address and link.connected:
                front = DnatFrontend("", each.address, protocol, each.port)
                others = found.get(front, DnatTargets(())).backends
                found[front] = DnatTargets((*others, far), each.sticky)
    return found


def render(
    links: Sequence[ClusterLink], node: str, fronts: Mapping[DnatFrontend, DnatTargets], uid: int
) -> str:
    """Return the `nft` script for the link gateway's table.

    Only processes of the user `uid` may connect to the peer's port for exchanging exports.
    """
    devices = {device_name(link, node): link for link in links}
    names = ", ".join(f'"{name}"' for name in devices)
    chains = {
        "services": [_dnat_rule(front, each) for front, each in fronts.items() if each.backends],
        **{f"from-{name}": [*_inbound_rules(name, link, fronts)] for name, link in devices.items()},
        **{f"to-{name}": [*_outbound_rules(link, uid)] for name, link in devices.items()},
        "enter": [
            "type filter hook prerouting priority -150",
            *(f'iifname "{name}" goto from-{name}' for name in devices),
        ],
        "leave": [
            "type filter hook postrouting priority 0",
            *(f'oifname "{name}" goto to-{name}' for name in devices),
        ],
        "nat-prerouting": ["type nat hook prerouting priority -110", "goto services"],
        "nat-output": ["type nat hook output priority -110", "goto services"],
        "nat-postrouting": [
            "type nat hook postrouting priority 90",
            f"oifname {{ {names} }} masquerade fully-random",
            *(
                f"ip saddr {link.spec.tunnel_addresses()[1]} masquerade fully-random"
                for link in links
            ),
        ],
    }
    lines = (line for name, rules in chains.items() for line in (f"chain {name} {{", *rules, "}"))
    return "\n".join((f"table {TABLE} {{", *lines, "}", ""))


def _dnat_rule(front: DnatFrontend, forward: DnatTargets) -> str:
    entering = f'iifname "{front.device}" ' if front.device else ""
    match = f"{entering}ip daddr {front.address} {front.protocol} dport {front.port}"
    if len(forward.backends) == 1:
        return f"{match} dnat ip to {forward.backends[0]}"
    count = len(forward.backends)
    pick = f"jhash ip saddr mod {count} seed 1" if forward.sticky else f"numgen random mod {count}"
    among = ", ".join(f"{n} : {b.address} . {b.port}" for n, b in enumerate(forward.backends))
    return f"{match} dnat ip addr . port to {pick} map {{ {among} }}"


def _inbound_rules(
    device: str, link: ClusterLink, fronts: Mapping[DnatFrontend, DnatTargets]
) -> Iterator[str]:
    own, _ = link.spec.tunnel_addresses()
    yield from ("meta nfproto != ipv4 drop", f"ip daddr != {own} drop", _CLAMP)
    yield from ("ct direction reply accept", "meta l4proto icmp ct state related accept")
    if link.spec.listen_port:
        yield f"tcp dport {EXCHANGE_PORT} accept"
    exported = [front for front in fronts if front.device == device]
    yield from _accept_rules("", [front for front in exported if fronts[front].backends])
    # Pods that terminate finish their requests.
    yield from _accept_rules("ct status dnat ", exported)
    yield "drop"


def _accept_rules(condition: str, fronts: Sequence[DnatFrontend]) -> Iterator[str]:
    if ports := ", ".join(f"{each.protocol} . {each.port}" for each in fronts):
        yield f"{condition}meta l4proto . th dport {{ {ports} }} accept"


def _outbound_rules(link: ClusterLink, uid: int) -> Iterator[str]:
    own, _ = link.spec.tunnel_addresses()
    yield from (_CLAMP, "ct state established,related accept")
    yield f"ct status dnat meta l4proto {{ tcp, udp, sctp }} th dport >= {FIRST_PORT} accept"
    yield f"ip saddr {own} tcp dport {EXCHANGE_PORT} meta skuid {uid} accept"
    yield "drop"


def stale_link_flows(
    flows: Iterable[Flow],
    old: Mapping[DnatFrontend, DnatTargets],
    new: Mapping[DnatFrontend, DnatTargets],
) -> list[Flow]:
    """Return the conntrack `flows` to a link gateway's DNAT address whose target is gone.

    `old` and `new` are the DNAT mappings; `wherry.proxy.stale_conntrack` explains why such flows
    linger.
    """
    allowed = {front[1:]: new.get(front, DnatTargets(())).backends for front in (*old, *new)}
    return [
        flow
        for flow in flows
        if (backends := allowed.get((flow.destination, flow.protocol, flow.destination_port)))
        is not None
        and (flow.answered_by, flow.answered_port) not in backends
    ]
