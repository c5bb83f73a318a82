"""When a backend is asked to create, delete or expand a volume, and with which parameters."""

import pytest

from support.controllers.one_pass import caches_of, queued_keys, reconcile, summary, view
from support.objects.claims import manifest, storage_class
from support.objects.volume_states import (
    CSI,
    DELETING,
    KEY,
    bound_pvc,
    controlled_by,
    free_pv,
    pending_pvc,
    pv,
)
from wherry.api import kinds as k
from wherry.api import local_path
from wherry.api.objects.storage import (
    PROVISIONED_BY,
    RESIZE_PENDING,
    SELECTED_NODE,
    STORAGE_PROVISIONER,
)
from wherry.api.volumes.kept import KEEP, ORIGIN, Origin, is_exempt, origin_of
from wherry.controllers.volume.expansion import ExpansionController
from wherry.controllers.volume.provisioning import csi_parameters
from wherry.controllers.volume.provisioning.backend import (
    BackendError,
    ProvisionedVolume,
    ProvisionRequest,
    WrongNodeError,
)
from wherry.controllers.volume.provisioning.local_path_origin import OriginRecorder, exemption
from wherry.controllers.volume.provisioning.local_path_use import UseRecorder
from wherry.controllers.volume.provisioning.volume_controllers import (
    FINALIZER,
    Provisioner,
    VolumeDeleter,
    VolumeResizer,
)

DRIVER = CSI["driver"]
NODE = manifest(k.NODE, "n1")
LATE = storage_class("a")
NOW = storage_class("a", volumeBindingMode="Immediate")


class Backend:
    name = DRIVER
    sources = ()
    indices = ()

    def __init__(self, error=None, size_bytes=None, expands_on_node=False):
        self.error = error
        self.size_bytes = size_bytes
        self.expands_on_node = expands_on_node
        self.has_deleted = False

    def handles_provisioner(self, provisioner, caches):
        return provisioner == self.name

    async def create(self, order, env):
        if self.error:
            raise self.error
        topologies = [{"node": order.node.name}] if order.node else []
        size_bytes = self.size_bytes or order.claim.requested_bytes
        return ProvisionedVolume({"csi": CSI}, size_bytes, topologies, {})

    async def delete(self, volume, env):
        self.has_deleted = True

    async def expand(self, volume, size_bytes, env):
        return size_bytes, self.expands_on_node


def asking(node="", provisioner=DRIVER, **more):
    notes = {STORAGE_PROVISIONER: provisioner} | ({SELECTED_NODE: node} if node else {})
    return pending_pvc(storageClassName="a", notes=notes, **more)


CREATE = ["create PersistentVolume"]
FAILED = ["ProvisioningFailed"]
RESCHEDULE = [*FAILED, "patch PersistentVolumeClaim"]
PROVISIONING = {
    "no PVC": ([NOW], []),
    "immediate": ([asking(), NOW], CREATE),
    "no class": ([asking()], []),
    "binder has not asked": ([pending_pvc(storageClassName="a"), NOW], []),
    "another provisioner": (
        [
            asking(provisioner="x"),
            storage_class("a", provisioner="x", volumeBindingMode="Immediate"),
        ],
        [],
    ),
    "has a volume": ([asking(volumeName="v"), NOW], []),
    "terminating": ([asking(meta=DELETING), NOW], []),
    "provisioned already": ([asking(), NOW, pv(name="pvc-c")], []),
    "no node yet": ([asking(), LATE], []),
    "node selected": ([asking("n1"), LATE, NODE], CREATE),
    "selected node is gone": ([asking("n1"), LATE], RESCHEDULE),
    "data source": ([asking("n1", dataSource={"name": "x"}), LATE, NODE], FAILED),
}


@pytest.mark.parametrize(("objects", "actions"), PROVISIONING.values(), ids=PROVISIONING)
def test_volume_is_provisioned_once_and_never_on_a_stale_cache(objects, actions):
    provisioner = Provisioner("p", Backend())
    assert summary(reconcile(provisioner, KEY, *objects)) == actions
    assert not reconcile(provisioner, KEY, *objects, current=False).actions


@pytest.mark.parametrize(("node", "actions"), [("n1", RESCHEDULE), ("", FAILED)])
def test_wrong_node_is_given_back_to_the_scheduler(node, actions):
    provisioner = Provisioner("p", Backend(WrongNodeError("full")))
    assert summary(reconcile(provisioner, KEY, asking(node), NOW, NODE)) == actions


@pytest.mark.parametrize(("size_bytes", "capacity"), [(None, "1G"), (2**30, "1Gi")])
def test_capacity_is_the_request_as_written_or_what_the_backend_gave(size_bytes, capacity):
    provisioner = Provisioner("p", Backend(size_bytes=size_bytes))
    [create] = reconcile(provisioner, KEY, asking(size="1G"), NOW).actions
    assert create.body["spec"]["capacity"] == {"storage": capacity}
    assert "nodeAffinity" not in create.body["spec"]


