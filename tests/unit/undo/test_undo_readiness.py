"""Which restored objects an undo waits for, and when the wait ends."""

import pytest

from support.objects.undo import CONFIG, DATABASE, PVC, SECRET, obj, ref
from wherry.api import kinds as k
from wherry.undo.readiness import is_ready, uses_any, was_ready

ROLLED_OUT = {"observedGeneration": 2, "replicas": 3, "readyReplicas": 3, "updatedReplicas": 3}
OLD_PODS = ROLLED_OUT | {"updatedReplicas": 1}
DAEMONS = {"observedGeneration": 2, "desiredNumberScheduled": 2, "updatedNumberScheduled": 2}


def found(status, **spec):
    return {"metadata": {"generation": 2}, "spec": {"replicas": 3} | spec, "status": status}


@pytest.mark.parametrize(
    ("kind", "workload", "expected"),
    [
        (k.DEPLOYMENT, found(ROLLED_OUT), True),
        (k.DEPLOYMENT, found(ROLLED_OUT | {"observedGeneration": 1}), False),
        (k.DEPLOYMENT, found(ROLLED_OUT | {"readyReplicas": 2}), False),
        (k.DEPLOYMENT, found(ROLLED_OUT | {"replicas": 4}), False),
        (k.DEPLOYMENT, found({}, replicas=0), False),
        (k.DEPLOYMENT, found(OLD_PODS), False),
        (k.DEPLOYMENT, found(OLD_PODS, paused=True), True),
        (k.REPLICA_SET, found(OLD_PODS), True),
        (k.STATEFUL_SET, found(OLD_PODS, updateStrategy={"type": "OnDelete"}), True),
        (k.STATEFUL_SET, found(OLD_PODS, updateStrategy={"rollingUpdate": {"partition": 2}}), True),
        (k.DAEMON_SET, found(DAEMONS | {"numberReady": 2}), True),
        (k.DAEMON_SET, found(DAEMONS | {"numberReady": 1}), False),
    ],
)
def test_workload_is_ready_when_its_rollout_is_complete(kind, workload, expected):
    assert is_ready(kind, workload) == expected


def condition(type, status="True", **more):
    return {"type": type, "status": status, **more}


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        (None, False),
        ("fine", False),
        ({}, False),
        ({"conditions": [condition("Ready")]}, True),
        ({"conditions": [condition("Ready", observedGeneration=1)]}, False),
        ({"conditions": [condition("Available"), condition("Ready", "False")]}, False),
        ({"conditions": ["odd", condition("Degraded", "False"), condition("Programmed")]}, True),
        ({"conditions": 3, "ready": True}, True),
        ({"ready": "2/3"}, False),
        ({"phase": "Running"}, True),
        ({"state": "healthy", "observedGeneration": "abc"}, True),
    ],
)
def test_custom_resource_is_ready_by_its_conditions_or_its_phase(status, expected):
    assert is_ready(DATABASE, found(status)) == expected


def test_terminating_object_is_not_ready():
    assert not is_ready(DATABASE, obj(ref(DATABASE), deleting=True, status={"ready": True}))


@pytest.mark.parametrize(
    ("kind", "past", "expected"),
    [
        (k.DEPLOYMENT, found(ROLLED_OUT), True),
        (k.DEPLOYMENT, found(OLD_PODS), False),
        (k.DEPLOYMENT, found({"observedGeneration": 2}, replicas=0), False),
        (DATABASE, found({"ready": True}, replicas=0), True),
        (k.NODE, found({"conditions": [condition("Ready")]}), False),
    ],
)
def test_undo_waits_only_for_what_was_ready_and_had_pods(kind, past, expected):
    assert was_ready(kind, past) == expected


SET = ref(k.STATEFUL_SET, "db")
POD_SPEC = {
    "serviceAccountName": "app",
    "imagePullSecrets": [{"name": "registry"}],
    "containers": [{"name": "c", "envFrom": [{"secretRef": {"name": SECRET.name}}]}],
}
SPEC = {"template": {"spec": POD_SPEC}, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}


@pytest.mark.parametrize(
    ("workload", "restored", "expected"),
    [
        (SET, SECRET, True),
        (SET, CONFIG, False),
        (SET, ref(k.SECRET, "registry"), False),
        (SET, ref(k.SERVICE_ACCOUNT, "app"), False),
        (SET, ref(PVC.kind, "data-db-0"), True),
        (SET, ref(PVC.kind, "data-db-0", "other"), False),
        (SET, ref(PVC.kind, "data-db-old"), False),
        (SET, ref(PVC.kind, "logs-db-0"), False),
        (SET, ref(k.SECRET, "data-db-0"), False),
        (ref(k.DEPLOYMENT, "db"), ref(PVC.kind, "data-db-0"), False),
    ],
)
def test_workload_uses_what_its_containers_read(workload, restored, expected):
    assert uses_any(workload, obj(workload, spec=SPEC), {restored}) == expected
