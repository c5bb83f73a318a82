"""The PersistentVolume `v`, the PVC `default/c` and their pods, in any state of their life."""

from support.objects.claims import claim, manifest, mounts, volume
from wherry.api import kinds as k
from wherry.api.objects.storage import BIND_COMPLETED

KEY = "default/c"
DELETING = {"deletionTimestamp": "2027-01-01T00:00:00Z"}
CSI = {"driver": "disks.example.com", "volumeHandle": "h"}


def pv(
    phase="Bound",
    claim_uid="c",
    *,
    name="v",
    claim_name="c",
    size="1Gi",
    notes=None,
    meta=None,
    **spec,
):
    """With `claim_uid` None the volume has no claimRef, and with "" it is reserved by name."""
    if claim_uid is not None:
        spec["claimRef"] = {"namespace": "default", "name": claim_name, "uid": claim_uid}
    kind, obj = volume(name, size, meta={"annotations": notes or {}} | (meta or {}), **spec)
    return kind, obj | {"status": {"phase": phase}}


def free_pv(**more):
    return pv("Available", None, **more)


def pending_pvc(*, name="c", size="1Gi", notes=None, meta=None, status=None, **spec):
    kind, obj = claim(name, size, meta={"annotations": notes or {}} | (meta or {}), **spec)
    return kind, obj | {"status": {"phase": "Pending"} | (status or {})}


def bound_pvc(volume_name="v", *, notes=None, status=None, **more):
    bound = {"phase": "Bound", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}}
    notes = {BIND_COMPLETED: "yes"} | (notes or {})
    return pending_pvc(volumeName=volume_name, notes=notes, status=bound | (status or {}), **more)


def pod(name="p", node="n1", phase="Running", *, meta=None, volumes=None):
    spec = {"nodeName": node, "volumes": mounts("c") if volumes is None else volumes}
    return manifest(k.POD, name, meta, spec=spec, status={"phase": phase})


def controlled_by(kind, name):
    return {"ownerReferences": [{"kind": kind, "name": name, "uid": name, "controller": True}]}
