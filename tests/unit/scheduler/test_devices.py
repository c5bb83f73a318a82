"""Which devices the plugin DynamicResources allocates."""

from typing import Any

import msgspec
import pytest

from support.objects.claims import (
    DRIVER,
    Json,
    Manifest,
    device_claim,
    device_class,
    devices,
    fill,
    on,
    request,
    uses,
)
from support.objects.scheduling import cluster, node, pod
from wherry.api.objects import Pod
from wherry.scheduler.core import Bind, Unschedulable, rejection_on, schedule
from wherry.scheduler.devices.allocator import NO_DEVICES, TOO_HARD
from wherry.scheduler.devices.extended_resources import build_extended_claim
from wherry.scheduler.explain.verdicts import node_verdicts
from wherry.scheduler.plugins.default import DEFAULT_PROFILE
from wherry.scheduler.plugins.dynamic_resources import DynamicResources

OURS = f"device.attributes['{DRIVER}']"
NUMA = f"{DRIVER}/numa"


def allocated(slices: list[Manifest], *claims: Manifest) -> list[str]:
    """Schedule a pod for each claim to n1; return the names of its devices, or why it has none."""
    cache = fill(cluster([node("n1")]), device_class(), *slices)
    found = []
    for index, (kind, obj) in enumerate(claims):
        name = f"c{index}"
        fill(cache, (kind, obj | {"metadata": {"name": name, "namespace": "default"}}))
        info = pod(name, resourceClaims=uses(name))
        decision = schedule(info, cache, DEFAULT_PROFILE)
        if isinstance(decision, Unschedulable):
            found.append(decision.rejections["n1"].reasons[0])
            continue
        DynamicResources().reserve(info, node("n1"), cache)
        claim = cache.claimable.resource_claims.get(f"default/{name}")
        assert claim is not None
        found.append("".join(result.device for result in claim.results))
    return found


def wants(*texts: str, **fields: Any) -> Manifest:
    return device_claim("c", request("r", *texts, **fields))


def gpu(name: str, numa: int, version: str = "1.0.0", memory: str = "8Gi") -> Json:
    attributes = {"numa": {"int": numa}, "v": {"version": version}, "other.io/id": {"string": name}}
    return {"name": name, "attributes": attributes, "capacity": {"memory": {"value": memory}}}


THREE = [devices("n1", gpu("a", 0), gpu("b", 1, "1.10.0"), gpu("c", 1, memory="80Gi"))]
MOST = device_claim(
    "c",
    {
        "name": "r",
        "firstAvailable": [{"name": f"n{n}", "deviceClassName": "gpu", "count": n} for n in (2, 1)],
    },
)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"{OURS}.numa == 1", "bc"),
        (f"{OURS}.v.isGreaterThan(semver('1.9.0'))", "b"),
        (f"{OURS}.v == semver('1.0.0')", "ac"),
        (f"device.capacity['{DRIVER}'].memory.compareTo(quantity('40Gi')) >= 0", "c"),
        ("device.attributes['other.io'].id.matches('[ab]')", "ab"),
        (f"cel.bind(d, {OURS}, d.numa < 1 && d.?fast.orValue(true))", "a"),
        ("!has(device.attributes['absent.io'].id) && !device.allowMultipleAllocations", "abc"),
        ("false", NO_DEVICES),
        (f"{OURS}.typo", "claim default/c0: selector #0: CEL runtime error: no such key: typo"),
    ],
)
def test_cel_selectors_choose_matching_devices(text: str, expected: str) -> None:
    assert allocated(THREE, wants(text, allocationMode="All")) == [expected]


def test_successive_claims_allocate_from_the_remaining_devices() -> None:
    assert allocated(THREE, MOST, MOST, MOST) == ["ab", "c", NO_DEVICES]
    every = wants(allocationMode="All")
    watcher = wants(allocationMode="All", adminAccess=True)
    assert allocated(THREE, wants(), every, watcher, wants()) == ["a", NO_DEVICES, "abc", "b"]
    assert allocated(THREE, wants(capacity={"requests": {"memory": "9Gi"}})) == ["c"]


@pytest.mark.parametrize(
    ("second", "constraint", "expected"),
    [
        ("true", {"matchAttribute": NUMA}, "bc"),
        ("true", {"matchAttribute": NUMA, "requests": ["x"]}, "ab"),
        ("true", {"matchAttribute": "absent.io/id"}, NO_DEVICES),
        ("device.attributes['other.io'].id == 'c'", {"distinctAttribute": f"{DRIVER}/v"}, "bc"),
        (f"{OURS}.numa == 0", {"distinctAttribute": NUMA}, "ba"),
    ],
)
def test_allocator_backtracks_to_satisfy_constraints(
    second: str, constraint: Json, expected: str
) -> None:
    claim = device_claim("c", request("x"), request("y", second), constraints=[constraint])
    assert allocated(THREE, claim) == [expected]


def test_allocator_gives_up_on_a_too_large_search() -> None:
    many = devices("n1", *(f"d{n}" for n in range(20)))
    assert allocated([many], device_claim("c", *(request(f"r{n}") for n in range(21)))) == [
        TOO_HARD
    ]


def test_tainted_device_is_allocated_only_with_a_toleration() -> None:
    tainted = [devices("n1", {"name": "a", "taints": [{"key": "hot", "effect": "NoSchedule"}]})]
    assert allocated(tainted, wants(), wants(tolerations=[{"key": "hot"}])) == [NO_DEVICES, "a"]


