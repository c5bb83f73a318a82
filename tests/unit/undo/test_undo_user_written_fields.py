"""Which objects and fields an undo writes, and which it leaves to controllers."""

import pytest

from support.objects.undo import CONFIG, DATABASE, DB, PVC, SECRET, SHOP, obj, owned_by, pvc, ref
from wherry.api import kinds as k
from wherry.api.volumes import backup
from wherry.api.volumes.kept import DISPLACED
from wherry.undo import user_written_fields as fields

POD = ref(k.POD, "db-0")
ENDPOINTS = ref(k.ENDPOINTS)


@pytest.mark.parametrize(
    ("of", "meta", "expected"),
    [
        (POD, {}, False),
        (POD, {"owners": owned_by(DB)}, True),
        (POD, {"owners": owned_by(DB, controller=False)}, False),
        (CONFIG, {}, False),
        (ref(k.CONFIG_MAP, "kube-root-ca.crt"), {}, True),
        (ref(k.CONFIG_MAP, "settings-db"), {"owners": owned_by(DB)}, True),
        (SECRET, {"owners": owned_by(DB)}, False),
        (SHOP, {"owners": owned_by(DB)}, False),
        (PVC, {"owners": owned_by(DB)}, False),
        (ref(PVC.kind, "db-0-scratch"), {"owners": owned_by(POD)}, True),
        (ref(PVC.kind, "data-db-0"), {"owners": owned_by(POD)}, False),
        (ENDPOINTS, {}, False),
        (ENDPOINTS, {"labels": {"endpoints.kubernetes.io/managed-by": "x"}}, True),
    ],
)
def test_owned_objects_are_left_to_their_controller_unless_they_hold_data(of, meta, expected):
    assert fields.is_generated(of, obj(of, **meta)) == expected


@pytest.mark.parametrize(
    ("of", "owners", "expected"),
    [
        (CONFIG, owned_by(DB), True),
        (DB, owned_by(DB), True),
        (POD, owned_by(DB), False),
        (CONFIG, [], False),
    ],
)
def test_owned_config_maps_and_custom_resources_may_hold_state(of, owners, expected):
    assert fields.may_hold_state(of, obj(of, owners=owners)) == expected


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (obj(DB), False),
        (obj(DB, finalizers=[fields.REPLACING]), True),
        (pvc(notes={DISPLACED: "1"}, deleting=True), True),
        (pvc(notes={DISPLACED: "1"}), False),
        (pvc(deleting=True), False),
        (obj(DB, notes={DISPLACED: "1"}, deleting=True), False),
    ],
)
def test_an_interrupted_undo_is_recognized_by_its_finalizer_or_annotation(found, expected):
    assert fields.is_being_replaced(found) == expected


def test_finalizers_of_kubernetes_are_not_those_of_an_operator():
    found = obj(PVC, finalizers=["foregroundDeletion", "kubernetes.io/pvc-protection", "db/wipe"])
    assert fields.lasting_finalizers(found) == ["kubernetes.io/pvc-protection", "db/wipe"]
    assert fields.operator_finalizers(found) == ["db/wipe"]


@pytest.mark.parametrize("scope", ["Namespaced", "Cluster"])
def test_custom_resources_are_read_in_the_served_storage_version(scope):
    versions = [
        {"name": "v2", "served": True, "storage": False},
        {"name": "v1", "served": True, "storage": True},
    ]
    names = {"kind": "Cluster", "plural": "clusters"}
    spec = {"group": DATABASE.group, "versions": versions, "names": names, "scope": scope}
    kind = fields.crd_kind({"spec": spec})
    assert kind.api_version == DATABASE.api_version
    assert kind.namespaced == (scope == "Namespaced")


@pytest.mark.parametrize(
    ("kind", "status", "expected"),
    [
        (k.JOB, {}, False),
        (k.JOB, {"conditions": [{"type": "Complete", "status": "True"}]}, True),
        (k.JOB, {"conditions": [{"type": "Failed", "status": "False"}]}, False),
        (k.JOB, {"conditions": [{"type": "Suspended", "status": "True"}]}, False),
        (k.POD, {"phase": "Succeeded"}, True),
        (k.POD, {"phase": "Running"}, False),
        (DATABASE, {"phase": "Failed"}, False),
    ],
)
def test_only_jobs_and_pods_finish(kind, status, expected):
    assert fields.has_finished(kind, {"status": status}) == expected