def test_volume_is_created_on_the_selected_node():
    [create] = reconcile(Provisioner("p", Backend()), KEY, asking("n1"), LATE, NODE).actions
    [term] = create.body["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"]
    assert term["matchExpressions"] == [{"key": "node", "operator": "In", "values": ["n1"]}]


def deployment(image):
    spec = {"template": {"spec": {"containers": [{"name": "c", "image": image}]}}}
    return manifest(k.DEPLOYMENT, "d", spec=spec)


RANCHER = deployment("rancher/local-path-provisioner:v0.0.31")


@pytest.mark.parametrize(
    ("old", "new", "keys"),
    [
        (None, NOW, {KEY}),
        (RANCHER, None, {KEY}),
        (RANCHER, RANCHER, set()),
        (deployment("web"), None, set()),
    ],
)
def test_unbound_pvcs_are_queued_by_a_new_class_and_when_another_provisioner_leaves(old, new, keys):
    assert queued_keys(Provisioner("p", Backend()), old, new, asking(), bound_pvc(name="b")) == keys


def provisioned(phase="Released", policy="Delete", by=DRIVER, finalizers=(FINALIZER,), **meta):
    meta["finalizers"] = finalizers
    return pv(phase, notes={PROVISIONED_BY: by}, meta=meta, persistentVolumeReclaimPolicy=policy)


LET_GO = ["patch PersistentVolume"]
DELETION = {
    "no volume": ([], False, []),
    "released": ([provisioned()], True, ["delete PersistentVolume"]),
    "released, without finalizer": (
        [provisioned(finalizers=())],
        True,
        ["delete PersistentVolume"],
    ),
    "released and terminating": ([provisioned(**DELETING)], True, LET_GO),
    "finalizer removed": ([provisioned(finalizers=(), **DELETING)], False, []),
    "of another provisioner": ([provisioned(by="x")], False, []),
    "Retain": ([provisioned(policy="Retain")], False, []),
    "Retain and terminating": ([provisioned(policy="Retain", **DELETING)], False, LET_GO),
    "terminating before its PVC": ([provisioned("Bound", **DELETING)], False, []),
    "available and terminating": ([provisioned("Available", **DELETING)], False, LET_GO),
    "its PVC exists": ([provisioned(), bound_pvc()], False, []),
    "its PVC is about to bind": ([provisioned(), pending_pvc()], False, []),
    "its PVC has another volume": (
        [provisioned(), bound_pvc("w")],
        True,
        ["delete PersistentVolume"],
    ),
}


@pytest.mark.parametrize(("objects", "erases", "actions"), DELETION.values(), ids=DELETION)
def test_data_is_erased_only_for_a_released_volume_with_the_policy_delete(objects, erases, actions):
    backend = Backend()
    assert not reconcile(VolumeDeleter("p", backend), "v", *objects, current=False).actions
    assert not backend.has_deleted
    assert summary(reconcile(VolumeDeleter("p", backend), "v", *objects)) == actions
    assert backend.has_deleted == erases


GROWN = bound_pvc(size="2Gi")
RESIZED = ["patch PersistentVolume", "patch status of PersistentVolumeClaim"]
ON_NODE = {"conditions": [{"type": RESIZE_PENDING}]}
RESIZING = {
    "no PVC": ([], []),
    "unchanged": ([bound_pvc(), pv(csi=CSI)], []),
    "grown": ([GROWN, pv(csi=CSI)], [*RESIZED, "VolumeResizeSuccessful"]),
    "grown, without CSI": ([GROWN, provisioned("Bound")], [*RESIZED, "VolumeResizeSuccessful"]),
    "interrupted": ([GROWN, pv(csi=CSI, size="2Gi")], [*RESIZED, "VolumeResizeSuccessful"]),
    "left to the node": ([bound_pvc(size="2Gi", status=ON_NODE), pv(csi=CSI, size="2Gi")], []),
    "not Bound": ([bound_pvc(size="2Gi", status={"phase": "Lost"}), pv(csi=CSI)], []),
    "no volume": ([GROWN], []),
    "volume of another PVC": ([GROWN, pv(claim_uid="other", csi=CSI)], []),
    "volume of another driver": ([GROWN, pv(csi={"driver": "x"})], []),
    "other attributes": (
        [bound_pvc(volumeAttributesClassName="fast"), pv(csi=CSI)],
        ["VolumeModifyFailed"],
    ),
}


@pytest.mark.parametrize(("objects", "actions"), RESIZING.values(), ids=RESIZING)
def test_volume_is_expanded_only_for_its_own_grown_pvc(objects, actions):
    resizer = VolumeResizer("p", Backend())
    assert summary(reconcile(resizer, KEY, *objects)) == actions
    assert not reconcile(resizer, KEY, *objects, current=False).actions


