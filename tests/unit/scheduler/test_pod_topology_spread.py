"""How evenly pods must and should be spread."""

from typing import Any

import pytest

from support.objects.scheduling import cluster, node, pod
from wherry.scheduler.cache.cache import SchedulerCache
from wherry.scheduler.cache.node_info import PodInfo
from wherry.scheduler.plugins.pod_topology_spread import NO_LABEL, SKEWED, PodTopologySpread

HOST = "kubernetes.io/hostname"
ZONE = "zone"
PLUGIN = PodTopologySpread()
APP = {"app": "web"}
ZONES = {"a1": "a", "a2": "a", "b1": "b", "b2": "b"}


def constraint(key: str, **more: Any) -> dict[str, Any]:
    return {
        "topologyKey": key,
        "maxSkew": 1,
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": APP},
    } | more


def place(zones: dict[str, str], counts: dict[str, int], **more: Any) -> SchedulerCache:
    """Build nodes in their zones with so many pods of the app each."""
    nodes = [node(name, labels={"zone": zone}) for name, zone in zones.items()]
    pods = {n: [pod(f"{n}-{i}", labels=APP, **more) for i in range(c)] for n, c in counts.items()}
    return cluster(nodes, pods)


def spread(*constraints: dict[str, Any], **more: Any) -> PodInfo:
    return pod("p", labels=APP, topologySpreadConstraints=list(constraints), **more)


def verdicts(info: PodInfo, cache: SchedulerCache) -> dict[str, str]:
    fits = PLUGIN.pre_filter(info, cache)
    found = {n.name: fits(n) if fits else None for n in cache.nodes}
    return {name: no.reasons[0] if no else "" for name, no in found.items()}


def fitting(info: PodInfo, cache: SchedulerCache) -> list[str]:
    return [name for name, why in verdicts(info, cache).items() if not why]


@pytest.mark.parametrize(
    ("counts", "constraints", "want"),
    [
        pytest.param({"a1": 1, "a2": 1, "b1": 1}, [ZONE], ["b1", "b2"], id="zones 2:1"),
        pytest.param({"a1": 1, "a2": 1, "b1": 1}, [HOST], ["b2"], id="nodes 1:1:1:0"),
        pytest.param({"a1": 1, "a2": 1, "b1": 1}, [ZONE, HOST], ["b2"], id="both"),
        pytest.param({"a1": 1, "b1": 1}, [ZONE], ["a1", "a2", "b1", "b2"], id="even"),
        pytest.param({"a1": 2, "b1": 1, "b2": 2}, [ZONE, HOST], ["a2"], id="one is left"),
        pytest.param({"a1": 2, "a2": 1, "b1": 2, "b2": 2}, [ZONE, HOST], ["a2"], id="fuller nodes"),
    ],
)
def test_no_domain_gets_ahead_by_more_than_the_skew(
    counts: dict[str, int], constraints: list[str], want: list[str]
) -> None:
    info = spread(*(constraint(key) for key in constraints))
    assert fitting(info, place(ZONES, counts)) == want


def test_constraints_that_contradict_each_other_leave_no_node() -> None:
    cache = place({"a1": "a", "a2": "a", "b1": "b"}, {"a1": 2, "a2": 1, "b1": 2})
    info = spread(constraint(ZONE), constraint(HOST))
    assert verdicts(info, cache) == {"a1": SKEWED, "a2": SKEWED, "b1": SKEWED}


def test_a_larger_skew_allows_more() -> None:
    cache = place(ZONES, {"a1": 2})
    assert fitting(spread(constraint(ZONE, maxSkew=2)), cache) == ["b1", "b2"]
    assert fitting(spread(constraint(ZONE, maxSkew=3)), cache) == ["a1", "a2", "b1", "b2"]


