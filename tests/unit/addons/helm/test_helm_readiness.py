"""When an object of a release counts as ready."""

import pytest

from wherry.addons.helm import readiness
from wherry.api import kinds

WIDGET = kinds.Kind("a.test", "v1", "Widget", "widgets")
TWO = {"replicas": 2}
ROLLED = {"observedGeneration": 2, "replicas": 2, "updatedReplicas": 2}
UP = {**ROLLED, "availableReplicas": 2, "readyReplicas": 2}
DAEMONS = {"observedGeneration": 2, "desiredNumberScheduled": 2, "numberAvailable": 2}
ON_DELETE = {**TWO, "updateStrategy": {"type": "OnDelete"}}
PARTITION = {**TWO, "updateStrategy": {"rollingUpdate": {"partition": 1}}}


def has(**conditions):
    return {"conditions": [{"type": t, "status": s, "reason": "R"} for t, s in conditions.items()]}


@pytest.mark.parametrize(
    ("kind", "spec", "status", "said"),
    [
        (kinds.DEPLOYMENT, TWO, UP, ""),
        (kinds.DEPLOYMENT, {"replicas": 0}, {"observedGeneration": 2}, ""),
        (kinds.DEPLOYMENT, TWO, {**UP, "observedGeneration": 1}, "waits for its controller"),
        (kinds.DEPLOYMENT, TWO, {**UP, "updatedReplicas": 1}, "1 of 2 pods updated"),
        (kinds.DEPLOYMENT, TWO, {**UP, "replicas": 3}, "has not finished its rollout"),
        (kinds.DEPLOYMENT, TWO, ROLLED, "0 of 2 pods available"),
        (kinds.STATEFUL_SET, TWO, UP, ""),
        (kinds.STATEFUL_SET, TWO, {**UP, "updatedReplicas": 1}, "1 of 2 pods updated"),
        (kinds.STATEFUL_SET, TWO, {**ROLLED, "updatedReplicas": 1}, "delete it"),
        (kinds.STATEFUL_SET, PARTITION, {**UP, "updatedReplicas": 1}, ""),
        (kinds.STATEFUL_SET, ON_DELETE, {**UP, "updatedReplicas": 0}, ""),
        (kinds.STATEFUL_SET, ON_DELETE, ROLLED, "0 of 2 pods available"),
        (kinds.DAEMON_SET, {}, {"desiredNumberScheduled": 0}, "waits for its controller"),
        (kinds.DAEMON_SET, {}, {**DAEMONS, "updatedNumberScheduled": 2}, ""),
        (kinds.DAEMON_SET, {}, DAEMONS, "0 of 2 pods updated"),
        (kinds.DAEMON_SET, ON_DELETE, DAEMONS, ""),
        (kinds.REPLICA_SET, TWO, ROLLED, "0 of 2 pods available"),
        (kinds.POD, {}, {"phase": "Running", **has(Ready="True")}, ""),
        (kinds.POD, {}, {"phase": "Running", **has(Ready="False")}, "not ready"),
        (kinds.POD, {}, {"phase": "Succeeded"}, ""),
        (kinds.JOB, {}, {"active": 1}, ""),
        (kinds.JOB, {}, has(Failed="True"), "has failed"),
        (kinds.PERSISTENT_VOLUME_CLAIM, {}, {"phase": "Bound"}, ""),
        (kinds.PERSISTENT_VOLUME_CLAIM, {}, {"phase": "Lost"}, "is Lost"),
        (WIDGET, {}, None, ""),
        (WIDGET, {}, "text", ""),
        (WIDGET, {}, {"conditions": ["text"], "observedGeneration": "2"}, ""),
        (WIDGET, {}, {"observedGeneration": 1}, "waits for its controller"),
        (WIDGET, {}, has(Ready="False"), "Ready=False"),
        (WIDGET, {}, has(Ready="True", Stalled="True"), "Stalled=True"),
    ],
)
def test_readiness_problem_follows_from_kind_spec_and_status(kind, spec, status, said):
    found = readiness.why_not_ready(
        kind, {"metadata": {"generation": 2}, "spec": spec, "status": status}
    )
    assert said in found
    assert bool(found) == bool(said)


def test_missing_object_counts_as_ready_only_for_a_job():
    assert readiness.why_not_ready(kinds.JOB, None) == ""
    assert readiness.why_not_ready(kinds.DEPLOYMENT, None) == "does not exist"


@pytest.mark.parametrize(
    ("api_version", "kind", "by_default", "as_workload"),
    [
        ("apps/v1", "Deployment", True, True),
        ("v1", "PersistentVolumeClaim", True, False),
        ("a.test/v1", "Deployment", True, False),
        ("v1", "Service", False, False),
        ("rbac.authorization.k8s.io/v1", "Role", False, False),
    ],
)
def test_readiness_is_checked_only_for_selected_kinds(api_version, kind, by_default, as_workload):
    assert readiness.counts_for_readiness(api_version, kind, only_workloads=False) == by_default
    assert readiness.counts_for_readiness(api_version, kind, only_workloads=True) == as_workload
