"""Shared results and sets of nodes place pods as the plain plugins do, node by node."""

from collections.abc import Iterator
from dataclasses import replace
from random import Random
from typing import Any

import msgspec
import pytest

from support.objects.scheduling import cluster, node_object, pod, pod_object
from wherry.scheduler.cache.cache import SchedulerCache
from wherry.scheduler.cache.node_info import PodInfo
from wherry.scheduler.cache.node_set import from_positions, partition
from wherry.scheduler.core import Bind, schedule
from wherry.scheduler.equivalence import EquivalenceCache
from wherry.scheduler.explain.verdicts import node_verdicts
from wherry.scheduler.framework import SetScorePlugin
from wherry.scheduler.plugins.default import DEFAULT_PROFILE
from wherry.scheduler.views import Node, Pod

ZONE = "topology.kubernetes.io/zone"
HOST = "kubernetes.io/hostname"


def random_node(chance: Random, name: str) -> Node:
    taint = {"key": "k", "effect": chance.choice(["NoSchedule", "PreferNoSchedule"])}
    made = node_object(
        name,
        cpu=chance.choice(["2", "4", "7"]),
        memory=chance.choice(["4Gi", "9Gi"]),
        pods=chance.choice([3, 110]),
        labels={ZONE: chance.choice("abc")} if chance.random() < 0.8 else {},
        taints=[taint] if chance.random() < 0.2 else [],
        unschedulable=chance.random() < 0.1,
        images=[
            {"names": [f"{app}:latest"], "sizeBytes": chance.choice([0, 300, 900]) << 20}
            for app in chance.sample("xy", chance.randint(0, 2))
        ],
    )
    if chance.random() < 0.1:
        del made["metadata"]["labels"][HOST]
    return msgspec.convert(made, Node)


def random_pod(chance: Random, name: str) -> PodInfo:
    app = chance.choice("xyz")
    selector = {"labelSelector": {"matchLabels": {"app": app}}}
    required = {
        "requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": HOST, **selector}]
    }
    constraint = {"topologyKey": ZONE, "whenUnsatisfiable": "ScheduleAnyway", **selector}
    more: dict[str, Any] = chance.choice(
        [
            *[{}] * 6,
            {"affinity": {"podAntiAffinity": required}},
            {"topologySpreadConstraints": [constraint]},
            {"topologySpreadConstraints": [constraint, constraint | {"topologyKey": HOST}]},
            {"nodeSelector": {ZONE: "a"}},
            {"tolerations": [{"operator": "Exists"}]},
            {"host_port": 80},
        ]
    )
    made = pod_object(
        name,
        cpu=chance.choice(["", "100m", "1"]),
        memory=chance.choice(["", "1Gi"]),
        labels={"app": app, "revision": name if app == "z" else chance.choice("12")},
        owner=chance.choice(["", f"rs-{app}"]),
        **more,
    )
    made["spec"]["containers"][0]["image"] = app
    made["spec"]["initContainers"] = [{"name": "i", "image": "x"}] * chance.randint(0, 1)
    return PodInfo.from_pod(msgspec.convert(made, Pod))


def history(chance: Random) -> Iterator[tuple[PodInfo, SchedulerCache]]:
    """Yield pods to place while nodes and pods come and go, also pods on missing nodes."""
    names = [f"n{n}" for n in range(chance.choice([1, 5, 30, 110]))]
    cache = cluster(random_node(chance, name) for name in names)
    bound: list[str] = []
    for serial in range(40):
        match chance.randrange(12):
            case 0:
                cache.remove_node(chance.choice(names))
            case 1 | 2:
                cache.set_node(random_node(chance, chance.choice(names)))
            case 3 if bound:
                cache.remove_pod(bound.pop(chance.randrange(len(bound))))
            case _:
                pass
        info = random_pod(chance, f"p{serial}")
        yield info, cache
        cache.set_pod(info, cache.node_of(info.uid) or chance.choice(names))
        bound.append(info.uid)
    cache.check_invariants()


@pytest.mark.parametrize("seed", range(12))
def test_equivalence_cache_changes_no_decision(seed: int) -> None:
    chance = Random(seed)
    known = EquivalenceCache()
    for info, cache in history(chance):
        given = {"start": chance.getrandbits(8), "pick": chance.getrandbits(20)}
        alone = schedule(info, cache, DEFAULT_PROFILE, **given)
        assert (
            schedule(info, cache, DEFAULT_PROFILE, alike=known.class_for_pod(info), **given)
            == alone
        )
        if isinstance(alone, Bind):
            cache.set_pod(info, alone.node)


@pytest.mark.parametrize("seed", range(8))
def test_chosen_node_is_among_the_best_scored_by_per_node_plugins(seed: int) -> None:
    chance = Random(seed)
    profile = replace(DEFAULT_PROFILE, percentage=100)
    for info, cache in history(chance):
        verdicts = node_verdicts(info, cache, profile)
        best = [v.node for v in verdicts if v.fits and v.total_score == verdicts[0].total_score]
        pick = chance.getrandbits(20)
        decision = schedule(info, cache, profile, pick=pick)
        if best:
            assert decision == Bind(best[pick % len(best)], len(cache.nodes))
        else:
            assert not isinstance(decision, Bind)


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize(
    "plugin", [p for p, _ in DEFAULT_PROFILE.set_score_plugins], ids=lambda p: p.name
)
def test_node_set_scoring_matches_per_node_scoring(plugin: SetScorePlugin, seed: int) -> None:
    chance = Random(seed)
    for info, cache in history(chance):
        some = [n for n in range(len(cache.nodes)) if chance.random() < 0.7]
        plain = plugin.score(info, [cache.nodes[n] for n in some], cache)
        want = None if plain is None else partition(zip(some, plain, strict=True))
        assert plugin.score_sets(info, from_positions(some), cache) == want


def test_equivalence_cache_evicts_the_oldest_classes() -> None:
    known = EquivalenceCache()
    first = known.class_for_pod(pod("p", cpu="1m"))
    assert known.class_for_pod(pod("q", cpu="1m", labels={"other": "labels"})) is first
    for n in range(2, 102):
        known.class_for_pod(pod("p", cpu=f"{n}m"))
    assert known.class_for_pod(pod("p", cpu="1m")) is not first
