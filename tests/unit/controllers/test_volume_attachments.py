"""When a CSI volume is attached to a node, and when it may be detached."""

import pytest

from support.controllers.one_pass import queued_keys, reconcile, summary
from support.objects.claims import manifest, mounts
from support.objects.volume_states import CSI, DELETING, bound_pvc, pod, pv
from wherry.api import kinds as k
from wherry.api.objects.csi import attachment_name
from wherry.api.objects.storage import CSISource
from wherry.controllers.volume.attachment import AttachDetachController, AttachedVolumesController

SOURCE = CSISource(driver=CSI["driver"], volume_handle=CSI["volumeHandle"])
DISK = SOURCE.unique_name
VOLUME = pv(csi=CSI)
BOUND = [VOLUME, bound_pvc()]
NO_ATTACH = manifest(k.CSI_DRIVER, CSI["driver"], spec={"attachRequired": False})
ATTACH = ["create VolumeAttachment"]
DETACH = ["delete VolumeAttachment"]
ERROR = {"attachError": {"message": "no such disk"}}


def attachment(on="n1", name="", meta=None, volume="v", **status):
    spec = {"nodeName": on, "source": {"persistentVolumeName": volume}}
    name = name or attachment_name(SOURCE, on)
    return manifest(k.VOLUME_ATTACHMENT, name, meta, spec=spec, status=status)


def node(in_use=(DISK,), ready="True", taint="other", attached=()):
    conditions = [{"type": "DiskPressure", "status": "True"}, {"type": "Ready", "status": ready}]
    listed = [{"name": each} for each in attached]
    status = {"volumesInUse": in_use, "conditions": conditions, "volumesAttached": listed}
    return manifest(k.NODE, "n1", spec={"taints": [{"key": taint}]}, status=status)


STEPS = {
    "no volume": ([pod()], []),
    "scheduled pod": ([*BOUND, pod()], ATTACH),
    "two pods on one node": ([*BOUND, pod("a"), pod("b")], ATTACH),
    "idle pods": ([*BOUND, pod("a", ""), pod("b", phase="Succeeded")], []),
    "PVC has another volume": ([VOLUME, bound_pvc("other"), pod()], []),
    "PVC created again": ([VOLUME, bound_pvc(meta={"uid": "new"}), pod()], []),
    "PVC deleted": ([VOLUME, pod()], []),
    "PVC deleted under an attached pod": ([VOLUME, pod(), attachment()], []),
    "attached": ([*BOUND, pod(), attachment()], []),
    "attach failed": ([*BOUND, pod(), attachment(**ERROR)], ["FailedAttachVolume"]),
    "ReadWriteOnce on two nodes": (
        [*BOUND, pod("a"), pod("b", "n2")],
        [*ATTACH, "FailedAttachVolume"],
    ),
    "ReadWriteMany on two nodes": (
        [pv(csi=CSI, accessModes=["ReadWriteMany"]), bound_pvc(), pod("a"), pod("b", "n2")],
        ATTACH * 2,
    ),
    "driver needs no attach": ([*BOUND, pod(), NO_ATTACH], []),
    "unmounted": ([*BOUND, attachment(), node(in_use=())], DETACH),
    "node deleted": ([*BOUND, attachment()], DETACH),
    "out of service": (
        [*BOUND, attachment(), node(taint="node.kubernetes.io/out-of-service")],
        DETACH,
    ),
    "detaching": ([*BOUND, attachment(meta=DELETING)], []),
    "attachment of somebody else": ([*BOUND, attachment(name="by-hand")], []),
    "failed attach that the driver no longer needs": (
        [*BOUND, pod(), NO_ATTACH, attachment(**ERROR)],
        DETACH,
    ),
}


@pytest.mark.parametrize(("objects", "actions"), STEPS.values(), ids=STEPS)
def test_volume_is_attached_where_pods_need_it_and_never_on_a_stale_cache(objects, actions):
    assert summary(reconcile(AttachDetachController(), DISK, *objects)) == actions
    assert not reconcile(AttachDetachController(), DISK, *objects, current=False).actions