def test_file_system_resize_is_left_to_the_node():
    result = reconcile(VolumeResizer("p", Backend(expands_on_node=True)), KEY, GROWN, pv(csi=CSI))
    assert summary(result) == [*RESIZED, "FileSystemResizeRequired"]


@pytest.mark.parametrize(
    ("old", "new", "is_queued", "actions"),
    [
        (bound_pvc(), GROWN, True, ["ExternalExpanding"]),
        (None, bound_pvc(), True, []),
        (None, pending_pvc(), True, []),
        (bound_pvc(), bound_pvc(), False, []),
        (GROWN, None, False, []),
    ],
)
def test_external_expanding_is_reported_when_a_bound_pvc_grows(old, new, is_queued, actions):
    assert bool(queued_keys(ExpansionController(), old, new)) == is_queued
    assert summary(reconcile(ExpansionController(), KEY, new)) == actions


def order(parameters=None, node=None, **fields):
    chosen = view(storage_class(parameters=parameters or {}, **fields))
    return ProvisionRequest("pv", view(pending_pvc()), chosen, node and view(node).metadata)


def reserved(**parameters):
    return {f"csi.storage.k8s.io/{key.replace('_', '-')}": text for key, text in parameters.items()}


def test_reserved_parameters_do_not_reach_the_driver():
    assert csi_parameters.driver_parameters(order({"a": "b"} | reserved(fstype="xfs"))) == {
        "a": "b"
    }
    with pytest.raises(BackendError, match="unknown parameter key"):
        csi_parameters.driver_parameters(order(reserved(typo="x")))


def test_fs_type_has_an_older_spelling():
    assert csi_parameters.fs_type(order({"a": "b", "fsType": "xfs"}).storage_class) == "xfs"


FOR_ALL = reserved(secret_name="all", secret_namespace="ns")


@pytest.mark.parametrize(
    ("parameters", "name"),
    [
        ({}, None),
        (FOR_ALL, "all"),
        (
            FOR_ALL
            | reserved(node_stage_secret_name="${pvc.name}", node_stage_secret_namespace="ns"),
            "c",
        ),
    ],
)
def test_secret_of_one_csi_call_goes_before_the_secret_for_all(parameters, name):
    found = csi_parameters.secret_reference_for(order(parameters), "node-stage")
    assert (found and found.name) == name


@pytest.mark.parametrize(
    ("parameters", "error"),
    [
        (FOR_ALL | reserved(node_stage_secret_name="a"), "both a name and a namespace"),
        (FOR_ALL | reserved(node_stage_secret_namespace="a"), "both a name and a namespace"),
        (reserved(secret_name="a", secret_namespace="${pvc.name}"), "not a valid name"),
    ],
)
def test_incomplete_secret_and_a_namespace_of_the_users_choice_are_refused(parameters, error):
    with pytest.raises(BackendError, match=error):
        csi_parameters.secret_reference_for(order(parameters), "node-stage")


def zone_node(name, driver=DRIVER, labels=None):
    drivers = [{"name": driver, "topologyKeys": ["zone"]}]
    labels = {"zone": name} if labels is None else labels
    return manifest(k.NODE, name, {"labels": labels}), manifest(
        k.CSI_NODE, name, spec={"drivers": drivers}
    )


ZONES = caches_of(
    [NODE, *zone_node("a"), *zone_node("b"), *zone_node("c", "x"), *zone_node("d", labels={})]
)
ONLY_B = [{"matchLabelExpressions": [{"key": "zone", "values": ["b"]}]}]


@pytest.mark.parametrize(
    ("request_", "zones"),
    [
        (order(), ["a", "b"]),
        (order(node=zone_node("a")[0]), ["a"]),
        (order(allowedTopologies=ONLY_B), ["b"]),
    ],
)
def test_topologies_are_those_of_allowed_nodes_that_have_the_driver(request_, zones):
    assert (
        sorted(each["zone"] for each in csi_parameters.candidate_topologies(request_, ZONES))
        == zones
    )


def test_selected_node_without_the_driver_is_refused():
    with pytest.raises(WrongNodeError):
        csi_parameters.candidate_topologies(order(node=NODE), ZONES)


ERASES = {"annotations": {KEEP: "false"}}


