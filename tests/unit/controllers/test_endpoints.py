"""Endpoints and EndpointSlices: who is listed how, and that slices change as little as possible."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from support.objects.workloads import NOW, Json, meta, pod, view
from support.search import sized
from wherry.api.objects import Node, Pod, Service
from wherry.api.objects.service import SERVICE_NAME_LABEL
from wherry.api.times import format_time
from wherry.control.framework import Action, Create, Delete, Patch
from wherry.controllers.endpoints import legacy_endpoints
from wherry.controllers.endpoints import slices as endpoints
from wherry.controllers.endpoints.slices import (
    HEADLESS,
    MANAGED_BY,
    MANAGER,
    PerPodCache,
)
from wherry.controllers.views import Endpoints, EndpointSlice


def service(**spec: Any) -> Service:
    base = {
        "selector": {"app": "web"},
        "clusterIP": "10.96.0.1",
        "clusterIPs": ["10.96.0.1"],
        "ports": [{"name": "http", "port": 80, "targetPort": 8080}],
    }
    return view(Service, {"metadata": meta("web", labels={"l": "1"}), "spec": {**base, **spec}})


def backend(name: str, address: str = "10.0.0.1", **fields: Any) -> Pod:
    ips = {"podIP": address, "podIPs": [{"ip": address}] if address else []}
    return pod(name, status=ips, **fields)


def placed(actions: list[Action]) -> list[Json]:
    """Return the endpoints of all slices that are created or changed."""
    return [e for a in actions if isinstance(a, Create | Patch) for e in a.body["endpoints"]]


GOING = {"deletionTimestamp": format_time(NOW)}


@pytest.mark.parametrize(
    ("given_pod", "spec", "want"),
    [
        pytest.param(backend("a"), {}, (True, True, False), id="ready"),
        pytest.param(backend("a", ready=False), {}, (False, False, False), id="not ready"),
        pytest.param(backend("a", **GOING), {}, (False, True, True), id="going, still serving"),
        pytest.param(
            backend("a", ready=False, **GOING), {}, (False, False, True), id="going, not serving"
        ),
        pytest.param(
            backend("a", ready=False),
            {"publishNotReadyAddresses": True},
            (True, False, False),
            id="published all the same",
        ),
        pytest.param(
            backend("a"),
            {"clusterIP": "None", "ports": [{"port": 80, "targetPort": "absent"}]},
            (True, True, False),
            id="headless, without the named port",
        ),
        pytest.param(backend("a", address=""), {}, None, id="no address yet"),
        pytest.param(backend("a", phase="Failed"), {}, None, id="ended"),
    ],
)
def test_ready_serving_and_terminating_are_derived_from_the_pod(
    given_pod: Pod, spec: Json, want: tuple[bool, ...] | None
) -> None:
    found = placed(endpoints.reconcile(service(**spec), [given_pod], {}, []))
    got = [tuple(e["conditions"][c] for c in ("ready", "serving", "terminating")) for e in found]
    assert got == ([] if want is None else [want])


def test_a_slice_is_labelled_owned_and_complete() -> None:
    node = view(Node, {"metadata": {"name": "n1", "labels": {"topology.kubernetes.io/zone": "z"}}})
    [create] = endpoints.reconcile(service(clusterIP="None"), [backend("a")], {"n1": node}, [])
    assert isinstance(create, Create)
    body = create.body
    assert body["metadata"]["generateName"] == "web-"
    assert body["metadata"]["labels"] == {
        "l": "1",
        SERVICE_NAME_LABEL: "web",
        MANAGED_BY: MANAGER,
        HEADLESS: "",
    }
    [owner] = body["metadata"]["ownerReferences"]
    assert (owner["kind"], owner["uid"], owner["controller"]) == ("Service", "uid-web", True)
    assert body["addressType"] == "IPv4"
    assert body["ports"] == [{"name": "http", "protocol": "TCP", "port": 8080}]
    assert body["endpoints"] == [
        {
            "addresses": ["10.0.0.1"],
            "conditions": {"ready": True, "serving": True, "terminating": False},
            "targetRef": {"kind": "Pod", "namespace": "default", "name": "a", "uid": "uid-a"},
            "nodeName": "n1",
            "zone": "z",
        }
    ]


@pytest.mark.parametrize("families", [["IPv4"], ["IPv6"], ["IPv6", "IPv4"]])
def test_each_ip_family_gets_a_slice_and_endpoints_uses_the_primary(families: list[str]) -> None:
    ips = {"IPv4": "10.0.0.1", "IPv6": "fd00::1"}
    both = pod("a", status={"podIP": "10.0.0.1", "podIPs": [{"ip": ip} for ip in ips.values()]})
    headless = service(clusterIP="None", clusterIPs=["None"], ipFamilies=families)
    for pods in ([], [both]):
        assert {
            made.body["addressType"]: [e["addresses"] for e in made.body["endpoints"]]
            for made in endpoints.reconcile(headless, pods, {}, [])
        } == {family: [[ips[family]]] * len(pods) for family in families}
    [made] = legacy_endpoints.reconcile(headless, [both], None)
    assert [a["ip"] for a in made.body["subsets"][0]["addresses"]] == [ips[families[0]]]


def test_named_ports_are_looked_up_in_each_pod() -> None:
    def with_port(name: str, number: int) -> Pod:
        ports = [{"name": "web", "containerPort": number}]
        base = backend(name, f"10.0.0.{number}")
        return view(
            Pod,
            {
                "metadata": meta(name, labels={"app": "web"}),
                "spec": {"nodeName": "n1", "containers": [{"name": "c", "ports": ports}]},
                "status": {"podIP": base.status.pod_ip, "phase": "Running"},
            },
        )

    named = service(ports=[{"name": "http", "port": 80, "targetPort": "web"}])
    pods = [with_port("a", 1), with_port("b", 2), backend("without")]
    created = [a for a in endpoints.reconcile(named, pods, {}, []) if isinstance(a, Create)]
    found = [([p["port"] for p in a.body["ports"]], len(a.body["endpoints"])) for a in created]
    assert found == [([], 1), ([1], 1), ([2], 1)]
    [old] = legacy_endpoints.reconcile(named, pods, None)
    assert isinstance(old, Create)
    assert [s["ports"][0]["port"] for s in old.body["subsets"]] == [1, 2]


def test_a_service_without_pods_has_one_empty_slice() -> None:
    [create] = endpoints.reconcile(service(), [], {}, [])
    assert isinstance(create, Create)
    assert (create.body["endpoints"], create.body["ports"]) == ([], [])
    assert endpoints.reconcile(service(), [], {}, perform([], [create])) == []


def test_the_first_and_the_last_pod_change_the_slice_in_one_write() -> None:
    slices = perform([], endpoints.reconcile(service(), [], {}, []))
    for pods in ([backend("a")], []):
        [patch] = endpoints.reconcile(service(), pods, {}, slices)
        assert isinstance(patch, Patch)
        [changed] = slices = perform(slices, [patch])
        assert len(changed.ports) == len(changed.endpoints) == len(pods)


def perform(slices: list[EndpointSlice], actions: list[Action]) -> list[EndpointSlice]:
    """Be the API server."""
    by_name = {s.metadata.name: s for s in slices}
    for action in actions:
        match action:
            case Create(body=body):
                name = f"web-{len(by_name)}-{len(body['endpoints'])}-{id(body)}"
                metadata = {**meta(name), **body["metadata"]}
                by_name[name] = view(EndpointSlice, {**body, "metadata": metadata})
            case Patch(name=name, body=body):
                old = by_name[name]
                full = {
                    "metadata": {**meta(name), "labels": body["metadata"]["labels"]},
                    "addressType": old.address_type,
                    "endpoints": body["endpoints"],
                    "ports": body["ports"],
                }
                by_name[name] = view(EndpointSlice, full)
            case Delete(name=name):
                del by_name[name]
            case _:
                raise AssertionError(action)
    return list(by_name.values())


def where(slices: list[EndpointSlice]) -> dict[str, str]:
    """Return the slice of each pod."""
    found = [
        (e.target_ref.uid, s.metadata.name) for s in slices for e in s.endpoints if e.target_ref
    ]
    assert len(found) == len(dict(found))
    return dict(found)


@settings(max_examples=sized(10, release=40))
@given(
    sizes=st.lists(st.sets(st.integers(0, 250), max_size=250), min_size=1, max_size=4),
)
def test_endpoints_keep_their_slice_as_pods_come_and_go(sizes: list[set[int]]) -> None:
    slices: list[EndpointSlice] = []
    for wanted in sizes:
        pods = [backend(f"p{n}", f"10.0.{n // 200}.{n % 200 + 1}") for n in sorted(wanted)]
        before = where(slices)
        actions = endpoints.reconcile(service(), pods, {}, slices)
        slices = perform(slices, actions)
        after = where(slices)
        assert after.keys() == {f"uid-p{n}" for n in wanted}
        assert all(len(s.endpoints) <= 100 for s in slices)
        stayed = before.keys() & after.keys()
        assert {u: before[u] for u in stayed} == {u: after[u] for u in stayed}
        assert endpoints.reconcile(service(), pods, {}, slices) == []


def test_one_change_writes_one_slice() -> None:
    pods = [backend(f"p{n}", f"10.0.{n // 200}.{n % 200 + 1}") for n in range(250)]
    slices = perform([], endpoints.reconcile(service(), pods, {}, []))
    assert sorted(len(s.endpoints) for s in slices) == [50, 100, 100]
    changed = [*pods[1:], backend("p0", "10.0.0.1", ready=False)]
    [patch] = endpoints.reconcile(service(), changed, {}, slices)
    assert isinstance(patch, Patch)
    assert (patch.uid, patch.revision) != ("", "")


def test_endpoints_separate_ready_and_not_ready_addresses() -> None:
    pods = [
        backend("a", "10.0.0.2"),
        backend("b", "10.0.0.1"),
        backend("c", "10.0.0.3", ready=False),
        backend("d", "10.0.0.4", **GOING),
    ]
    [create] = legacy_endpoints.reconcile(service(), pods, None)
    assert isinstance(create, Create)
    [subset] = create.body["subsets"]
    assert [a["ip"] for a in subset["addresses"]] == ["10.0.0.1", "10.0.0.2"]
    assert [a["ip"] for a in subset["notReadyAddresses"]] == ["10.0.0.3"]
    assert subset["ports"] == [{"name": "http", "protocol": "TCP", "port": 8080}]
    made = view(Endpoints, {**create.body, "metadata": {**meta("web"), **create.body["metadata"]}})
    assert legacy_endpoints.reconcile(service(), pods, made) == []
    [patch] = legacy_endpoints.reconcile(service(), pods[:1], made)
    assert isinstance(patch, Patch)
    assert [a["ip"] for a in patch.body["subsets"][0]["addresses"]] == ["10.0.0.2"]


def test_endpoints_over_1000_addresses_are_truncated_and_annotated() -> None:
    pods = [backend(f"p{n}", f"10.1.{n // 200}.{n % 200 + 1}") for n in range(1001)]
    [create] = legacy_endpoints.reconcile(service(), pods, None)
    assert isinstance(create, Create)
    assert len(create.body["subsets"][0]["addresses"]) == 1000
    assert create.body["metadata"]["annotations"] == {
        "endpoints.kubernetes.io/over-capacity": "truncated"
    }


def test_pod_with_matching_subdomain_gets_an_endpoint_hostname() -> None:
    named = view(
        Pod,
        {
            "metadata": meta("a", labels={"app": "web"}),
            "spec": {"hostname": "a-0", "subdomain": "web", "containers": []},
            "status": {"podIP": "10.0.0.1", "phase": "Running"},
        },
    )
    [endpoint] = placed(endpoints.reconcile(service(clusterIP="None"), [named], {}, []))
    assert endpoint["hostname"] == "a-0"


def test_memoization_does_not_change_the_result() -> None:
    plain = service()
    near = service(trafficDistribution="PreferSameZone", ports=[{"port": 1}])
    a = backend("a")
    b = backend("b", "10.0.0.2")
    sick = backend("b", "10.0.0.2", ready=False)
    node = view(Node, {"metadata": {"name": "n1", "labels": {"topology.kubernetes.io/zone": "z"}}})
    of_slices = PerPodCache[Any]()
    of_object = PerPodCache[Any]()
    for web, pods, nodes in (
        (plain, [a, b], {}),
        (plain, [sick, a], {}),
        (near, [a], {"n1": node}),
        (near, [a, b], {}),
    ):
        fresh = endpoints.reconcile(web, pods, nodes, [])
        assert endpoints.reconcile(web, pods, nodes, [], memo=of_slices) == fresh
        fresh = legacy_endpoints.reconcile(web, pods, None)
        assert legacy_endpoints.reconcile(web, pods, None, of_object) == fresh


def test_label_removed_from_the_service_is_removed_from_its_endpoints() -> None:
    bare = replace(service(), metadata=replace(service().metadata, labels={}))
    slices = perform([], endpoints.reconcile(service(), [], {}, []))
    [made] = legacy_endpoints.reconcile(service(), [], None)
    assert isinstance(made, Create)
    for [patch] in (
        endpoints.reconcile(bare, [], {}, slices),
        legacy_endpoints.reconcile(bare, [], view(Endpoints, made.body)),
    ):
        assert isinstance(patch, Patch)
        assert patch.body["metadata"]["labels"]["l"] is None
