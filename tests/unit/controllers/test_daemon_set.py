"""DaemonSet decisions: which nodes get a pod, which pods go, and one step of an update."""

from dataclasses import dataclass, field
from typing import Any

import pytest

from support.objects.sets import brief, node, owned, revision, status_of
from support.objects.workloads import NOW, Json, meta, pod, template, view
from wherry.api.kinds import DAEMON_SET
from wherry.api.objects import Node, Pod
from wherry.api.times import format_time
from wherry.control.framework import Action, Create
from wherry.controllers.daemon_set.controller import (
    FailedPodBackoff,
    reconcile,
    revision_hash_label,
)
from wherry.controllers.daemon_set.pod import (
    NodeFit,
    build_daemon_pod,
    compile_node_fit,
    target_node,
)
from wherry.controllers.views import DaemonSet

OLD = revision(DAEMON_SET, 1, "nginx:1")
NEW = revision(DAEMON_SET, 2, "nginx:2")
NODES = [node(f"n{i}") for i in (1, 2, 3)]
UNREACHABLE = [("node.kubernetes.io/unreachable", e) for e in ("NoSchedule", "NoExecute")]


def daemon_set(image: str = "nginx:2", status: Json | None = None, **spec: Any) -> DaemonSet:
    whole = {"selector": {"matchLabels": {"app": "web"}}, "template": template(image), **spec}
    return view(DaemonSet, {"metadata": meta("web"), "spec": whole, "status": status or {}})


def rolling(**bounds: int | str) -> Json:
    return {"type": "RollingUpdate", "rollingUpdate": bounds}


def new(name: str, on: str, **fields: Any) -> Pod:
    return owned("DaemonSet", name, revision_hash_label(NEW), node=on, **fields)


def old(name: str, on: str, **fields: Any) -> Pod:
    return owned("DaemonSet", name, revision_hash_label(OLD), node=on, **fields)


def waiting(name: str, meant_for: str) -> Pod:
    """Return a pod that no scheduler has bound."""
    made = build_daemon_pod(daemon_set(), meant_for, revision_hash_label(NEW))
    return view(Pod, {**made, "metadata": {**made["metadata"], **meta(name)}})


GOING = {"deletionTimestamp": format_time(NOW)}


@dataclass(frozen=True)
class Case:
    id: str
    pods: tuple[Pod, ...]
    want: list[object]
    spec: Json = field(default_factory=dict)
    nodes: tuple[Node, ...] = tuple(NODES)


