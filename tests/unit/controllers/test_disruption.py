"""Disruption budgets: what is expected, what is healthy, and what may be evicted now."""

from typing import Any

import pytest

from support.objects.workloads import NOW, Json, meta, owner, pod, view
from wherry.api.objects import Pod
from wherry.api.times import format_time
from wherry.control.framework import Emit, Patch, Result
from wherry.controllers.policy.disruption import DELETION_TIMEOUT_S, WorkloadScale, reconcile
from wherry.controllers.views import DisruptionBudget
from wherry.controllers.workload import pod_disruption

SELECTOR = {"matchLabels": {"app": "web"}}
SCALES = {
    "uid-rs": WorkloadScale("uid-d", 4),
    "uid-old": WorkloadScale("uid-d", 4),
    "uid-rc": WorkloadScale("uid-rc", 3),
}


def budget(status: Json | None = None, **spec: Any) -> DisruptionBudget:
    obj = {"metadata": meta("b"), "spec": {"selector": SELECTOR, **spec}, "status": status or {}}
    return view(DisruptionBudget, obj)


def pods(ready: int, broken: int = 0, *, owner_name: str = "rs") -> list[Pod]:
    return [pod(f"r{n}", owner_name=owner_name) for n in range(ready)] + [
        pod(f"b{n}", owner_name=owner_name, ready=False) for n in range(broken)
    ]


def patch_of(result: Result) -> Json:
    (found,) = [a for a in result.actions if isinstance(a, Patch)]
    assert found.subresource == "status"
    assert found.revision == "1"
    status: Json = found.body["status"]
    return status


@pytest.mark.parametrize(
    ("spec", "given", "want"),
    [  # want: expected, desired, healthy, allowed
        ({"minAvailable": 2}, pods(3), (3, 2, 3, 1)),
        ({"minAvailable": 2}, pods(2, 2), (4, 2, 2, 0)),
        ({"minAvailable": 0}, pods(3), (3, 0, 3, 3)),
        ({"minAvailable": 5}, pods(3), (3, 5, 3, 0)),
        ({"minAvailable": "50%"}, pods(4), (4, 2, 4, 2)),
        ({"minAvailable": "26%"}, pods(4), (4, 2, 4, 2)),
        ({"minAvailable": "100%"}, pods(4), (4, 4, 4, 0)),
        ({"maxUnavailable": 1}, pods(4), (4, 3, 4, 1)),
        ({"maxUnavailable": 1}, pods(3), (4, 3, 3, 0)),
        ({"maxUnavailable": "26%"}, pods(4), (4, 2, 4, 2)),
        ({"maxUnavailable": 9}, pods(4), (4, 0, 4, 4)),
        ({"maxUnavailable": 1}, [], (0, 0, 0, 0)),
        ({"minAvailable": 1}, [], (0, 1, 0, 0)),
        ({"maxUnavailable": 1}, pods(2, owner_name=""), (0, 0, 2, 0)),
        ({}, pods(2), (0, 0, 2, 0)),
    ],
)
def test_pdb_status_counts_are_computed_from_spec_and_pods(
    spec: Json, given: list[Pod], want: tuple[int, ...]
) -> None:
    status = patch_of(reconcile(budget(**spec), given, SCALES, NOW))
    counts = ("expectedPods", "desiredHealthy", "currentHealthy", "disruptionsAllowed")
    assert tuple(status[c] for c in counts) == want
    assert status["observedGeneration"] == 1
    (condition,) = status["conditions"]
    allowed = want[-1] > 0
    assert condition["status"] == str(allowed)
    assert condition["reason"] == ("SufficientPods" if allowed else "InsufficientPods")


def test_replica_sets_of_one_deployment_count_its_scale_once() -> None:
    given = [
        *(pod(f"new{n}") for n in range(2)),
        *(pod(f"old{n}", owner_name="old") for n in range(3)),
        *(pod(f"rc{n}", ownerReferences=[owner("ReplicationController", "rc")]) for n in range(3)),
    ]
    status = patch_of(reconcile(budget(maxUnavailable=1), given, SCALES, NOW))
    assert (status["expectedPods"], status["desiredHealthy"]) == (7, 6)


