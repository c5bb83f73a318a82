"""Why a pod fits nowhere, and the smallest change that would let it run."""

from collections.abc import Iterable, Mapping
from random import Random
from typing import Any

import pytest

from support.objects.scheduling import cluster, node, pod
from wherry.scheduler.cache.cache import SchedulerCache
from wherry.scheduler.cache.node_info import PodInfo
from wherry.scheduler.core import Bind, Unschedulable, schedule
from wherry.scheduler.explain.minimal_change_search import propose_changes
from wherry.scheduler.explain.rejection_details import find_obstacles
from wherry.scheduler.explain.verdicts import node_verdicts
from wherry.scheduler.plugins.default import DEFAULT_PROFILE

GPU = {"key": "dedicated", "value": "gpu", "effect": "NoSchedule"}
GONE = {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}
MASTER = {"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}
APART = {
    "podAntiAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": [
            {
                "topologyKey": "kubernetes.io/hostname",
                "labelSelector": {"matchLabels": {"app": "db"}},
            }
        ]
    }
}
DISKS = {
    "nodeAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [
                {"matchExpressions": [{"key": "disk", "operator": "In", "values": ["ssd", "nvme"]}]}
            ]
        }
    }
}
ZONES = [
    {
        "topologyKey": "zone",
        "maxSkew": 1,
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": "db"}},
    }
]
DB = {"app": "db"}


def answer(cache: SchedulerCache, info: PodInfo) -> tuple[dict[str, str], list[str]]:
    """Return what is in the way on each node, and the proposals."""
    found = {}
    for verdict in node_verdicts(info, cache, DEFAULT_PROFILE):
        on = cache.node(verdict.node)
        assert on is not None
        found[verdict.node] = [
            obstacle
            for no in verdict.rejections
            for obstacle in find_obstacles(info, on, cache, no)
        ]
    texts = {
        name: "; ".join(f"{o.what}: {o.number}" if o.number else o.what for o in each)
        for name, each in found.items()
    }
    plans = propose_changes(info, cache, DEFAULT_PROFILE, found)
    return texts, [f"{plan.text} -> {plan.node}" for plan in plans]