POD_CREATED = ("create", "Pod", "")
SURGE = {"updateStrategy": rolling(maxSurge=1, maxUnavailable=0)}
CASES = [
    Case("a pod for each node", (), [POD_CREATED] * 3),
    Case("steady", (new("a", "n1"), new("b", "n2"), new("c", "n3")), []),
    Case(
        "a pod that waits for its node counts",
        (waiting("a", "n1"), new("b", "n2"), new("c", "n3")),
        [],
    ),
    Case(
        "the next pod of a node waits until the last is gone",
        (new("a", "n1", **GOING), new("b", "n2"), new("c", "n3")),
        [],
    ),
    Case(
        "or has ended",
        (new("a", "n1", phase="Succeeded", **GOING), new("b", "n2"), new("c", "n3")),
        [POD_CREATED],
    ),
    Case(
        "of two pods on a node the oldest stays",
        (
            new("a", "n1"),
            new("b", "n1", creationTimestamp=format_time(NOW - 90)),
            new("c", "n2"),
            new("d", "n3"),
        ),
        [("delete", "a")],
    ),
    Case(
        "a pod whose node is gone before it was bound goes",
        (waiting("a", "n9"), new("b", "n2", phase="Running")),
        [("delete", "a")],
        nodes=(NODES[1],),
    ),
    Case(
        "a node that no longer fits loses its pod, one with NoSchedule keeps it",
        (new("a", "n1"), new("b", "n2")),
        [("delete", "a")],
        nodes=(node("n1", ("k", "NoExecute")), node("n2", ("k", "NoSchedule"))),
    ),
    Case(
        "a silent node keeps its pod",
        (new("a", "n1"),),
        [],
        nodes=(node("n1", *UNREACHABLE),),
    ),
    Case(
        "ended pods are replaced",
        (new("a", "n1", phase="Failed"), new("b", "n2", phase="Succeeded"), new("c", "n3")),
        ["FailedDaemonPod", "SucceededDaemonPod", ("delete", "a"), ("delete", "b")],
    ),
    Case(
        "an update deletes as many as may be unavailable",
        (old("a", "n1"), old("b", "n2"), old("c", "n3")),
        [("delete", "a")],
    ),
    Case(
        "percentages round up",
        (old("a", "n1"), old("b", "n2"), old("c", "n3")),
        [("delete", "a"), ("delete", "b")],
        {"updateStrategy": rolling(maxUnavailable="34%")},
    ),
    Case(
        "an update waits for a new pod",
        (new("a", "n1", ready=False), old("b", "n2"), old("c", "n3")),
        [],
    ),
    Case(
        "old pods that serve nobody go at once, and working ones then stay",
        (old("a", "n1"), old("b", "n2", ready=False), old("c", "n3", ready=False)),
        [("delete", "b"), ("delete", "c")],
    ),
    Case(
        "a silent node does not hold an update up, and its pod stays as it is",
        (old("a", "n1", ready=False), old("b", "n2")),
        [("delete", "b")],
        nodes=(node("n1", *UNREACHABLE), NODES[1]),
    ),
    *(
        Case(
            f"{what} on a NotReady node stops an update with {budget}",
            (*pods, old("c", "n2")),
            [],
            spec,
            nodes=(node("n1", *UNREACHABLE), NODES[1]),
        )
        for what, budget, spec, pods in (
            ("a new pod", "maxUnavailable", {}, [new("a", "n1", ready=False)]),
            ("a terminating pod", "maxUnavailable", {}, [old("a", "n1", **GOING)]),
            ("a new pod", "maxSurge", SURGE, [new("a", "n1", ready=False)]),
            ("a surge", "maxSurge", SURGE, [old("a", "n1"), new("b", "n1", ready=False)]),
        )
    ),
    Case(
        "an available new pod on a tainted node does not stop an update",
        (new("a", "n1"), old("b", "n2")),
        [("delete", "b")],
        nodes=(node("n1", ("k", "NoSchedule")), NODES[1]),
    ),
    *(
        Case(
            f"an old pod on a tainted node {what}, with {budget}",
            pods,
            want,
            spec,
            nodes=(node("n1", ("k", "NoSchedule")), NODES[1]),
        )
        for budget, spec in (("maxUnavailable", {}), ("maxSurge", SURGE))
        for what, pods, want in (
            ("is removed", (old("a", "n1"), new("b", "n2")), [("delete", "a")]),
            ("outlasts a stuck update", (old("a", "n1"), new("b", "n2", ready=False)), []),
            (
                "goes at once if unready",
                (old("a", "n1", ready=False), new("b", "n2", ready=False)),
                [("delete", "a")],
            ),
        )
    ),
    Case(
        "OnDelete waits for a person",
        (old("a", "n1"), old("b", "n2"), old("c", "n3")),
        [],
        {"updateStrategy": {"type": "OnDelete"}},
    ),
    Case(
        "a surge creates beside the old pod",
        (old("a", "n1"), old("b", "n2"), old("c", "n3")),
        [POD_CREATED],
        SURGE,
    ),
    Case(
        "during a surge both stay until the new one is available",
        (old("a", "n1"), new("b", "n1", ready=False), old("c", "n2"), old("d", "n3")),
        [],
        SURGE,
    ),
    Case(
        "then the old one goes",
        (old("a", "n1"), new("b", "n1"), old("c", "n2"), old("d", "n3")),
        [("delete", "a")],
        SURGE,
    ),
    Case(
        "a surge does not wait for a pod that is going",
        (new("a", "n1", **GOING), new("c", "n2"), new("d", "n3")),
        [POD_CREATED],
        SURGE,
    ),
]


