"""Which waiting pods a change wakes: all that it helps, and few others."""

from typing import Any

import pytest

from support.objects.scheduling import cluster, node, pod
from wherry.scheduler.cache.node_info import PodInfo
from wherry.scheduler.framework import Profile
from wherry.scheduler.plugins.default import DEFAULT_PROFILE
from wherry.scheduler.plugins.pod_topology_spread import PodTopologySpread
from wherry.scheduler.queueing_hints import are_pods_related, offer_node_to_waiting_pods
from wherry.scheduler.views import TopologySpreadConstraint

HOST = "kubernetes.io/hostname"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


def named(pods: list[PodInfo]) -> list[str]:
    return [info.pod.metadata.name for info in pods]


def woken(
    waiting: list[list[PodInfo]], *there: PodInfo, nominated: tuple[str, ...] = ()
) -> list[str]:
    """Return whom a node of 4 cpu wakes that has these pods."""
    cache = cluster([node("n")], {"n": there})
    fit, evict, _ = offer_node_to_waiting_pods(
        waiting, cache.nodes[0], cache, lambda _: DEFAULT_PROFILE, nominated
    )
    cache.check_invariants()
    assert len(cache.nodes[0].pods) == len(there)
    return named(fit + evict)


def test_node_event_requeues_only_as_many_pods_as_fit() -> None:
    many = [pod(f"p{n}", cpu="1500m") for n in range(100)]
    assert woken([many]) == ["p0", "p1"]
    assert woken([many], pod("q", cpu="1")) == ["p0", "p1"]
    assert woken([many], pod("q", cpu="3")) == []


def test_high_priority_pods_are_requeued_first_and_small_ones_fill_the_rest() -> None:
    low = [pod("low", cpu="3")]
    small = [pod(f"s{n}", cpu="500m") for n in range(9)]
    high = [pod("high", cpu="3", priority=9)]
    assert woken([low, small, high]) == ["high", "s0", "s1"]


def test_pods_that_could_preempt_are_requeued_unless_already_nominated() -> None:
    high = [pod("h1", cpu="3", priority=9), pod("h2", cpu="3", priority=9)]
    assert woken([high], pod("q", cpu="3")) == ["h1", "h2"]
    assert woken([high], pod("q", cpu="3"), nominated=("pod-h1",)) == ["h2"]
    assert woken([high], pod("q", cpu="3", priority=9)) == []


def rule(labels: dict[str, str]) -> dict[str, Any]:
    return {REQUIRED: [{"topologyKey": HOST, "labelSelector": {"matchLabels": labels}}]}


X = {"app": "x"}


@pytest.mark.parametrize(
    ("waiting", "other", "want"),
    [
        (pod("p", affinity={"podAffinity": rule(X)}), pod("q", labels=X), True),
        (pod("p", affinity={"podAntiAffinity": rule(X)}), pod("q", labels=X), True),
        (pod("p", affinity={"podAffinity": rule(X)}), pod("q"), False),
        (pod("p", labels=X), pod("q", affinity={"podAntiAffinity": rule(X)}), True),
        (pod("p"), pod("q", affinity={"podAntiAffinity": rule(X)}), False),
        (
            pod("p", topologySpreadConstraints=[{"labelSelector": {"matchLabels": X}}]),
            pod("q", labels=X),
            True,
        ),
        (
            pod("p", topologySpreadConstraints=[{"labelSelector": {"matchLabels": X}}]),
            pod("q", labels=X, namespace="other"),
            False,
        ),
    ],
)
def test_pod_event_is_relevant_to_pods_with_matching_affinity_or_spread(
    waiting: PodInfo, other: PodInfo, want: bool
) -> None:
    assert are_pods_related(waiting, other, cluster([]), DEFAULT_PROFILE) is want


@pytest.mark.parametrize(("owner", "want"), [("rs", True), ("other", False)])
def test_default_spread_constraints_make_same_owner_pod_events_relevant(
    owner: str, want: bool
) -> None:
    plugin = PodTopologySpread(defaults=[TopologySpreadConstraint(topology_key=HOST)])
    profile = Profile([plugin], [])
    assert (
        are_pods_related(pod("p", owner="rs"), pod("q", owner=owner), cluster([]), profile) is want
    )