@pytest.mark.parametrize(
    ("nodes", "there", "wanted", "obstacle", "proposals"),
    [
        pytest.param(
            [node("a", cpu="4"), node("b", cpu="2")],
            {"a": [pod("x", cpu="3")], "b": [pod("y", cpu="1500m")]},
            pod("p", cpu="1500m"),
            "insufficient cpu: requests 1.5, 1 of 4 free",
            ["lower the CPU request from 1.5 to 1 -> a", "add a node like a -> "],
            id="the node that lacks least",
        ),
        pytest.param(
            [node("a", memory="1Gi")],
            {},
            pod("p", memory="1100Mi", cpu="5"),
            "insufficient cpu: requests 5, 4 of 4 free; "
            "insufficient memory: requests 1.07Gi, 1Gi of 1Gi free",
            [
                (
                    "lower the CPU request from 5 to 4 and lower the memory request from 1.07Gi to "
                    "1023Mi -> a"
                )
            ],
            id="two resources, and no new node would have them",
        ),
        pytest.param(
            [node("a", taints=[GPU]), node("b", taints=[MASTER]), node("c", taints=[GONE])],
            {},
            pod("p"),
            "untolerated taint dedicated=gpu:NoSchedule",
            [
                "add a toleration for taint dedicated=gpu:NoSchedule -> a",
                "add a node like c -> ",
                "add a toleration for taint node-role.kubernetes.io/control-plane:NoSchedule -> b",
            ],
            id="taints, by what they mean",
        ),
        pytest.param(
            [node("a", taints=[GONE])],
            {},
            pod("p"),
            "untolerated taint node.kubernetes.io/unreachable:NoExecute",
            ["add a node like a -> ", "wait until node a answers again -> a"],
            id="nobody should tolerate a dead node",
        ),
        pytest.param(
            [
                node(
                    "a",
                    unschedulable=True,
                    taints=[{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}],
                )
            ],
            {},
            pod("p"),
            "node is cordoned; node is cordoned",
            ["uncordon node a -> a", "add a node like a -> "],
            id="cordoned",
        ),
        pytest.param(
            [node("a", labels={"disk": "hdd"}), node("b", labels={"disk": "ssd"})],
            {},
            pod("p", nodeSelector={"disk": "sssd"}),
            "node label disk=sssd is missing: nodes have disk=hdd, ssd",
            ["change nodeSelector disk=sssd to ssd -> b"],
            id="a misspelt label",
        ),
        pytest.param(
            [
                node("a", labels={"rack": "rack-1"}, unschedulable=True),
                node("b", labels={"rack": "rack-2"}),
            ],
            {},
            pod("p", nodeSelector={"rack": "rack-1"}),
            "node is cordoned",
            [
                "uncordon node a -> a",
                "provide a node like b with the label rack=rack-1 -> b",
                "add a node like a -> ",
            ],
            id="a label that a node has is not misspelt",
        ),
        pytest.param(
            [node("a", labels={"disk": "hdd"})],
            {},
            pod("p", nodeSelector={"disk": "nvme"}),
            "node label disk=nvme is missing: nodes have disk=hdd",
            ["provide a node like a with the label disk=nvme -> a"],
            id="a label that no node has",
        ),
        pytest.param(
            [node("a")],
            {},
            pod("p", affinity=DISKS),
            "node label disk in (ssd, nvme) is missing: no node has the label disk",
            ["provide a node like a with the label disk=ssd -> a"],
            id="node affinity",
        ),
        pytest.param(
            [node("a")],
            {},
            pod("p", nodeSelector={"kubernetes.io/hostname": "z"}),
            "node label kubernetes.io/hostname=z is missing: nodes have kubernetes.io/hostname=a",
            ["stop requiring the node label kubernetes.io/hostname=z -> a"],
            id="a label that must not lie",
        ),
        pytest.param(
            [node("a")],
            {"a": [pod("x", host_port=80)]},
            pod("p", host_port=80),
            "host port 80 is taken: by pod default/x",
            ["use a hostPort other than 80 -> a", "add a node like a -> "],
            id="host port",
        ),
        pytest.param(
            [node("a", pods=1)],
            {"a": [pod("x")]},
            pod("p"),
            "too many pods: 1 of at most 1 run there",
            ["remove one pod from node a -> a", "add a node like a -> "],
            id="too many pods",
        ),
        pytest.param(
            [node("a")],
            {"a": [pod("x", labels=DB)]},
            pod("p", labels=DB, affinity=APART),
            "podAntiAffinity keeps it away from pods app=db by kubernetes.io/hostname: "
            "such as default/x",
            [
                "add a node like a -> ",
                "make podAntiAffinity preferred instead of required -> a",
            ],
            id="anti-affinity of its own",
        ),
        pytest.param(
            [node("a")],
            {"a": [pod("x", labels=DB, affinity=APART)]},
            pod("p", labels=DB, affinity=APART),
            "podAntiAffinity keeps it away from pods app=db by kubernetes.io/hostname: "
            "such as default/x",
            ["add a node like a -> "],
            id="both keep apart, so that one change is not enough",
        ),
        pytest.param(
            [node("a")],
            {"a": [pod("x", affinity=APART)]},
            pod("p", labels=DB),
            "podAntiAffinity of a pod there: of default/x",
            ["add a node like a -> "],
            id="anti-affinity of another pod",
        ),
        pytest.param(
            [node("a", labels={"zone": "1"}), node("b", labels={"zone": "2"}, cpu="1")],
            {"a": [pod("x", labels=DB)]},
            pod("p", labels=DB, cpu="2", topologySpreadConstraints=ZONES),
            "too many matching pods in the same zone: maxSkew is 1, the node is in 1",
            [
                "lower the CPU request from 2 to 1 -> b",
                "set whenUnsatisfiable to ScheduleAnyway in the constraint on zone -> a",
            ],
            id="spread constraint",
        ),
    ],
)
def test_unschedulable_pod_gets_its_obstacle_and_proposed_fixes(
    nodes: Iterable[Any],
    there: Mapping[str, Iterable[PodInfo]],
    wanted: PodInfo,
    obstacle: str,
    proposals: list[str],
) -> None:
    cache = cluster(nodes, there)
    texts, plans = answer(cache, wanted)
    assert texts["a"] == obstacle
    assert plans == proposals
    cache.check_invariants()
    assert answer(cache, wanted) == (texts, plans), "to ask changes nothing"


def test_the_explanation_agrees_with_the_decision() -> None:
    rng = Random(1)
    fitted = 0
    for _ in range(300):
        given = [
            node(
                name,
                cpu=rng.choice("124"),
                labels=rng.choice([{}, {"disk": "ssd"}]),
                taints=rng.choice([(), (), (GPU,), (GONE,)]),
                unschedulable=rng.random() < 0.2,
            )
            for name in "abcd"[: rng.randrange(5)]
        ]
        cpu = rng.choice(["", "1500m", "3"])
        selector = rng.choice([{}, {"disk": "ssd"}])
        info = pod("p", cpu=cpu, nodeSelector=selector)
        cache = cluster(given)
        verdicts = node_verdicts(info, cache, DEFAULT_PROFILE)
        match schedule(info, cache, DEFAULT_PROFILE):
            case Bind(node=name):
                fitted += 1
                totals = {v.node: v.total_score for v in verdicts if v.fits}
                assert totals[name] == max(totals.values()) == verdicts[0].total_score
            case Unschedulable(rejections=rejections):
                assert {v.node: v.rejections[0] for v in verdicts} == rejections
    assert 50 < fitted < 250