def decide(ds: DaemonSet, *pods: Pod, nodes: tuple[Node, ...] = tuple(NODES), **more: Any) -> Any:
    return reconcile(ds, pods, nodes, [OLD, NEW], now=NOW, **more)


@pytest.mark.parametrize("case", CASES, ids=lambda c: c.id)
def test_daemon_pods_are_created_and_deleted_to_match_nodes(case: Case) -> None:
    actions = decide(daemon_set(**case.spec), *case.pods, nodes=case.nodes).actions
    assert brief(actions) == case.want


def test_status_counters_are_computed_from_pods_and_nodes() -> None:
    pods = new("a", "n1"), old("b", "n2", ready=False), new("c", "n4")
    tainted = node("n4", ("k", "NoSchedule"))
    counted = status_of(decide(daemon_set(), *pods, nodes=(*NODES, tainted)).actions)
    assert counted == {
        "observedGeneration": 1,
        "desiredNumberScheduled": 3,
        "currentNumberScheduled": 2,
        "numberMisscheduled": 1,
        "numberReady": 1,
        "updatedNumberScheduled": 1,
        "numberAvailable": 1,
        "numberUnavailable": 2,
    }


def test_stale_cache_updates_only_status_and_not_observed_generation() -> None:
    actions = decide(daemon_set(), current=False).actions
    assert brief(actions) == []
    assert "observedGeneration" not in status_of(actions)


def test_a_daemon_set_that_is_being_deleted_is_left_alone() -> None:
    ds = view(DaemonSet, {"metadata": meta("web", **GOING)})
    assert decide(ds).actions == ()


def test_controller_revision_is_created_before_any_pod() -> None:
    ds = daemon_set("nginx:3")
    actions = reconcile(ds, [], NODES, [OLD, NEW], now=NOW).actions
    [(verb, kind, name)] = brief(actions)  # type: ignore[misc]
    assert (verb, kind) == ("create", "ControllerRevision")
    taken = reconcile(ds, [], NODES, [OLD, NEW], now=NOW, name_taken=True).actions
    assert (brief(taken), status_of(taken)["collisionCount"]) == ([], 1)
    again = daemon_set("nginx:3", status={"collisionCount": 1})
    [(_, _, other)] = brief(reconcile(again, [], NODES, [OLD, NEW], now=NOW).actions)  # type: ignore[misc]
    assert other != name


def test_revisions_beyond_the_history_limit_are_deleted_unless_in_use() -> None:
    ds = daemon_set(revisionHistoryLimit=0, updateStrategy={"type": "OnDelete"})
    pods = [new("b", "n2"), new("c", "n3")]
    assert brief(decide(ds, old("a", "n1"), *pods).actions) == []
    assert brief(decide(ds, new("a", "n1"), *pods).actions) == [("delete", OLD.metadata.name)]


def test_a_revision_that_pods_use_counts_towards_the_limit() -> None:
    ds = daemon_set(revisionHistoryLimit=1, updateStrategy={"type": "OnDelete"})
    oldest = revision(DAEMON_SET, 0, "nginx:0")
    pods = [old("a", "n1"), new("b", "n2"), new("c", "n3")]
    actions = reconcile(ds, pods, NODES, [oldest, OLD, NEW], now=NOW).actions
    assert brief(actions) == [("delete", oldest.metadata.name)]


def test_new_pod_is_available_only_after_min_ready_seconds() -> None:
    ds = daemon_set(minReadySeconds=60)
    young = new("a", "n1", ready_for_s=50)
    result = decide(ds, young, old("b", "n2"), new("c", "n3", ready_for_s=90))
    assert brief(result.actions) == [("delete", "b")]  # it is no more available than `a`
    assert result.again_s == pytest.approx(10)