def test_manifest_has_no_status_and_no_metadata_of_the_server_or_of_controllers():
    notes = {"mine": "1", "deployment.kubernetes.io/revision": "2", backup.LAST: "3"}
    found = obj(DB, notes=notes, owners=owned_by(SHOP), finalizers=["orphan"], status={"a": 1})
    assert fields.creation_manifest(DATABASE, found) == {
        "apiVersion": DATABASE.api_version,
        "kind": "Cluster",
        "metadata": {"name": "db", "namespace": "shop", "annotations": {"mine": "1"}},
    }


def job_spec(labels, **more):
    return {"spec": {"template": {"metadata": {"labels": labels}}, **more}}


ASSIGNED = {
    "type": fields.TOKEN,
    "data": {"token": "x"},
    "rules": [],
    "aggregationRule": {},
    "spec": {"selector": {}, "nodeName": "n", "volumeName": "v", "claimRef": {"uid": "u"}},
}
MANUAL_JOB = job_spec({"controller-uid": "u"}, selector={}, manualSelector=True)
MANIFESTS = {
    "Job": (k.JOB, job_spec({"controller-uid": "u", "a": "b"}, selector={}), job_spec({"a": "b"})),
    "Job with a manual selector": (k.JOB, MANUAL_JOB, MANUAL_JOB),
    "pod": (k.POD, {"spec": {"nodeName": "n", "ephemeralContainers": []}}, {"spec": {}}),
    "PVC": (PVC.kind, {"spec": {"volumeName": "v"}}, {"spec": {}}),
    "bound PV": (
        k.PERSISTENT_VOLUME,
        {"spec": {"claimRef": {"namespace": "shop", "name": "data", "uid": "u"}}},
        {"spec": {"claimRef": {"namespace": "shop", "name": "data"}}},
    ),
    "available PV": (k.PERSISTENT_VOLUME, {"spec": {}}, {"spec": {}}),
    "namespace": (k.NAMESPACE, {"spec": {"finalizers": ["kubernetes"]}}, {}),
    "token": (k.SECRET, {"type": fields.TOKEN, "data": {"token": "x"}}, {"type": fields.TOKEN}),
    "Secret": (k.SECRET, {"data": {"a": "x"}}, {"data": {"a": "x"}}),
    "aggregated role": (
        k.CLUSTER_ROLE,
        {"aggregationRule": {}, "rules": []},
        {"aggregationRule": {}},
    ),
    "role": (k.CLUSTER_ROLE, {"rules": []}, {"rules": []}),
    "custom resource with the same field names": (DATABASE, ASSIGNED, ASSIGNED),
}


@pytest.mark.parametrize(("kind", "stored", "created"), MANIFESTS.values(), ids=MANIFESTS)
def test_manifest_lacks_the_fields_that_kubernetes_assigns(kind, stored, created):
    manifest = fields.creation_manifest(kind, {"metadata": {"name": "a"}, **stored})
    assert manifest == {"metadata": {"name": "a"}, **created}


@pytest.mark.parametrize(
    ("written", "spec"), [("f:nodeName", {"nodeName": "n"}), ("f:volumes", {})]
)
def test_pod_keeps_only_a_node_name_that_its_author_wrote(written, spec):
    pod = obj(POD, managers=[{"fieldsV1": {"f:spec": {written: {}}}}], spec={"nodeName": "n"})
    assert fields.creation_manifest(k.POD, pod)["spec"] == spec


@pytest.mark.parametrize(
    ("kind", "spec", "mutable"),
    [
        (
            k.SERVICE,
            {"clusterIP": "10.0.0.9", "clusterIPs": ["10.0.0.9"], "ports": []},
            {"ports": []},
        ),
        (k.SERVICE, {"clusterIP": "None"}, {"clusterIP": "None"}),
        (PVC.kind, {"resources": {"a": 1}, "storageClassName": "x"}, {"resources": {"a": 1}}),
        (DATABASE, {"clusterIP": "10.0.0.9"}, {"clusterIP": "10.0.0.9"}),
    ],
)
def test_update_leaves_cluster_ips_and_the_binding_of_a_pvc(kind, spec, mutable):
    assert fields.mutable_fields(kind, obj(ref(kind), spec=spec))["spec"] == mutable


def test_merge_patch_has_only_the_differences_and_spares_annotations_of_controllers():
    old = {"metadata": {"annotations": {"a": "1"}}, "spec": {"same": 1, "gone": {}, "list": [1]}}
    new = {"metadata": {}, "spec": {"same": 1, "added": {"b": 2}, "list": [2]}}
    assert fields.patch_between(old, new) == {
        "metadata": {"annotations": {"a": None}},
        "spec": {"gone": None, "added": {"b": 2}, "list": [2]},
    }
