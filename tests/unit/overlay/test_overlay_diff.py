"""The overlay diff: a table for the cases people ask about, properties for the rest."""

from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Interface, IPv4Network

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from wherry.api.objects import ObjectMeta
from wherry.overlay.devices import Underlay
from wherry.overlay.diff import (
    DeleteEntry,
    Entry,
    Fdb,
    ForwardingTables,
    Neigh,
    Op,
    PutEntry,
    SubnetRoute,
    desired_tables,
    diff,
)
from wherry.overlay.lease import BackendData, SubnetLease
from wherry.overlay.network import BackendConfig, NetworkConfig, parse_network
from wherry.overlay.peers import find_peers

OWN = IPv4Network("10.244.0.0/24")
UNDERLAY = Underlay("eth0", IPv4Interface("192.0.2.100/25"), 1500)
(PODS,) = parse_network(NetworkConfig()).ranges


def lease(
    node: int, mac: int | None = None, *, backend: str = "vxlan", ip: str = "", vni: int = 1
) -> SubnetLease:
    """Build node `node`'s lease; `mac` differs when its tunnel endpoint was recreated."""
    return SubnetLease(
        metadata=ObjectMeta(name=f"10.244.{node}.0-24"),
        public_ip=ip or f"192.0.2.{node}",
        backend_type=backend,
        backend_data=BackendData(
            public_key=f"{node:042}A=",
            vni=vni,
            vtep_mac=f"02:00:00:00:00:{node if mac is None else mac:02x}",
        ),
        node=f"node-{node}",
    )


def tables(*leases: SubnetLease, backend: BackendConfig | None = None) -> ForwardingTables:
    return desired_tables(find_peers(leases, PODS, OWN, UNDERLAY, backend or BackendConfig())[0])


def named(name: str) -> SubnetLease:
    return replace(lease(4), metadata=ObjectMeta(name=name))


def entries(node: int, mac: int | None = None) -> tuple[Fdb, Neigh, SubnetRoute]:
    wanted = tables(lease(node, mac))
    return (*wanted.fdb.values(), *wanted.neigh.values(), *wanted.routes.values())  # type: ignore[return-value]  # one of each


@dataclass(frozen=True)
class Case:
    id: str
    desired: tuple[SubnetLease, ...]
    actual: tuple[SubnetLease, ...]
    want: tuple[Op, ...]


OLD = entries(2)
NEW = entries(2, mac=0xFF)

CASES = [
    Case("nothing to do", (lease(1),), (lease(1),), ()),
    Case("own lease is never programmed", (lease(0),), (), ()),
    Case("a node joins: bottom-up", (lease(2),), (), tuple(PutEntry(e) for e in OLD)),
    Case("a node leaves: top-down", (), (lease(2),), tuple(DeleteEntry(e) for e in OLD[::-1])),
    Case(
        "a tunnel endpoint is recreated: the route stays up",
        (lease(2, mac=0xFF),),
        (lease(2),),
        (PutEntry(NEW[0]), PutEntry(NEW[1]), DeleteEntry(OLD[0])),
    ),
]


@pytest.mark.parametrize("case", CASES, ids=lambda c: c.id)
def test_diff_yields_the_expected_route_neighbour_and_fdb_operations(case: Case) -> None:
    assert tuple(diff(tables(*case.desired), tables(*case.actual))) == case.want


def test_switch_to_host_gw_replaces_the_route_before_removing_the_tunnel() -> None:
    direct = tables(lease(2, backend="host-gw"), backend=BackendConfig(type="host-gw"))
    ops = diff(direct, tables(lease(2)))
    assert [type(op).__name__ + type(op.entry).__name__ for op in ops] == [
        "PutEntrySubnetRoute",
        "DeleteEntryNeigh",
        "DeleteEntryFdb",
    ]


@pytest.mark.parametrize(
    ("backend", "peer", "direct"),
    [
        (BackendConfig(), lease(2), False),
        (BackendConfig(direct_routing=True), lease(2), True),
        (BackendConfig(direct_routing=True), lease(2, ip="203.0.113.2"), False),
        (BackendConfig(type="host-gw"), lease(2, backend="host-gw"), True),
    ],
    ids=["vxlan", "direct routing on one segment", "direct routing elsewhere", "host-gw"],
)
def test_route_is_direct_or_tunneled_depending_on_backend_and_peer(
    backend: BackendConfig, peer: SubnetLease, direct: bool
) -> None:
    (route,) = tables(peer, backend=backend).routes.values()
    assert route.direct is direct


