"""Objects, changes and states for the tables of `wherry undo`. All are in the namespace `shop`."""

import msgspec
import orjson

from wherry.api import kinds as k
from wherry.api.history import Change
from wherry.api.kinds import Kind
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.api.volumes.kept import KeptVolume
from wherry.control.explanation import Ref
from wherry.undo.state_plan_types import UndoState

THEN = 1_800_000_000.0
"""2027-01-15T08:00:00Z, the time that an undo goes back to."""
CONTROLLER = "system:serviceaccount:kube-system:deployment-controller"
DATABASE = Kind("postgresql.cnpg.io", "v1", "Cluster", "clusters")
HELM_CHART = Kind("helm.cattle.io", "v1", "HelmChart", "helmcharts")
FLUX_LABELS = {
    "kustomize.toolkit.fluxcd.io/name": "apps",
    "kustomize.toolkit.fluxcd.io/namespace": "flux-system",
}
PROVISIONED = "pvc-00000000-0000-0000-0000-000000000001"


def ref(kind, name="a", namespace="shop"):
    return Ref(kind, name, namespace if kind.namespaced else "")


SHOP = ref(k.NAMESPACE, "shop")
CONFIG = ref(k.CONFIG_MAP, "settings")
SECRET = ref(k.SECRET, "login")
PVC = ref(k.PERSISTENT_VOLUME_CLAIM, "data")
DB = ref(DATABASE, "db")


def obj(
    of,
    uid="u1",
    version="1",
    *,
    labels=None,
    notes=None,
    owners=None,
    finalizers=None,
    managers=None,
    created=THEN - 3600,
    deleting=False,
    **fields,
):
    meta = {
        "name": of.name,
        "namespace": of.namespace,
        "uid": uid,
        "resourceVersion": version,
        "creationTimestamp": format_time(created),
        "deletionTimestamp": format_time(THEN) if deleting else None,
        "labels": labels,
        "annotations": notes,
        "ownerReferences": owners,
        "finalizers": finalizers,
        "managedFields": managers,
    }
    meta = {name: value for name, value in meta.items() if value}
    return {"apiVersion": of.kind.api_version, "kind": of.kind.kind, "metadata": meta, **fields}


def owned_by(of, uid="owner", *, controller=True):
    return [{"kind": of.kind.kind, "name": of.name, "uid": uid, "controller": controller}]


def managed_by(manager, operation="Update"):
    return [{"manager": manager, "operation": operation}]


def pvc(of=PVC, uid="u1", version="1", *, volume=PROVISIONED, phase="Bound", size="1Gi", **more):
    spec = {"resources": {"requests": {"storage": size}}}
    if volume:
        spec["volumeName"] = volume
    return obj(of, uid, version, spec=spec, status={"phase": phase}, **more)


def backup_notes(uid="u1"):
    """Return the annotations of a PVC that was backed up an hour before `THEN`."""
    return {backup.UID: uid, backup.LAST: format_time(THEN - 3600)}


def volume(policy="Retain", holder=PVC, holder_uid="u1", *, name=PROVISIONED, **more):
    spec = {"persistentVolumeReclaimPolicy": policy}
    if holder:
        spec["claimRef"] = {"namespace": holder.namespace, "name": holder.name}
        if holder_uid:
            spec["claimRef"]["uid"] = holder_uid
    return obj(ref(k.PERSISTENT_VOLUME, name), "pv", spec=spec, **more)


def kept_files(expires_at=THEN + 86400):
    return KeptVolume(
        id="1",
        node="node-1",
        namespace="shop",
        namespace_uid="ns",
        claim=PVC.name,
        claim_uid="u1",
        volume=PROVISIONED,
        deleted_at=THEN,
        expires_at=expires_at,
    )


def change(type, second=0, of=CONFIG, *, after=None, user="alice", manager="kubectl", **more):
    """Return a write at `THEN + second`, which leaves the object as `after`."""
    after = after or obj(of)
    return Change(
        type=type,
        time=THEN + second,
        revision=more.pop("revision", 1000 + int(second)),
        api_version=of.kind.api_version,
        kind=of.kind.kind,
        resource=of.kind.kind.lower(),
        name=of.name,
        namespace=of.namespace,
        uid=more.pop("uid", after["metadata"]["uid"]),
        user=user,
        manager=manager,
        object=msgspec.Raw(orjson.dumps(after)),
        **more,
    )


DELETION = change("DELETED")


def state(target=SHOP, **fields):
    """Return the state of an undo with `--to`, ten minutes later; with a `cause`, of a plain
    one.
    """
    return UndoState(target=target, time=THEN, now=THEN + 600, **fields)
