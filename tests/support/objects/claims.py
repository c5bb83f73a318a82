"""Short ways to write volumes, devices and their claims."""

from typing import Any

import msgspec

from wherry.api import kinds
from wherry.api.kinds import Kind
from wherry.scheduler.cache.cache import SchedulerCache

Json = dict[str, Any]
Manifest = tuple[Kind, Json]
DRIVER = "gpu.example.com"
HOSTNAME = "kubernetes.io/hostname"


def manifest(kind: Kind, name: str, meta: Json | None = None, **fields: Any) -> Manifest:
    where = {"namespace": "default"} if kind.namespaced else {}
    return kind, {"metadata": {"name": name, **where, **(meta or {})}, **fields}


def on(*nodes: str) -> Json:
    """A node selector."""
    term = {"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": list(nodes)}]}
    return {"nodeSelectorTerms": [term]}


def volume(
    name: str, size: str = "1Gi", *, node: str = "", meta: Json | None = None, **spec: Any
) -> Manifest:
    source = {} if spec.keys() & {"csi", "nfs"} else {"hostPath": {"path": f"/mnt/{name}"}}
    nodes = {"nodeAffinity": {"required": on(node)}} if node else {}
    spec = {
        "capacity": {"storage": size},
        "accessModes": ["ReadWriteOnce"],
        **source,
        **nodes,
        **spec,
    }
    return manifest(kinds.PERSISTENT_VOLUME, name, meta, spec=spec, status={"phase": "Available"})


def disk(handle: str) -> Json:
    return {"driver": "disks.example.com", "volumeHandle": handle}


def claim(name: str, size: str = "1Gi", *, meta: Json | None = None, **spec: Any) -> Manifest:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}, **spec}
    return manifest(kinds.PERSISTENT_VOLUME_CLAIM, name, meta, spec=spec)


def storage_class(name: str = "late", **fields: Any) -> Manifest:
    given = {
        "provisioner": "disks.example.com",
        "volumeBindingMode": "WaitForFirstConsumer",
        **fields,
    }
    return manifest(kinds.STORAGE_CLASS, name, **given)


def mounts(*claims: str) -> list[Json]:
    return [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in claims]


def pod_with(name: str, **spec: Any) -> Manifest:
    return manifest(kinds.POD, name, spec={"containers": [{"name": "c", "image": "i"}], **spec})


def selectors(*texts: str) -> list[Json]:
    return [{"cel": {"expression": text}} for text in texts]


def device_class(**spec: Any) -> Manifest:
    own = selectors(f"device.driver == '{DRIVER}'")
    return manifest(kinds.DEVICE_CLASS, "gpu", spec={"selectors": own, **spec})


def devices(node: str, *listed: Json | str, name: str = "", **spec: Any) -> Manifest:
    """The ResourceSlice of a node, or with "" of no single node."""
    spec = {
        "driver": DRIVER,
        "pool": {"name": node or "net", "generation": 1, "resourceSliceCount": 1},
        "devices": [{"name": each} if isinstance(each, str) else each for each in listed],
        **({"nodeName": node} if node else {}),
        **spec,
    }
    return manifest(kinds.RESOURCE_SLICE, name or node or "net", spec=spec)


def request(name: str = "r", *texts: str, **fields: Any) -> Json:
    exactly = {"deviceClassName": "gpu", "selectors": selectors(*texts), **fields}
    return {"name": name, "exactly": exactly}


def device_claim(name: str, *requests: Json, **more: Any) -> Manifest:
    spec = {"devices": {"requests": list(requests or [request()]), **more}}
    return manifest(kinds.RESOURCE_CLAIM, name, spec=spec)


def uses(*claims: str) -> list[Json]:
    return [{"name": name, "resourceClaimName": name} for name in claims]


def fill(cache: SchedulerCache, *manifests: Manifest) -> SchedulerCache:
    """Give objects to the scheduler's cache, as its watches would."""
    for kind, obj in manifests:
        objects = cache.claimable.caches[kind]
        meta = obj["metadata"]
        view = msgspec.convert(obj | {"metadata": meta | {"uid": meta["name"]}}, objects.view)
        objects.set(view.metadata.key, view)
    return cache
