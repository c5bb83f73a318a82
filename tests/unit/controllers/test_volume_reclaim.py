"""The phase of a PersistentVolume, and when its reclaim policy is applied."""

import pytest

from support.controllers.one_pass import reconcile, summary
from support.objects.claims import manifest
from support.objects.volume_states import (
    CSI,
    DELETING,
    bound_pvc,
    controlled_by,
    free_pv,
    pending_pvc,
    pod,
    pv,
)
from wherry.api import kinds as k
from wherry.api.objects.storage import BOUND_BY_CONTROLLER, PROVISIONED_BY
from wherry.controllers.volume.reclaim import VolumeReclaimer

RECLAIMER = VolumeReclaimer()
DELETE = {"persistentVolumeReclaimPolicy": "Delete"}
RECYCLE = {"persistentVolumeReclaimPolicy": "Recycle"}
PROVISIONED = {"notes": {PROVISIONED_BY: "p"}}
RELEASED = ["PersistentVolume is Released"]
NOT_RECYCLED = ["PersistentVolume is Failed", "VolumeFailedRecycle"]
SUCCESSOR = bound_pvc("other", meta={"uid": "new"})
TO_RECYCLE = pv("Released", **RECYCLE)


def recycler(phase="Running", name="recycler-for-v-c", **meta):
    meta = {"namespace": "kube-system"} | controlled_by("PersistentVolume", "v") | meta
    return manifest(k.POD, name, meta, status={"phase": phase})


STEPS = {
    "no volume": ([], []),
    "new": ([pv("Pending", None)], ["PersistentVolume is Available"]),
    "available": ([free_pv()], []),
    "reserved by name": ([pv("Released", "")], ["PersistentVolume is Available"]),
    "bound": ([pv(), bound_pvc()], []),
    "bound, and the PVC has grown": ([pv(), bound_pvc(size="2Gi")], []),
    "being bound": ([pv(), pending_pvc()], []),
    "too small for its PVC": ([pv(size="1Mi"), pending_pvc()], ["VolumeMismatch"]),
    "given to a PVC before its deletion": (
        [pv("Released", size="1Mi", **DELETE), pending_pvc()],
        ["PersistentVolume is Available", "VolumeMismatch"],
    ),
    "PVC deleted": ([pv()], RELEASED),
    "PVC created again": ([pv(), pending_pvc(meta={"uid": "new"})], RELEASED),
    "PVC got another volume": ([pv(**PROVISIONED), bound_pvc("other")], ["patch PersistentVolume"]),
    "PVC got another than this static one": (
        [pv(**DELETE), bound_pvc("other")],
        ["patch PersistentVolume"],
    ),
    "provisioned in vain": ([pv(**DELETE, **PROVISIONED), bound_pvc("other")], RELEASED),
    "Retain": ([pv("Released")], []),
    "Delete by a provisioner": ([pv("Released", **DELETE, **PROVISIONED)], []),
    "Delete by a CSI driver": ([pv("Released", csi=CSI, **DELETE)], []),
    "Delete by nobody": (
        [pv("Released", **DELETE)],
        ["PersistentVolume is Failed", "VolumeFailedDelete"],
    ),
    "Failed": ([pv("Failed", **RECYCLE)], []),
    "terminating": ([pv("Released", meta=DELETING, **RECYCLE)], []),
    "Recycle": ([TO_RECYCLE], ["create Pod"]),
    "Recycle of NFS": ([pv("Released", nfs={"server": "s"}, **RECYCLE)], ["create Pod"]),
    "Recycle of CSI": ([pv("Released", csi=CSI, **RECYCLE)], NOT_RECYCLED),
    "Recycle under a pod": ([TO_RECYCLE, pod()], ["VolumeFailedRecycle"]),
    "Recycle beside idle pods": (
        [TO_RECYCLE, pod("a", ""), pod("b", phase="Failed")],
        ["create Pod"],
    ),
    "Recycle beside the next PVC's pod": ([TO_RECYCLE, pod(), SUCCESSOR], ["create Pod"]),
    "recycler runs": ([TO_RECYCLE, recycler()], []),
    "recycler failed": ([TO_RECYCLE, recycler("Failed")], NOT_RECYCLED),
    "recycler succeeded": (
        [TO_RECYCLE, recycler("Succeeded")],
        ["delete Pod", "patch PersistentVolume", "VolumeRecycled"],
    ),
    "recycler after a change to Retain": ([pv("Released"), recycler()], ["delete Pod"]),
    "recycler of an available volume": ([free_pv(**RECYCLE), recycler()], ["delete Pod"]),
    "recycler of an earlier PVC": (
        [TO_RECYCLE, recycler(name="recycler-for-v-old")],
        ["delete Pod"],
    ),
    "terminating recycler": ([pv("Released"), recycler(**DELETING)], []),
    "user's pod with the same owner": ([pv("Released"), recycler(namespace="default")], []),
}


@pytest.mark.parametrize(("objects", "actions"), STEPS.values(), ids=STEPS)
def test_volume_is_reclaimed_by_its_policy_and_never_on_a_stale_cache(objects, actions):
    assert summary(reconcile(RECLAIMER, "v", *objects)) == actions
    assert not reconcile(RECLAIMER, "v", *objects, current=False).actions


@pytest.mark.parametrize(
    ("cached", "live"),
    [
        ([pv()], [pv(), bound_pvc()]),
        ([pv(), SUCCESSOR], [pv(), bound_pvc()]),
        ([pv()], [pv(meta={"resourceVersion": "2"})]),
        ([pv()], []),
    ],
    ids=["PVC not cached yet", "older PVC cached", "volume changed", "volume deleted"],
)
def test_volume_is_not_released_unless_the_api_server_confirms_it(cached, live):
    result = reconcile(RECLAIMER, "v", *cached, live=live)
    assert not result.actions
    assert result.again_s


@pytest.mark.parametrize(
    ("notes", "claim_ref"), [({BOUND_BY_CONTROLLER: "yes"}, None), ({}, {"uid": None})]
)
def test_unbinding_keeps_a_reservation_that_a_user_wrote(notes, claim_ref):
    [patch] = reconcile(RECLAIMER, "v", pv(notes=notes), bound_pvc("other")).actions
    assert patch.body["spec"] == {"claimRef": claim_ref}