@pytest.mark.parametrize(
    ("name", "meta", "of_class", "known", "expected"),
    [
        ("c", {}, LATE, "StorageClass", ""),
        ("c", {}, storage_class(meta=ERASES), "", "StorageClass"),
        ("c", {}, None, "StorageClass", "StorageClass"),
        ("c", {}, None, "PVC", ""),
        ("c", ERASES, LATE, "", "PVC"),
        ("db-tmp", controlled_by("Pod", "db"), LATE, "", "ephemeral"),
        ("db-tmp", controlled_by("Cluster", "db"), LATE, "", ""),
        ("db-data-db", controlled_by("Pod", "db"), LATE, "", ""),
        ("data", controlled_by("Pod", "db"), LATE, "", ""),
    ],
)
def test_files_are_erased_at_once_only_on_request_or_for_an_ephemeral_volume(
    name, meta, of_class, known, expected
):
    claim = view(pending_pvc(name=name, meta=meta)).metadata
    assert exemption(claim, view(of_class), Origin(exempt=known)) == expected


OWNED = {PROVISIONED_BY: local_path.PROVISIONER, local_path.OWNER: "n1"}
LOCAL = pv(notes=OWNED, local={"path": "/v"})
NAMESPACE = manifest(k.NAMESPACE, "default")
WHOLE = '{"claimUid":"c","namespaceUid":"default"}'
UNKNOWN = '{"claimUid":"c"}'


@pytest.mark.parametrize(
    ("cached", "live", "written"),
    [
        ([LOCAL, bound_pvc()], [NAMESPACE, bound_pvc()], [WHOLE]),
        ([LOCAL, bound_pvc()], [bound_pvc()], [UNKNOWN]),
        ([LOCAL, bound_pvc()], [NAMESPACE], [UNKNOWN]),
        ([LOCAL, bound_pvc()], [NAMESPACE, bound_pvc(meta={"uid": "new"})], [UNKNOWN]),
        ([pv(notes=OWNED | {ORIGIN: WHOLE}, local={"path": "/v"}), bound_pvc()], [], []),
        ([LOCAL, bound_pvc(meta={"uid": "new"})], [], []),
        ([pv(notes=OWNED), bound_pvc()], [], []),
        ([pv(notes=OWNED | {PROVISIONED_BY: "x"}, local={"path": "/v"}), bound_pvc()], [], []),
        ([LOCAL], [], []),
        ([], [], []),
    ],
)
def test_local_path_volume_notes_the_namespace_that_its_pvc_really_has(cached, live, written):
    actions = reconcile(OriginRecorder("p"), "v", *cached, live=live).actions
    assert [each.body["metadata"]["annotations"][ORIGIN] for each in actions] == written
    assert not reconcile(OriginRecorder("p"), "v", *cached, live=live, current=False).actions


@pytest.mark.parametrize(
    ("old", "new", "keys"),
    [
        (None, bound_pvc(), {"v"}),
        (None, pending_pvc(), set()),
        (bound_pvc(), None, set()),
        (None, LATE, {"w"}),
    ],
)
def test_origin_is_renewed_when_the_pvc_or_the_class_changes(old, new, keys):
    assert (
        queued_keys(OriginRecorder("p"), old, new, LOCAL, pv(name="w", storageClassName="a"))
        == keys
    )


@pytest.mark.parametrize("claim_uid", ["other", None])
def test_origin_of_an_earlier_pvc_does_not_erase_the_files(claim_uid):
    notes = {ORIGIN: '{"claimUid":"c","exempt":"PVC"}'}
    assert is_exempt(view(pv(notes=notes)))
    assert origin_of(view(pv(claim_uid=claim_uid, notes=notes))) == Origin()


def test_available_volume_is_bound_to_no_pvc():
    assert "is not bound" in local_path.why_foreign(view(bound_pvc()).metadata, view(free_pv()))


@pytest.mark.parametrize(
    ("notes", "expected"),
    [
        ({local_path.OWNER: "n"}, "patch PersistentVolume"),
        ({local_path.OWNER: "n", local_path.USED: "true"}, "patch Node"),
        ({local_path.OWNER: "another"}, "patch Node"),
    ],
)
def test_report_of_a_used_volume_stays_until_its_own_volume_is_marked(notes, expected):
    node = (
        k.NODE,
        {"metadata": {"name": "n", "annotations": {f"{local_path.REPORTED}v": "true"}}},
    )
    volume = pv(notes={PROVISIONED_BY: local_path.PROVISIONER} | notes)
    assert summary(reconcile(UseRecorder("p"), "n", node, volume)) == [expected]


REPORTING = manifest(k.NODE, "n1", {"annotations": {f"{local_path.REPORTED}v": "true", "a": "b"}})


def test_report_of_a_deleted_volume_is_removed():
    [patch] = reconcile(UseRecorder("p"), "n1", REPORTING).actions
    assert patch.body == {"metadata": {"annotations": {f"{local_path.REPORTED}v": None}}}


@pytest.mark.parametrize(("node", "keys"), [(REPORTING, {"n1"}), (NODE, set())])
def test_only_a_node_that_reports_a_used_volume_is_queued(node, keys):
    assert queued_keys(UseRecorder("p"), NODE, node) == keys
