"""The binder's next step for a PVC in each state, and which changes make it look again."""

import pytest

from support.controllers.one_pass import queued_keys, reconcile, summary, view
from support.objects.claims import manifest, storage_class
from support.objects.volume_states import DELETING, KEY, bound_pvc, free_pv, pending_pvc, pod, pv
from wherry.api.kinds import NAMESPACE
from wherry.api.objects.storage import (
    BIND_COMPLETED,
    BOUND_BY_CONTROLLER,
    IS_DEFAULT_CLASS,
    SELECTED_NODE,
    STORAGE_PROVISIONER,
)
from wherry.api.volume_match import candidates, mismatch, reservation_remedy
from wherry.controllers.volume.binder import ClaimBinder

BINDER = ClaimBinder()
LATE = storage_class("late")
NOW = storage_class("now", volumeBindingMode="Immediate")
DEFAULT = storage_class("default", meta={"annotations": {IS_DEFAULT_CLASS[0]: "true"}})
NAMED = pending_pvc(volumeName="v")
CLAIM_VOLUME = ["patch PersistentVolume"]
PATCH_PVC = ["patch PersistentVolumeClaim"]
STEPS = {
    "no PVC": ([free_pv()], []),
    "terminating": ([pending_pvc(meta=DELETING), free_pv()], []),
    "free volume": ([pending_pvc(), free_pv()], CLAIM_VOLUME),
    "reserved by name": ([pending_pvc(), pv("Available", "")], CLAIM_VOLUME),
    "claimRef written": (
        [pending_pvc(), pv("Available")],
        ["PersistentVolume is Bound", *PATCH_PVC],
    ),
    "volume Bound": ([pending_pvc(), pv()], PATCH_PVC),
    "volumeName written": (
        [bound_pvc(status={"phase": "Pending"}), pv()],
        ["PersistentVolumeClaim is Bound"],
    ),
    "done": ([bound_pvc(), pv()], []),
    "other access modes": (
        [bound_pvc(), pv(accessModes=["ReadWriteMany"])],
        ["patch status of PersistentVolumeClaim"],
    ),
    "claimRef removed": ([bound_pvc(), free_pv()], CLAIM_VOLUME),
    "volume deleted": ([bound_pvc()], ["PersistentVolumeClaim is Lost", "ClaimLost"]),
    "Lost already": ([bound_pvc(status={"phase": "Lost"})], []),
    "volume of another PVC": (
        [bound_pvc(), pv(claim_uid="other")],
        ["PersistentVolumeClaim is Lost", "ClaimMisbound"],
    ),
    "named volume is free": ([NAMED, free_pv()], CLAIM_VOLUME),
    "named volume is reserved": ([NAMED, pv("Available", "")], CLAIM_VOLUME),
    "named volume is missing": ([NAMED, free_pv(name="other")], ["FailedBinding"]),
    "named volume is taken": ([NAMED, pv(claim_name="other")], ["FailedBinding"]),
    "named volume is too small": ([NAMED, free_pv(size="1Mi")], ["VolumeMismatch"]),
    "no class": ([pending_pvc()], ["FailedBinding"]),
    "default class": ([pending_pvc(), DEFAULT], PATCH_PVC),
    "empty class beside a default": (
        [pending_pvc(storageClassName=""), DEFAULT],
        ["FailedBinding"],
    ),
    "missing class": ([pending_pvc(storageClassName="now")], ["ProvisioningFailed"]),
    "no provisioner": (
        [
            pending_pvc(storageClassName="a"),
            storage_class(
                "a", provisioner="kubernetes.io/no-provisioner", volumeBindingMode="Immediate"
            ),
        ],
        ["ProvisioningFailed"],
    ),
    "immediate": ([pending_pvc(storageClassName="now"), NOW], PATCH_PVC),
    "provisioner asked": (
        [
            pending_pvc(storageClassName="now", notes={STORAGE_PROVISIONER: "disks.example.com"}),
            NOW,
        ],
        ["ExternalProvisioning"],
    ),
    "late binding leaves free volumes": (
        [pending_pvc(storageClassName="late"), LATE, free_pv(storageClassName="late")],
        ["WaitForFirstConsumer"],
    ),
    "node selected": (
        [pending_pvc(storageClassName="late", notes={SELECTED_NODE: "n1"}), LATE],
        PATCH_PVC,
    ),
}


@pytest.mark.parametrize(("objects", "actions"), STEPS.values(), ids=STEPS)
def test_binder_takes_the_first_missing_step_and_none_on_a_stale_cache(objects, actions):
    assert summary(reconcile(BINDER, KEY, *objects)) == actions
    assert not reconcile(BINDER, KEY, *objects, current=False).actions


@pytest.mark.parametrize(
    ("objects", "is_marked"),
    [
        ([pending_pvc(), free_pv()], True),
        ([pending_pvc(), pv("Available", "")], False),
        ([pending_pvc(), pv()], True),
        ([NAMED, pv()], False),
    ],
)
def test_bound_by_controller_marks_only_references_that_the_binder_chose(objects, is_marked):
    [patch] = reconcile(BINDER, KEY, *objects).actions
    assert (BOUND_BY_CONTROLLER in patch.body["metadata"].get("annotations", {})) == is_marked