def test_evicted_pod_counts_as_unhealthy_until_the_deletion_timeout() -> None:
    dates = {"r0": format_time(NOW - 10), "r1": format_time(NOW - DELETION_TIMEOUT_S - 1)}
    given = [*pods(3), pod("r3", deletionTimestamp=format_time(NOW))]
    was = {"disruptedPods": {**dates, "r3": format_time(NOW), "gone": format_time(NOW)}}
    result = reconcile(budget(was, minAvailable=1), given, SCALES, NOW)
    status = patch_of(result)
    assert (status["currentHealthy"], status["disruptionsAllowed"]) == (2, 1)
    assert status["disruptedPods"] == {"r0": dates["r0"], "r1": None, "r3": None, "gone": None}
    assert result.again_s == DELETION_TIMEOUT_S - 10
    (told,) = [a for a in result.actions if isinstance(a, Emit)]
    assert (told.reason, told.ref["name"]) == ("NotDeleted", "r1")


def test_unknown_controller_allows_zero_disruptions() -> None:
    result = reconcile(budget({"disruptionsAllowed": 2}, maxUnavailable=1), pods(2), {}, NOW)
    status = patch_of(result)
    assert status["disruptionsAllowed"] == 0
    assert status["conditions"][0]["reason"] == "SyncFailed"
    assert [a.reason for a in result.actions if isinstance(a, Emit)] == [
        "CalculateExpectedPodCountFailed"
    ]
    settled = budget(status, maxUnavailable=1)
    assert not reconcile(settled, pods(2), {}, NOW).actions


@pytest.mark.parametrize(
    ("api_version", "kind", "why"),
    [
        ("apps/v1", "StatefulSet", 'found no controllers for pod "r0"'),
        ("batch/v1", "Job", "jobs.batch does not implement the scale subresource"),
        ("apps/v1", "DaemonSet", "daemonsets.apps does not implement the scale subresource"),
        ("acme.io/v1", "Fleet", 'no matches for kind "Fleet" in version "acme.io/v1"'),
    ],
)
def test_percentage_pdb_reports_sync_failed_without_an_owner_scale(
    api_version: str, kind: str, why: str
) -> None:
    ref = {**owner(kind, "x"), "apiVersion": api_version}
    given = [pod("r0", ownerReferences=[ref])]
    status = patch_of(reconcile(budget(minAvailable="50%"), given, SCALES, NOW))
    [condition] = status["conditions"]
    assert (condition["reason"], condition["message"]) == ("SyncFailed", why)
    counted = patch_of(reconcile(budget(minAvailable=1), given, SCALES, NOW))
    assert counted["expectedPods"] == 1, "a number needs no scale"


@pytest.mark.parametrize("count", range(4))
def test_unchanged_pdb_status_is_not_written(count: int) -> None:
    status = patch_of(reconcile(budget(minAvailable=2), pods(count), SCALES, NOW))
    again = reconcile(budget(status, minAvailable=2), pods(count), SCALES, NOW + 60)
    assert again.actions == []


def target(status: str = "True", reason: str = "PreemptionByScheduler", **fields: Any) -> Pod:
    marked = {"type": "DisruptionTarget", "status": status, "reason": reason}
    conditions = [{**marked, "lastTransitionTime": format_time(NOW)}]
    return pod("a", status={"conditions": conditions}, **fields)


def test_stale_disruption_target_condition_is_reset_and_can_be_set_again() -> None:
    assert pod_disruption.reconcile(target(), NOW + 20) == Result(again_s=100)
    [reset] = patch_of(pod_disruption.reconcile(target(), NOW + 120))["conditions"]
    assert (reset["status"], reset.get("reason")) == ("False", None)
    [again] = pod_disruption.disruption_target_patch(target("False"), ("Why", ""), NOW).body[
        "status"
    ]["conditions"]
    assert (again["status"], again["reason"]) == ("True", "Why")
    assert again["observedGeneration"] == 1


@pytest.mark.parametrize(
    "given",
    [
        target("False"),
        target(reason="TerminationByKubelet"),
        target(phase="Failed"),
        target(deletionTimestamp=format_time(NOW)),
    ],
)
def test_disruption_target_condition_is_kept_when_not_stale(given: Pod) -> None:
    assert pod_disruption.reconcile(given, NOW + 999) == Result()


@pytest.mark.parametrize(
    ("spec", "given", "want"),
    [
        ({"minAvailable": 1}, [], ["NoPods"]),
        ({"minAvailable": 1}, pods(1, owner_name=""), []),
        ({"minAvailable": "50%"}, pods(1, owner_name=""), ["UnmanagedPods"]),
        ({"maxUnavailable": 1}, pods(1, owner_name=""), ["UnmanagedPods"]),
        ({"maxUnavailable": 1}, pods(1), []),
    ],
)
def test_budget_reports_missing_and_unmanaged_pods(
    spec: Json, given: list[Pod], want: list[str]
) -> None:
    actions = reconcile(budget(**spec), given, SCALES, NOW).actions
    assert [each.reason for each in actions if isinstance(each, Emit)] == want