def test_device_partitions_consume_shared_counters() -> None:
    def part(name: str, size: str) -> Json:
        takes = {"counterSet": "card", "counters": {"memory": {"value": size}}}
        return {"name": name, "consumesCounters": [takes]}

    card = [{"name": "card", "counters": {"memory": {"value": "8Gi"}}}]
    parts = [
        devices("n1", part("a", "4Gi"), part("w", "8Gi"), part("b", "4Gi"), sharedCounters=card)
    ]
    assert allocated(parts, wants(), wants(), wants()) == ["a", "b", NO_DEVICES]
    assert allocated(parts, wants(count=2)) == ["ab"]


@pytest.mark.parametrize(
    ("policy", "asked", "shares"),
    [
        ({}, {}, 1),
        ({}, {"bits": "2"}, 5),
        ({}, {"bytes": "2"}, 0),
        ({"default": "5"}, {}, 2),
        ({"validValues": ["1", "4"]}, {"bits": "2"}, 2),
        ({"validRange": {"min": "1", "step": "2"}}, {"bits": "2"}, 3),
        ({"validRange": {"min": "1", "max": "2"}}, {"bits": "3"}, 0),
    ],
)
def test_shared_device_capacity_limits_the_number_of_allocations(
    policy: Json, asked: Json, shares: int
) -> None:
    capacity = {"bits": {"value": "10", "requestPolicy": policy}}
    link = devices("n1", {"name": "a", "allowMultipleAllocations": True, "capacity": capacity})
    assert allocated([link], *[wants(capacity={"requests": asked})] * 6).count("a") == shares


def test_only_a_complete_pool_of_the_newest_generation_is_used() -> None:
    pool = {"name": "n1", "generation": 2, "resourceSliceCount": 2}
    half = [devices("n1", "a"), devices("n1", "b", name="x", pool=pool)]
    assert allocated(half, wants()) == [f"resource pool {DRIVER}/n1 is currently being updated"]
    assert allocated([*half, devices("n1", "c", name="y", pool=pool)], wants(count=2)) == ["bc"]
    assert "duplicate" in allocated([*half, devices("n1", "b", name="y", pool=pool)], wants())[0]


def test_a_network_device_stays_usable_on_all_its_nodes() -> None:
    nodes = [node(f"n{n}") for n in (1, 2, 3)]
    cache = fill(
        cluster(nodes), device_class(), wants(), devices("", "a", nodeSelector=on("n1", "n2"))
    )
    DynamicResources().reserve(pod("p", resourceClaims=uses("c")), nodes[0], cache)
    second = pod("q", resourceClaims=uses("c"))
    fits = [not rejection_on(each, second, cache, DEFAULT_PROFILE) for each in cache.nodes]
    assert fits == [True, True, False]


def test_node_satisfying_the_first_available_subrequest_wins() -> None:
    cache = cluster([node("n1"), node("n2")], {"n2": [pod("busy", cpu="2")]})
    fill(cache, device_class(), MOST, devices("n1", "a"), devices("n2", "a", "b"))
    assert schedule(pod("p", resourceClaims=uses("c")), cache, DEFAULT_PROFILE) == Bind("n2", 2)


def test_a_selector_that_fails_on_one_node_keeps_the_pod_from_all() -> None:
    cache = cluster([node("n1"), node("n2")])
    fill(cache, device_class(), wants(f"{OURS}.numa == 0"), *THREE, devices("n2", "plain"))
    info = pod("p", resourceClaims=uses("c"))
    decision = schedule(info, cache, DEFAULT_PROFILE)
    assert isinstance(decision, Unschedulable)
    assert decision.message.endswith("CEL runtime error: no such key: numa.")
    assert not any(verdict.fits for verdict in node_verdicts(info, cache, DEFAULT_PROFILE))


def asks(name: str, count: int, **more: Any) -> Json:
    return {"name": name, "resources": {"limits": {"example.com/gpu": count}}, **more}


@pytest.mark.parametrize(
    ("init", "apps", "counts", "gets"),
    [
        ([], [asks("a", 2), asks("b", 0)], {0: 2}, {"a": [0]}),
        (
            [asks("i", 1)],
            [asks("a", 1), asks("b", 1)],
            {1: 1, 2: 1},
            {"i": [1], "a": [1], "b": [2]},
        ),
        ([asks("i", 3)], [asks("a", 1)], {0: 2, 1: 1}, {"i": [1, 0], "a": [1]}),
        ([asks("i", 1), asks("j", 2)], [{"name": "a"}], {1: 2}, {"i": [1], "j": [1]}),
        (
            [asks("s", 1, restartPolicy="Always"), asks("i", 1)],
            [{"name": "a"}],
            {0: 1, 1: 1},
            {"s": [0], "i": [1]},
        ),
    ],
)
def test_init_containers_borrow_the_extended_resources_of_later_containers(
    init, apps, counts, gets
) -> None:
    made = msgspec.convert({"spec": {"initContainers": init, "containers": apps}}, Pod)
    extended = build_extended_claim(made, {"example.com/gpu": "gpu"})
    assert {r.name: r.exactly.count for r in extended.claim.spec.devices.requests} == {
        f"container-{position}-request-0": count for position, count in counts.items()
    }
    found = {}
    for each in extended.status.request_mappings:
        found.setdefault(each.container_name, []).append(int(each.request_name.split("-")[1]))
    assert found == gets