@pytest.mark.parametrize(
    ("pvc", "message"),
    [
        (bound_pvc(), "Bound claim has lost its PersistentVolume"),
        (pending_pvc(notes={BIND_COMPLETED: "yes"}), "Bound claim has lost reference to"),
    ],
)
def test_claim_lost_event_says_what_is_missing(pvc, message):
    assert reconcile(BINDER, KEY, pvc).actions[-1].message.startswith(message)


@pytest.mark.parametrize(
    ("pods", "ending"),
    [
        ([pod(node="", phase="Failed")], "to be created before binding"),
        ([pod("a", "")], "waiting for pod a to be scheduled"),
        ([pod("a", ""), pod("b", "")], "waiting for pods a,b to be scheduled"),
        ([pod("a")], "pod a does not count: nodeName bypasses the scheduler"),
    ],
)
def test_wait_for_first_consumer_event_names_the_pods(pods, ending):
    [event] = reconcile(BINDER, KEY, pending_pvc(storageClassName="late"), LATE, *pods).actions
    assert event.message.endswith(ending)


PVCS = (pending_pvc(name="small"), pending_pvc(name="large", size="9Gi", storageClassName="now"))


@pytest.mark.parametrize(
    ("old", "new", "names"),
    [
        (None, free_pv(), {"small"}),
        (pv(), None, {"c"}),
        (None, pv("Pending", None), set()),
        (None, LATE, {"small"}),
        (None, NOW, {"small", "large"}),
        (pod(node=""), pod(), {"c"}),
        (None, pod(), {"c"}),
        (pod(), None, {"c"}),
        (pod(), pod(meta={"labels": {"a": "b"}}), set()),
    ],
)
def test_change_queues_only_the_pvcs_that_it_may_help(old, new, names):
    assert queued_keys(BINDER, old, new, *PVCS) == {f"default/{name}" for name in names}


@pytest.mark.parametrize(
    ("volume", "reason"),
    [
        (free_pv(), ""),
        (free_pv(accessModes=["ReadWriteOnce", "ReadOnlyMany"]), ""),
        (pv(storageClassName="other"), ""),
        (free_pv(storageClassName="other"), "storageClassName does not match"),
        (free_pv(volumeAttributesClassName="fast"), "volumeAttributesClassName does not match"),
        (free_pv(volumeMode="Block"), "incompatible volumeMode"),
        (free_pv(accessModes=["ReadOnlyMany"]), "incompatible accessMode"),
    ],
)
def test_volume_that_does_not_fit_a_pvc_has_a_reason(volume, reason):
    assert mismatch(view(volume), view(pending_pvc())) == reason


LABELLED = {"meta": {"labels": {"a": "b"}}}


@pytest.mark.parametrize(
    ("other", "names"),
    [
        (free_pv(size="2Gi", **LABELLED), ["free", "v"]),
        (free_pv(), ["free"]),
        (pv("Pending", None, **LABELLED), ["free"]),
        (pv("Available", "", claim_name="other", **LABELLED), ["free"]),
        (pv("Available", "", size="2Gi"), ["v"]),
        (pv("Available", "", size="1Mi"), ["free"]),
    ],
)
def test_reserved_volume_goes_before_free_ones_that_match_the_selector(other, names):
    pvc = view(pending_pvc(selector={"matchLabels": {"a": "b"}}))
    found = candidates(pvc, [view(other), view(free_pv(name="free", **LABELLED))])
    assert [each.metadata.name for each in found] == names


FENCED = manifest(NAMESPACE, "default", meta={"labels": {"wherry.io/fenced": "true"}})
IN_A_FENCE = {
    "free volume": ([pending_pvc(), free_pv()], ["FailedBinding"]),
    "named volume is free": ([NAMED, free_pv()], ["FailedBinding"]),
    "forged binding": ([bound_pvc(status={"phase": "Pending"}), free_pv()], ["FailedBinding"]),
    "reserved by name": STEPS["reserved by name"],
    "named volume is reserved": STEPS["named volume is reserved"],
    "claimRef removed": STEPS["claimRef removed"],
    "done": STEPS["done"],
}


@pytest.mark.parametrize(("objects", "expected"), IN_A_FENCE.values(), ids=IN_A_FENCE)
def test_a_fenced_pvc_binds_only_a_volume_that_is_meant_for_it(objects, expected):
    assert summary(reconcile(BINDER, KEY, FENCED, *objects)) == expected


UNFENCED = manifest(NAMESPACE, "default")


@pytest.mark.parametrize(("namespace", "is_advised"), [(FENCED, True), (UNFENCED, False)])
def test_only_a_fenced_pvc_is_told_to_have_a_volume_reserved(namespace, is_advised):
    [event] = reconcile(BINDER, KEY, namespace, pending_pvc()).actions
    assert (reservation_remedy(view(pending_pvc()).metadata) in event.message) == is_advised


@pytest.mark.parametrize(
    ("old", "new", "keys"),
    [
        (FENCED, UNFENCED, {KEY}),
        (FENCED, FENCED, set()),
        (FENCED, None, set()),
        (UNFENCED, UNFENCED, set()),
        (None, UNFENCED, set()),
    ],
)
def test_namespace_queues_its_pvcs_when_it_loses_its_fence(old, new, keys):
    elsewhere = pending_pvc(meta={"namespace": "other"})
    assert queued_keys(BINDER, old, new, pending_pvc(), elsewhere) == keys