@pytest.mark.parametrize(
    ("backend", "peer", "why"),
    [
        ("host-gw", lease(2, backend="host-gw", ip="203.0.113.2"), "layer 2"),
        ("vxlan", lease(2, backend="host-gw"), "backend is 'host-gw', this node's 'vxlan'"),
        ("vxlan", lease(2, vni=7), "VNI is 7, this node's 1"),
        ("vxlan", lease(2, ip="nonsense"), "'nonsense' is not an IPv4 address"),
        ("vxlan", lease(2, ip="192.0.2.100"), "is this node's own"),
        ("host-gw", lease(2, backend="host-gw", ip="192.0.2.127"), "not the address of a host"),
        ("vxlan", lease(4, mac=3), "belongs to the host 192.0.2.3"),
        ("vxlan", named("192.0.2.0-24"), "not a part of the pod network"),
        ("vxlan", named("10.244.4.0-32"), "no room for a gateway"),
        ("vxlan", named("10.244.3.128-25"), "overlaps"),
        ("vxlan", named("10.244.0.0-25"), "overlaps"),
        ("vxlan", named("10.244.3.0-24&fd00::-64"), "overlaps"),
        (
            "wireguard",
            replace(
                lease(4, backend="wireguard"), backend_data=BackendData(public_key="A=\n[Peer]")
            ),
            "not a valid WireGuard peer",
        ),
        (
            "vxlan",
            SubnetLease(metadata=ObjectMeta(name="x"), public_ip="192.0.2.9", backend_type="vxlan"),
            "name is not an IPv4 subnet",
        ),
        (
            "vxlan",
            SubnetLease(
                metadata=ObjectMeta(name="10.244.9.0-24"),
                public_ip="192.0.2.9",
                backend_type="vxlan",
            ),
            "not a MAC address",
        ),
    ],
)
def test_unreachable_peer_is_reported_and_does_not_affect_other_peers(
    backend: str, peer: SubnetLease, why: str
) -> None:
    good = lease(3, backend=backend)
    peers, refused = find_peers([peer, good], PODS, OWN, UNDERLAY, BackendConfig(type=backend))
    assert [found.subnet for found in peers] == [IPv4Network("10.244.3.0/24")]
    (sentence,) = refused
    assert why in sentence


def test_a_lease_inside_an_older_and_larger_subnet_is_refused() -> None:
    older = replace(lease(2), metadata=ObjectMeta(name="10.244.2.0-23"))
    peers, refused = find_peers([older, lease(3), lease(4)], PODS, OWN, UNDERLAY, BackendConfig())
    assert [peer.node for peer in peers] == ["node-2", "node-4"]
    (message,) = refused
    assert "10.244.3.0/24 overlaps" in message


@pytest.mark.parametrize("backend", ["vxlan", "wireguard"])
def test_a_newer_lease_with_our_own_mac_or_key_is_refused(backend: str) -> None:
    own = lease(0, backend=backend, ip="192.0.2.100")
    clone = replace(lease(2, backend=backend), backend_data=own.backend_data)
    peers, refused = find_peers([own, clone], PODS, OWN, UNDERLAY, BackendConfig(type=backend))
    assert peers == []
    (message,) = refused
    assert "belongs to the host 192.0.2.100" in message


# --- properties -------------------------------------------------------------

backends = st.sampled_from([BackendConfig(), BackendConfig(direct_routing=True)])
clusters = st.builds(
    lambda leases, backend: tables(*leases, backend=backend),
    st.lists(
        st.builds(
            lease,
            st.integers(0, 5),
            st.none() | st.integers(0x10, 0x14),
            ip=st.sampled_from(["", "203.0.113.7"]),
        ),
        unique_by=(lambda found: found.metadata.name, lambda found: found.backend_data.vtep_mac),
    ),
    backends,
)


def after(start: ForwardingTables, ops: Iterable[Op]) -> ForwardingTables:
    """Model of the kernel: keyed tables, put replaces, delete needs the entry."""
    end = ForwardingTables(dict(start.fdb), dict(start.neigh), dict(start.routes))
    for op in ops:
        table, key = _place(end, op.entry)
        if isinstance(op, PutEntry):
            table[key] = op.entry
        else:
            del table[key]
    return end


def _place(where: ForwardingTables, entry: Entry) -> tuple[dict[object, Entry], object]:
    match entry:
        case Fdb(mac=mac):
            return where.fdb, mac  # type: ignore[return-value]  # one untyped seam for three tables
        case Neigh(ip=ip):
            return where.neigh, ip  # type: ignore[return-value]
        case SubnetRoute(dst=dst):
            return where.routes, dst  # type: ignore[return-value]


def is_connected(state: ForwardingTables) -> bool:
    return all(
        route.direct
        or (route.gateway in state.neigh and state.neigh[route.gateway].mac in state.fdb)
        for route in state.routes.values()
    )


@given(desired=clusters, actual=clusters)
def test_applying_the_diff_gives_what_was_desired(
    desired: ForwardingTables, actual: ForwardingTables
) -> None:
    assert after(actual, diff(desired, actual)) == desired


@given(state=clusters)
def test_diff_of_equals_is_empty(state: ForwardingTables) -> None:
    assert diff(state, state) == []


@given(desired=clusters, actual=clusters)
def test_routes_stay_usable_after_any_prefix_of_the_operations(
    desired: ForwardingTables, actual: ForwardingTables
) -> None:
    """A crash between any two operations leaves no route that drops packets in silence."""
    ops = diff(desired, actual)
    for done in range(len(ops) + 1):
        assert is_connected(after(actual, ops[:done])), ops[:done]