def test_node_without_the_topology_label_is_rejected_and_not_counted() -> None:
    cache = place(ZONES, {"a1": 1})
    cache.set_node(node("bare"))
    assert verdicts(spread(constraint(ZONE)), cache)["bare"] == NO_LABEL
    cache.set_pod(pod("x", labels=APP), "bare")
    assert fitting(spread(constraint(ZONE)), cache) == ["b1", "b2"]


def test_fewer_domains_than_min_domains_makes_the_global_minimum_zero() -> None:
    cache = place(ZONES, {"a1": 1, "b1": 1})
    assert fitting(spread(constraint(ZONE, minDomains=2)), cache) == list(ZONES)
    assert fitting(spread(constraint(ZONE, minDomains=3)), cache) == []


def test_node_affinity_policy_decides_whether_excluded_nodes_count() -> None:
    cache = place(ZONES | {"c1": "c"}, {"a1": 1, "b1": 1})
    only = {
        "nodeSelectorTerms": [
            {"matchExpressions": [{"key": "zone", "operator": "NotIn", "values": ["c"]}]}
        ]
    }
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": only}}
    assert fitting(spread(constraint(ZONE), affinity=affinity), cache) == [*ZONES, "c1"]
    ignoring = constraint(ZONE, nodeAffinityPolicy="Ignore")
    assert fitting(spread(ignoring, affinity=affinity), cache) == ["c1"]


def test_node_taints_policy_decides_whether_tainted_nodes_count() -> None:
    cache = place(ZONES, {"a1": 1, "b1": 1})
    taint = {"key": "k", "effect": "NoSchedule"}
    cache.set_node(node("c1", labels={"zone": "c"}, taints=[taint]))
    assert fitting(spread(constraint(ZONE)), cache) == ["c1"]
    honoring = constraint(ZONE, nodeTaintsPolicy="Honor")
    assert fitting(spread(honoring), cache) == [*ZONES, "c1"]  # TaintToleration rejects c1
    tolerant = spread(honoring, tolerations=[{"operator": "Exists"}])
    assert fitting(tolerant, cache) == ["c1"]


def test_other_namespaces_and_pods_that_the_selector_misses_do_not_count() -> None:
    cache = place(ZONES, {"a1": 1}, namespace="other")
    cache.set_pod(pod("x", labels={"app": "db"}), "b1")
    assert fitting(spread(constraint(ZONE)), cache) == list(ZONES)
    nothing = constraint(ZONE)
    del nothing["labelSelector"]
    assert fitting(spread(nothing), place(ZONES, {"a1": 5})) == list(ZONES)


def test_pod_not_matching_its_own_selector_does_not_add_to_the_skew() -> None:
    cache = place(ZONES, {"a1": 1})
    stranger = pod("p", topologySpreadConstraints=[constraint(ZONE)])
    assert fitting(stranger, cache) == list(ZONES)


def test_soft_constraints_rank_and_never_reject() -> None:
    soft = spread(constraint(ZONE, whenUnsatisfiable="ScheduleAnyway"))
    cache = place(ZONES, {"a1": 2, "b1": 1})
    cache.set_node(node("bare"))
    assert fitting(soft, cache) == [*ZONES, "bare"]
    # raw: a 2 * ln 4 = 3, b 1 * ln 4 = 1; "bare" takes no part
    assert PLUGIN.score(soft, cache.nodes, cache) == [33, 33, 100, 100, 0]
    assert PLUGIN.score(spread(constraint(ZONE)), cache.nodes, cache) is None


def test_nodes_with_the_same_hostname_label_are_scored_apart() -> None:
    twins = [node(name, labels={HOST: "same"}) for name in "ab"]
    cache = cluster(twins, {"a": [pod("x", labels=APP)]})
    soft = spread(constraint(HOST, whenUnsatisfiable="ScheduleAnyway"))
    assert PLUGIN.score(soft, cache.nodes, cache) == [0, 100]


def test_an_empty_selector_counts_no_pods() -> None:
    empty = spread(constraint(ZONE, labelSelector={}))
    assert fitting(empty, place(ZONES, {"a1": 5})) == list(ZONES)