@pytest.mark.parametrize(
    ("objects", "waited_s", "actions"),
    [
        ([node()], 3600, []),
        ([node(ready="Unknown")], 359, []),
        ([node(ready="Unknown")], 360, DETACH),
        ([pod(), NO_ATTACH], 59, []),
        ([pod(), NO_ATTACH], 60, DETACH),
    ],
)
def test_mounted_volume_is_detached_by_force_only_from_a_node_that_is_not_ready(
    objects, waited_s, actions
):
    controller = AttachDetachController()
    objects = [*BOUND, attachment(), *objects]
    first = reconcile(controller, DISK, *objects)
    assert not first.actions
    assert first.again_s
    assert summary(reconcile(controller, DISK, *objects, now=waited_s)) == actions


@pytest.mark.parametrize(("cached", "live"), [(node(in_use=()), node()), (node(), node(in_use=()))])
def test_detach_needs_both_the_cached_and_the_live_node_to_report_the_unmount(cached, live):
    assert not reconcile(
        AttachDetachController(), DISK, *BOUND, attachment(), cached, live=[live]
    ).actions


def test_attached_volume_is_neither_polled_nor_remembered():
    controller = AttachDetachController()
    assert reconcile(controller, DISK, *BOUND, pod(), attachment()).again_s is None
    assert not controller._unwanted


ELSEWHERE = {"meta": {"namespace": "other"}}
SAME_DISK = [
    manifest(
        k.PERSISTENT_VOLUME, "w", spec={"csi": CSI, "claimRef": {"namespace": "other", "name": "c"}}
    ),
    bound_pvc("w", **ELSEWHERE),
]


@pytest.mark.parametrize(
    ("holders", "ending"),
    [
        ([], "exclusively attached to one node and can't be attached to another"),
        ([pod("a")], "already used by pod(s) a"),
        (
            [*SAME_DISK, pod("secret", **ELSEWHERE)],
            "already used by 1 pod(s) in different namespaces",
        ),
    ],
)
def test_multi_attach_error_names_only_pods_of_the_same_namespace(holders, ending):
    objects = [*BOUND, attachment(), node(), pod("new", "n2"), *holders]
    [event] = reconcile(AttachDetachController(), DISK, *objects).actions
    assert event.message.endswith(ending)


@pytest.mark.parametrize(
    ("old", "new", "keys"),
    [
        (node(), node(in_use=()), {DISK}),
        (None, node(), set()),
        (pod(), None, {DISK}),
        (pod(volumes=mounts("unbound")), None, set()),
        (None, VOLUME, {DISK}),
        (None, pv(name="host-path"), set()),
    ],
)
def test_change_queues_the_disks_that_it_concerns(old, new, keys):
    assert queued_keys(AttachDetachController(), old, new, *BOUND) == keys


PATCH_NODE = ["patch status of Node"]


@pytest.mark.parametrize(
    ("objects", "actions"),
    [
        ([attachment(attached=True)], []),
        ([node(), attachment()], []),
        ([node(), attachment(attached=True, volume="gone")], []),
        ([node(), attachment(attached=True)], [*PATCH_NODE, "SuccessfulAttachVolume"]),
        ([node(attached=[DISK]), attachment(attached=True)], []),
        ([node(attached=[DISK]), attachment(attached=True, meta=DELETING)], PATCH_NODE),
    ],
)
def test_node_status_lists_the_attached_volumes(objects, actions):
    objects = [*BOUND, pod("a"), pod("b", "n2"), *objects]
    assert summary(reconcile(AttachedVolumesController(), "n1", *objects)) == actions
    assert not reconcile(AttachedVolumesController(), "n1", *objects, current=False).actions


@pytest.mark.parametrize(
    ("old", "new", "keys"),
    [
        (None, node(), {"n1"}),
        (node(attached=[DISK]), node(), {"n1"}),
        (node(), node(ready="False"), set()),
        (node(), None, set()),
    ],
)
def test_node_is_queued_only_when_its_attached_volumes_may_be_wrong(old, new, keys):
    assert queued_keys(AttachedVolumesController(), old, new) == keys