def test_failed_pod_is_replaced_with_exponential_backoff() -> None:
    failed = new("a", "n1", phase="Failed")
    others = (new("b", "n2"), new("c", "n3"))
    held = decide(daemon_set(), failed, *others, wait_s=lambda _: 8.0)
    assert (brief(held.actions), held.again_s) == ([], 8.0)
    backoff = FailedPodBackoff()
    key = ("web", "n1")
    now = NOW
    waits = []
    for _ in range(12):
        waits.append(wait_s := backoff.remaining_s(key, now))
        now += max(0, wait_s)
        backoff.record_replacement(key, now)
    assert waits == [0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 900]
    backoff.record_replacement(("web", "n2"), now + 1800)
    assert backoff.remaining_s(key, now + 1800) == 0


def test_daemon_pod_gets_node_affinity_and_default_tolerations() -> None:
    own = [
        {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute"}
        | {"tolerationSeconds": 300},
        {"key": "gpu", "operator": "Exists"},
    ]
    prefer = {"preferredDuringSchedulingIgnoredDuringExecution": []}
    with_spec = template()
    with_spec["spec"] |= {"tolerations": own, "affinity": {"nodeAffinity": prefer}}
    made = build_daemon_pod(daemon_set(template=with_spec), "n7", "abc")
    assert made["metadata"]["labels"] == {"app": "web", "controller-revision-hash": "abc"}
    assert made["metadata"]["generateName"] == "web-"
    assert target_node(view(Pod, made)) == "n7"
    assert (
        "preferredDuringSchedulingIgnoredDuringExecution"
        in made["spec"]["affinity"]["nodeAffinity"]
    )
    tolerated = {(t["key"], t.get("effect")): t for t in made["spec"]["tolerations"]}
    assert {key for key, _ in tolerated} == {
        "gpu",
        *(
            f"node.kubernetes.io/{name}"
            for name in (
                "not-ready",
                "unreachable",
                "disk-pressure",
                "memory-pressure",
                "pid-pressure",
                "unschedulable",
            )
        ),
    }
    assert "tolerationSeconds" not in tolerated["node.kubernetes.io/unreachable", "NoExecute"]


TERM = {
    "nodeSelectorTerms": [
        {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}
    ]
}


@pytest.mark.parametrize(
    ("spec", "at", "want"),
    [
        ({}, node("n1"), NodeFit(wanted=True, may_stay=True)),
        ({"nodeName": "n2"}, node("n1"), NodeFit(wanted=False, may_stay=False)),
        ({"nodeSelector": {"disk": "ssd"}}, node("n1"), NodeFit(wanted=False, may_stay=False)),
        (
            {"nodeSelector": {"disk": "ssd"}},
            node("n1", disk="ssd"),
            NodeFit(wanted=True, may_stay=True),
        ),
        (
            {
                "affinity": {
                    "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": TERM}
                }
            },
            node("n2"),
            NodeFit(wanted=False, may_stay=False),
        ),
        ({}, node("n1", ("k", "PreferNoSchedule")), NodeFit(wanted=True, may_stay=True)),
        (
            {},
            node("n1", ("node.kubernetes.io/network-unavailable", "NoSchedule")),
            NodeFit(wanted=False, may_stay=True),
        ),
        (
            {"hostNetwork": True},
            node("n1", ("node.kubernetes.io/network-unavailable", "NoSchedule")),
            NodeFit(wanted=True, may_stay=True),
        ),
        ({}, node("n1", ("node.kubernetes.io/unschedulable", "NoSchedule")), NodeFit(True, True)),
    ],
)
def test_node_eligibility_is_computed_from_the_pod_template(
    spec: Json, at: Node, want: NodeFit
) -> None:
    assert compile_node_fit({"spec": spec})(at) == want


def test_at_most_250_pods_are_created_per_reconcile() -> None:
    many = tuple(node(f"n{i:04}") for i in range(600))
    actions: list[Action] = decide(daemon_set(), nodes=many).actions
    assert sum(isinstance(action, Create) for action in actions) == 250


def test_pod_without_node_name_or_affinity_has_no_target_node() -> None:
    adopted = pod("x", node="")
    assert target_node(adopted) == ""
