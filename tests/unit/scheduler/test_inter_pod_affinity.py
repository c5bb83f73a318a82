"""Which nodes pods may share, and which they should."""

from typing import Any

import pytest

from support.objects.scheduling import cluster, node, pod
from wherry.scheduler.cache.cache import SchedulerCache
from wherry.scheduler.cache.node_info import PodInfo
from wherry.scheduler.plugins.inter_pod_affinity import (
    NOT_APART,
    NOT_NEAR,
    NOT_WANTED,
    InterPodAffinity,
)

HOST = "kubernetes.io/hostname"
ZONE = "topology.kubernetes.io/zone"
PLUGIN = InterPodAffinity()
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
STORE = {"app": "store"}
WEB = {"app": "web"}


def term(labels: dict[str, str] | None, key: str = HOST, **more: Any) -> dict[str, Any]:
    selector = {} if labels is None else {"labelSelector": {"matchLabels": labels}}
    return {"topologyKey": key, **selector, **more}


def near(*terms: dict[str, Any]) -> dict[str, Any]:
    return {"podAffinity": {REQUIRED: list(terms)}}


def apart(*terms: dict[str, Any]) -> dict[str, Any]:
    return {"podAntiAffinity": {REQUIRED: list(terms)}}


def place(bound: dict[str, list[PodInfo]]) -> SchedulerCache:
    """Build nodes a1, a2 in zone a and b1 in zone b."""
    nodes = [node(name, labels={ZONE: name[0]}) for name in ("a1", "a2", "b1")]
    return cluster(nodes, bound)


def verdicts(info: PodInfo, cache: SchedulerCache) -> dict[str, str]:
    """Return why each node is rejected, "" where it is not."""
    fits = PLUGIN.pre_filter(info, cache)
    found = {n.name: fits(n) if fits else None for n in cache.nodes}
    return {name: no.reasons[0] if no else "" for name, no in found.items()}


def fitting(info: PodInfo, cache: SchedulerCache) -> list[str]:
    return [name for name, why in verdicts(info, cache).items() if not why]


def test_anti_affinity_places_one_replica_per_node_until_none_is_left() -> None:
    cache = place({})
    for want in (["a1", "a2", "b1"], ["a2", "b1"], ["b1"], []):
        info = pod(f"store-{len(want)}", labels=STORE, affinity=apart(term(STORE)))
        assert fitting(info, cache) == want
        if want:
            cache.set_pod(info, want[0])
    assert set(verdicts(info, cache).values()) == {NOT_APART}


def test_existing_pods_anti_affinity_rejects_matching_incoming_pods() -> None:
    cache = place({"a1": [pod("store", labels=STORE, affinity=apart(term(WEB, ZONE)))]})
    assert verdicts(pod("web", labels=WEB), cache) == {"a1": NOT_WANTED, "a2": NOT_WANTED, "b1": ""}
    assert fitting(pod("other"), cache) == ["a1", "a2", "b1"]


def test_affinity_with_anti_affinity_places_one_pod_beside_each_target() -> None:
    rules = near(term(STORE)) | apart(term(WEB))
    cache = place({"a1": [pod("s1", labels=STORE)], "b1": [pod("s2", labels=STORE)]})
    first = pod("w1", labels=WEB, affinity=rules)
    assert verdicts(first, cache) == {"a1": "", "a2": NOT_NEAR, "b1": ""}
    cache.set_pod(first, "a1")
    second = pod("w2", labels=WEB, affinity=rules)
    assert verdicts(second, cache) == {"a1": NOT_APART, "a2": NOT_NEAR, "b1": ""}


def test_affinity_with_a_zone_topology_key_allows_the_whole_zone() -> None:
    cache = place({"a1": [pod("s", labels=STORE)]})
    assert fitting(pod("w", affinity=near(term(STORE, ZONE))), cache) == ["a1", "a2"]


def test_one_pod_must_meet_all_terms() -> None:
    cache = place({"a1": [pod("s", labels=STORE)], "a2": [pod("w", labels=WEB)]})
    assert fitting(pod("p", affinity=near(term(STORE, ZONE), term(WEB, ZONE))), cache) == []


def test_first_pod_with_self_affinity_may_go_on_any_node() -> None:
    cache = place({})
    group = near(term(WEB, ZONE))
    assert fitting(pod("w1", labels=WEB, affinity=group), cache) == ["a1", "a2", "b1"]
    assert fitting(pod("p", affinity=group), cache) == []
    cache.set_pod(pod("w1", labels=WEB), "b1")
    assert fitting(pod("w2", labels=WEB, affinity=group), cache) == ["b1"]


