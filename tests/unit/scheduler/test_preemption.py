"""Who has to go for a more important pod."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from support.objects.scheduling import cluster, node, pod
from wherry.scheduler.cache.cache import SchedulerCache
from wherry.scheduler.cache.node_info import PodInfo
from wherry.scheduler.cache.nomination import Nominations
from wherry.scheduler.core import Bind, Unschedulable, schedule
from wherry.scheduler.plugins.default import DEFAULT_PROFILE
from wherry.scheduler.preemption import (
    Preemption,
    PreemptionFailure,
    are_victims_terminating,
    preempt,
)
from wherry.scheduler.views import Pod, PodDisruptionBudget


def running(name: str, priority: int = 0, cpu: str = "1", since: int = 1, **more: Any) -> PodInfo:
    info = pod(name, priority=priority, cpu=cpu, **more)
    status = msgspec.structs.replace(info.pod.status, start_time=f"2026-01-01T00:00:{since:02}Z")
    return PodInfo.from_pod(msgspec.structs.replace(info.pod, status=status))


def answer(
    info: PodInfo, cache: SchedulerCache, *budgets: PodDisruptionBudget
) -> tuple[str, list[str]] | str:
    """Return node and victims, or why there are none."""
    no = schedule(info, cache, DEFAULT_PROFILE)
    assert isinstance(no, Unschedulable)
    found = preempt(info, cache, DEFAULT_PROFILE, no.rejections, budgets)
    cache.check_invariants()
    if isinstance(found, PreemptionFailure):
        return found.message
    return found.node, [victim.pod.metadata.name for victim in found.victims]


def one_node(*pods: PodInfo, **fields: Any) -> SchedulerCache:
    return cluster([node("n", **fields)], {"n": pods})


def test_fewest_victims_are_preempted_lowest_priority_first() -> None:
    cache = one_node(running("a", 5, "2"), running("b", 1), running("c", 2))
    assert answer(pod("p", priority=9, cpu="1"), cache) == ("n", ["b"])
    assert answer(pod("p", priority=9, cpu="2"), cache) == ("n", ["c", "b"])
    assert answer(pod("p", priority=9, cpu="4"), cache) == ("n", ["a", "c", "b"])


def test_youngest_pod_is_preempted_among_equal_priorities() -> None:
    cache = one_node(running("old", since=1), running("young", since=9), cpu="2")
    assert answer(pod("p", priority=9, cpu="1"), cache) == ("n", ["young"])


def test_pods_of_equal_priority_are_not_preempted() -> None:
    cache = one_node(running("a", 5, "4"))
    why = "0/1 nodes are available: 1 No preemption victims found for incoming pod."
    assert answer(pod("p", priority=5, cpu="1"), cache) == why


def test_the_message_counts_nodes_where_no_eviction_helps() -> None:
    taint = {"key": "k", "effect": "NoSchedule"}
    nodes = [node("tainted", taints=[taint]), node("small", cpu="1"), node("full")]
    cache = cluster(nodes, {"full": [running("a", 9, "3"), running("b", 0, "1")]})
    assert answer(pod("p", priority=5, cpu="2"), cache) == (
        "0/3 nodes are available: 1 Insufficient cpu, 2 Preemption is not helpful for scheduling."
    )


@pytest.mark.parametrize(
    ("on_a", "on_b", "want"),
    [
        pytest.param([running("a", 3, "4")], [running("b", 2, "4")], "b", id="lower priority"),
        pytest.param(
            [running("a", 2, "2"), running("a2", 1, "2")],
            [running("b", 2, "4")],
            "b",
            id="fewer victims",
        ),
        pytest.param(
            [running("a", 2, "4", since=1)],
            [running("b", 2, "4", since=5)],
            "b",
            id="younger victims",
        ),
    ],
)
def test_node_with_the_least_important_victims_is_chosen(
    on_a: list[PodInfo], on_b: list[PodInfo], want: str
) -> None:
    for order in ("ab", "ba"):
        cache = cluster([node(name) for name in order], {"a": on_a, "b": on_b})
        found = answer(pod("p", priority=9, cpu="4"), cache)
        assert found[0] == want


def budget(allowed: int, **status: Any) -> PodDisruptionBudget:
    obj = {
        "metadata": {"name": "web", "namespace": "default"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}},
        "status": {"disruptionsAllowed": allowed, **status},
    }
    return msgspec.convert(obj, PodDisruptionBudget)


def test_pdbs_are_respected_when_another_victim_exists() -> None:
    web = running("web", 0, "4", labels={"app": "web"})
    important = running("db", 5, "4")
    cache = cluster([node("a"), node("b")], {"a": [web], "b": [important]})
    want = pod("p", priority=9, cpu="1")
    assert answer(want, cache, budget(1)) == ("a", ["web"])
    assert answer(want, cache, budget(0)) == ("b", ["db"])
    assert answer(want, cache, budget(0, disruptedPods={"web": "t"})) == ("a", ["web"])
    cache.remove_node("b")
    assert answer(want, cache, budget(0)) == ("a", ["web"])


def test_pod_preempts_pods_that_violate_its_anti_affinity() -> None:
    rule = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "x"}}}
    terms = {"requiredDuringSchedulingIgnoredDuringExecution": [rule]}
    cache = one_node(running("x", 0, labels={"app": "x"}), running("y", 0))
    alone = pod("p", priority=9, affinity={"podAntiAffinity": terms})
    assert answer(alone, cache) == ("n", ["x"])


@given(
    st.lists(st.tuples(st.sampled_from("ab"), st.integers(0, 3), st.integers(1, 3)), max_size=8),
    st.integers(1, 4),
)
def test_victim_set_is_sufficient_and_minimal(pods: list[tuple[str, int, int]], cpu: int) -> None:
    cache = cluster([node("a", cpu="4"), node("b", cpu="6")])
    for index, (name, priority, cores) in enumerate(pods):
        cache.set_pod(running(f"p{index}", priority, str(cores), since=index), name)
    want = pod("p", priority=2, cpu=str(cpu))
    no = schedule(want, cache, DEFAULT_PROFILE)
    if isinstance(no, Bind):
        return
    found = preempt(want, cache, DEFAULT_PROFILE, no.rejections, ())
    cache.check_invariants()
    if isinstance(found, Preemption):
        assert all(victim.priority < 2 for victim in found.victims)
        for victim in found.victims:
            cache.remove_pod(victim.uid)
        assert isinstance(schedule(want, cache, DEFAULT_PROFILE), Bind)
        for victim in found.victims:
            cache.set_pod(victim, found.node)
            assert isinstance(schedule(want, cache, DEFAULT_PROFILE), Unschedulable)
            cache.remove_pod(victim.uid)


def test_new_leader_recognizes_victims_by_disruption_target_condition() -> None:
    urgent = pod("p", priority=9)
    victim = running("v")
    marked = {"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}
    status = {"conditions": [marked]}
    meta = {"name": "v", "uid": "pod-v", "deletionTimestamp": "2026-01-01T00:00:00Z"}
    ending = PodInfo.from_pod(msgspec.convert({"metadata": meta, "status": status}, Pod))
    assert are_victims_terminating(urgent, one_node(ending).node("n"), [])
    assert are_victims_terminating(urgent, one_node(victim).node("n"), ["pod-v"])
    assert not are_victims_terminating(urgent, one_node(victim).node("n"), [])
    assert not are_victims_terminating(urgent, one_node().node("n"), ["pod-v"])
    assert not are_victims_terminating(pod("q"), one_node(ending).node("n"), [])


def test_nominated_pods_reserve_room_against_equal_or_lower_priority() -> None:
    nominations = Nominations()
    low, middle, high = (pod(name, priority=p) for name, p in (("l", 1), ("m", 5), ("h", 9)))
    nominations.add(middle, "n", ["victim"])
    assert nominations.equal_or_higher_priority(low) == [(middle, "n")]
    assert (
        nominations.equal_or_higher_priority(high)
        == nominations.equal_or_higher_priority(middle)
        == []
    )
    assert nominations.lower_priority_on_node(high, "n") == [middle]
    assert (
        nominations.lower_priority_on_node(high, "other")
        == nominations.lower_priority_on_node(low, "n")
        == []
    )
    assert (nominations.node_of("pod-m"), nominations.victims_of("pod-m")) == ("n", {"victim"})
    nominations.remove("pod-m")
    assert (nominations.node_of("pod-m"), nominations.equal_or_higher_priority(low)) == ("", [])
