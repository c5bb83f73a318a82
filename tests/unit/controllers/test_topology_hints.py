"""Topology hints: which zone or node each endpoint should serve."""

from collections import Counter
from typing import Any

import pytest

from support.objects.workloads import Json, meta, pod, view
from wherry.api.objects import Node, Service
from wherry.control.framework import Create, Emit, Patch
from wherry.controllers.endpoints import slices as endpoints
from wherry.controllers.endpoints.topology_hints import (
    ZoneAllocation,
    add_hints_by_cpu_share,
    allocate_to_zones,
    zone_cpu_shares,
)
from wherry.controllers.views import EndpointSlice

ZONE = "topology.kubernetes.io/zone"


def node(name: str, zone: str = "", cpu: str = "4", ready: str = "True", **labels: str) -> Node:
    labels = ({ZONE: zone} if zone else {}) | labels
    status = {"allocatable": {"cpu": cpu}, "conditions": [{"type": "Ready", "status": ready}]}
    return view(Node, {"metadata": meta(name, labels=labels), "status": status})


def service(annotations: Json | None = None, **spec: Any) -> Service:
    base = {"selector": {"app": "web"}, "clusterIP": "10.96.0.1", "ports": [{"port": 80}]}
    return view(
        Service, {"metadata": meta("web", annotations=annotations or {}), "spec": base | spec}
    )


NODES = {"n1": node("n1", "a", "8"), "n2": node("n2", "b")}
PODS = [
    pod(name, node=where, status={"podIP": ip, "podIPs": [{"ip": ip}]}, ready=name != "x")
    for name, where, ip in (
        ("p", "n1", "10.0.0.1"),
        ("q", "n2", "10.0.0.2"),
        ("x", "n2", "10.0.0.3"),
    )
]


@pytest.mark.parametrize(
    ("distribution", "hints"),
    [
        (None, [None, None, None]),
        ("PreferClose", [{"forZones": ["a"]}, {"forZones": ["b"]}, None]),
        ("PreferSameZone", [{"forZones": ["a"]}, {"forZones": ["b"]}, None]),
        (
            "PreferSameNode",
            [
                {"forZones": ["a"], "forNodes": ["n1"]},
                {"forZones": ["b"], "forNodes": ["n2"]},
                None,
            ],
        ),
    ],
)
def test_hints_follow_the_traffic_distribution_field(
    distribution: str | None, hints: list[Json | None]
) -> None:
    [create] = endpoints.reconcile(service(trafficDistribution=distribution), PODS, NODES, [])
    assert isinstance(create, Create)
    found = {e["addresses"][0]: e.get("hints") for e in create.body["endpoints"]}
    assert [
        each and {key: [n["name"] for n in names] for key, names in each.items()}
        for _, each in sorted(found.items())
    ] == hints


@pytest.mark.parametrize(
    ("nodes", "shares"),
    [
        (
            [node("1", "a", "8"), node("2", "b"), node("3", "b", ready="False")],
            {"a": 2 / 3, "b": 1 / 3},
        ),
        ([node("1", "a"), node("2", "b"), node("3")], {}),
        ([node("1", "a"), node("2", "a")], {}),
        (
            [
                node("1", "a"),
                node("2", "b"),
                node("m", **{"node-role.kubernetes.io/control-plane": ""}),
            ],
            {"a": 0.5, "b": 0.5},
        ),
        ([], {}),
    ],
)
def test_zone_shares_are_computed_from_node_cpu(
    nodes: list[Node], shares: dict[str, float]
) -> None:
    assert zone_cpu_shares(nodes) == pytest.approx(shares)


@pytest.mark.parametrize(
    ("count", "shares", "want"),
    [
        (
            6,
            {"a": 2 / 3, "b": 1 / 3},
            {"a": ZoneAllocation(4, 4, 4.0), "b": ZoneAllocation(2, 2, 2.0)},
        ),
        (1, {"a": 0.5, "b": 0.5}, "Insufficient number of endpoints (1 endpoints, 2 zones)"),
        (
            4,
            {"a": 0.35, "b": 0.35, "c": 0.3},
            "Unable to allocate minimum required endpoints to each zone without exceeding overload "
            "threshold (4 endpoints, 3 zones)",
        ),
    ],
)
def test_endpoints_are_allocated_to_zones_by_share(
    count: int, shares: dict[str, float], want: Any
) -> None:
    found = allocate_to_zones(count, shares)
    assert found == want


def slice_of(*zones: str) -> list[Json]:
    return [
        {"addresses": [f"10.0.0.{n}"], "zone": zone, "conditions": {"ready": True}}
        for n, zone in enumerate(zones)
    ]


def zones_of(*slices: list[Json]) -> Counter[str]:
    return Counter(e["hints"]["forZones"][0]["name"] for each in slices for e in each)


def test_large_zone_is_hinted_endpoints_from_other_zones() -> None:
    """The example of the module; then the same endpoints keep their hints."""
    shares = {"a": 2 / 3, "b": 1 / 3}
    first = slice_of(*"aabbbb")
    assert add_hints_by_cpu_share([(first, [])], shares) == ""
    assert zones_of(first) == {"a": 4, "b": 2}
    assert zones_of(first[:2]) == {"a": 2}
    again = slice_of(*"aabbbb")
    first[2]["hints"], first[5]["hints"] = first[5]["hints"], first[2]["hints"]
    assert add_hints_by_cpu_share([(again, first)], shares) == ""
    assert again == first
    even = slice_of(*"aabbbb")
    assert add_hints_by_cpu_share([(even, first)], {"a": 0.5, "b": 0.5}) == ""
    assert zones_of(even) == {"a": 3, "b": 3}


def test_topology_mode_auto_emits_hints_enabled_or_disabled_events() -> None:
    auto = service(
        {"service.kubernetes.io/topology-mode": "Auto"}, trafficDistribution="PreferClose"
    )
    create, event = endpoints.reconcile(auto, PODS, NODES, [], shares={"a": 0.5, "b": 0.5})
    assert isinstance(create, Create)
    assert isinstance(event, Emit)
    assert (event.reason, event.message) == (
        "TopologyAwareHintsEnabled",
        "Topology Aware Hints has been enabled, addressType: IPv4",
    )
    body = {**create.body, "metadata": meta("web-1", labels=create.body["metadata"]["labels"])}
    old = view(EndpointSlice, body)
    assert endpoints.reconcile(auto, PODS, NODES, [old], shares={"a": 0.5, "b": 0.5}) == []
    patch, event = endpoints.reconcile(auto, PODS, NODES, [old], shares={})
    assert isinstance(patch, Patch)
    assert not any("hints" in e for e in patch.body["endpoints"])
    assert isinstance(event, Emit)
    assert event.reason == "TopologyAwareHintsDisabled"