def test_node_without_topology_key_fails_affinity_and_passes_anti_affinity() -> None:
    cache = place({"a1": [pod("s", labels=STORE)]})
    cache.set_node(node("bare"))
    assert "bare" not in fitting(pod("p", affinity=near(term(STORE, ZONE))), cache)
    assert "bare" not in fitting(pod("q", labels=WEB, affinity=near(term(WEB, ZONE))), cache)
    assert fitting(pod("r", affinity=apart(term(STORE, ZONE))), cache) == ["b1", "bare"]


@pytest.mark.parametrize(
    ("more", "want"),
    [
        ({}, ["a1", "a2", "b1"]),
        ({"namespaces": ["prod"]}, ["a2", "b1"]),
        ({"namespaceSelector": {"matchLabels": {"team": "x"}}}, ["a2", "b1"]),
        ({"namespaceSelector": {"matchLabels": {"team": "y"}}}, ["a1", "a2", "b1"]),
        ({"namespaceSelector": {}}, ["a2", "b1"]),
        (
            {"namespaces": ["dev"], "namespaceSelector": {"matchLabels": {"team": "x"}}},
            ["a2", "b1"],
        ),
    ],
)
def test_term_matches_its_listed_namespaces_or_the_pods_own(
    more: dict[str, Any], want: list[str]
) -> None:
    rule = apart(term(STORE, **more))
    there = pod("s", labels=STORE, namespace="prod")
    cache = place({"a1": [there]})
    cache.set_namespace("prod", {"team": "x"})
    assert fitting(pod("p", affinity=rule), cache) == want
    # and the other way round: the pod that is there has the rule
    cache = place({"a1": [pod("p", affinity=rule)]})
    cache.set_namespace("prod", {"team": "x"})
    assert fitting(there, cache) == want


def test_nil_selector_matches_no_pod_and_empty_selector_matches_all() -> None:
    cache = place({"a1": [pod("s", labels=STORE)]})
    assert fitting(pod("p", affinity=apart(term(None))), cache) == ["a1", "a2", "b1"]
    assert fitting(pod("p", affinity=apart(term({}))), cache) == ["a2", "b1"]


def wish(kind: str, weight: int, labels: dict[str, str], key: str = HOST) -> dict[str, Any]:
    return {kind: {PREFERRED: [{"weight": weight, "podAffinityTerm": term(labels, key)}]}}


def scores(info: PodInfo, cache: SchedulerCache) -> list[int] | None:
    found = PLUGIN.score(info, cache.nodes, cache)
    return None if found is None else list(found)


def test_preferred_term_weights_add_up_over_pods_and_domains() -> None:
    cache = place(
        {"a1": [pod("s1", labels=STORE), pod("s2", labels=STORE)], "b1": [pod("w", labels=WEB)]}
    )
    assert scores(pod("p", affinity=wish("podAffinity", 10, STORE)), cache) == [100, 0, 0]
    assert scores(pod("p", affinity=wish("podAffinity", 10, STORE, ZONE)), cache) == [100, 100, 0]
    assert scores(pod("p", affinity=wish("podAntiAffinity", 10, STORE)), cache) == [0, 100, 100]
    both = wish("podAffinity", 30, WEB) | wish("podAntiAffinity", 5, STORE)
    assert scores(pod("p", affinity=both), cache) == [0, 25, 100]
    assert scores(pod("p"), cache) is None


def test_affinity_terms_of_existing_pods_affect_the_score() -> None:
    cache = place(
        {
            "a1": [pod("likes", affinity=wish("podAffinity", 10, WEB))],
            "a2": [pod("avoids", affinity=wish("podAntiAffinity", 10, WEB))],
            "b1": [pod("needs", affinity=near(term(WEB)))],
        }
    )
    assert scores(pod("w", labels=WEB), cache) == [100, 0, 55]


def test_a_node_without_the_label_is_not_in_the_domain_of_the_empty_value() -> None:
    wish = [{"weight": 1, "podAffinityTerm": {"topologyKey": "edge", "labelSelector": {}}}]
    near = {"podAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": wish}}
    cache = cluster([node("a", labels={"edge": ""}), node("b")], {"a": [pod("q")]})
    assert InterPodAffinity().score(pod("p", affinity=near), cache.nodes, cache) == [100, 0]
