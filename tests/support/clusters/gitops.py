"""Stand-ins for Flux and a database operator, which do what the real ones were seen to do.

Flux's kustomize-controller 1.9 applies on the server, labels each object, and prunes one object
after the other, the namespace last. CloudNativePG 1.30 owns its PVCs, pods and Secret, names the
primary only in the status and in a label of its PVC, and ignores an object that is being deleted.
For an object without a status it adopts PVCs that have no owner, and waits for ever beside owned
ones.
"""

import asyncio
import base64
import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import orjson

from support.clusters.kept import claim, volume_of, wait_until_bound
from support.clusters.kit import deployment, named
from support.clusters.undo import Shop, secret
from support.waiting import until
from wherry.api.errors import NotFoundError, StatusError
from wherry.api.kinds import KINDS, Kind
from wherry.client.kubeconfig import load
from wherry.client.rest import RestApi

FLUX = "kustomize-controller"
MEDIA = {"APPLY": "application/apply-patch+yaml", "PATCH": "application/merge-patch+json"}


def send(shop: Shop, manager: str, method: str, *objects: dict[str, Any]) -> None:
    """APPLY, PATCH or DELETE objects as the program `manager`."""

    async def main() -> None:
        async with RestApi(load(shop.kubeconfig), user_agent=manager) as api:
            for obj in objects:
                path = _kind(shop, obj).path(shop.name, obj["metadata"]["name"])
                if method == "DELETE":
                    with suppress(NotFoundError):
                        await api.request(method, path)
                    continue
                path += f"?fieldManager={manager}&force=true" if method == "APPLY" else ""
                headers = {"Content-Type": MEDIA[method]}
                await api.request("PATCH", path, orjson.dumps(obj), headers=headers)

    asyncio.run(main())


def _kind(shop: Shop, obj: dict[str, Any]) -> Kind:
    widget = Kind(shop.group, "v1", "Widget", "widgets")
    return next(each for each in (widget, *KINDS) if each.kind == obj["kind"])


@dataclass
class Repository:
    """The objects of a Kustomization, besides its Namespace."""

    shop: Shop
    objects: list[dict[str, Any]]

    def __post_init__(self) -> None:
        self.objects.insert(0, named("Namespace", self.shop.name))
        labels = {"name": self.shop.name, "namespace": "flux-system"}
        for obj in self.objects:
            obj["metadata"]["labels"] = {
                f"kustomize.toolkit.fluxcd.io/{key}": value for key, value in labels.items()
            }

    def apply(self) -> None:
        send(self.shop, FLUX, "APPLY", *self.objects)

    def prune(self, *kinds: str) -> None:
        """Delete the objects of these kinds, or all, and wait until they are gone."""
        gone = [each for each in self.objects[::-1] if not kinds or each["kind"] in kinds]
        send(self.shop, FLUX, "DELETE", *gone)
        names = [f"{_kind(self.shop, e).qualified}/{e['metadata']['name']}" for e in gone]
        until(lambda: not any(map(self.shop.get, names)), "the end of the prune")


def application(name: str, *claims: str, password: str = "") -> dict[str, Any]:
    """A Deployment that mounts PVCs, and has the Secret `password` in its environment."""
    made = deployment(name, 1)
    spec = made["spec"]["template"]["spec"]
    spec["terminationGracePeriodSeconds"] = 0
    spec["volumes"] = [{"name": c, "persistentVolumeClaim": {"claimName": c}} for c in claims]
    if password:
        spec["containers"][0]["envFrom"] = [{"secretRef": {"name": password}}]
    return made


def stateful_set(name: str, replicas: int = 1, **retention: str) -> dict[str, Any]:
    """A StatefulSet with the PVCs `data-NAME-N`."""
    made = application(name) | {"kind": "StatefulSet"}
    made["spec"] |= {
        "replicas": replicas,
        "podManagementPolicy": "Parallel",
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim("data")["spec"]}],
        "persistentVolumeClaimRetentionPolicy": retention,
    }
    return made


def static_volume(shop: Shop, name: str, folder: Path) -> list[dict[str, Any]]:
    """A retained PersistentVolume, and the PVC that names it."""
    its = claim(name)
    its["spec"] |= {"storageClassName": "", "volumeName": f"{shop.name}-{name}"}
    term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    spec = {
        "accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": "1Gi"},
        "persistentVolumeReclaimPolicy": "Retain",
        "local": {"path": str(folder / name)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    }
    return [named("PersistentVolume", f"{shop.name}-{name}", spec=spec), its]


def retain(shop: Shop, name: str) -> str:
    """Give a PVC's volume the policy Retain, and return the volume's name."""
    volume = volume_of(shop, name)["metadata"]["name"]
    wait_until_bound(shop, name)
    shop.patch(f"pv/{volume}", {"spec": {"persistentVolumeReclaimPolicy": "Retain"}})
    return volume


def owned(obj: dict[str, Any], owner: dict[str, Any]) -> dict[str, Any]:
    reference = {name: owner[name] for name in ("apiVersion", "kind")} | {"controller": True}
    reference |= {name: owner["metadata"][name] for name in ("name", "uid")}
    obj["metadata"]["ownerReferences"] = [reference]
    return obj


def password_of(shop: Shop, name: str) -> str:
    return base64.b64decode(shop.get(f"secret/{name}")["data"]["password"]).decode()


@dataclass
class Database:
    """The Widget `pg`, with the PVCs and pods `pg-N` and the Secret `pg-app`."""

    shop: Shop

    @property
    def what(self) -> str:
        return f"widgets.{self.shop.group}/pg"

    @property
    def status(self) -> dict[str, Any]:
        return (self.shop.get(self.what) or {}).get("status", {})

    def wait(self) -> None:
        until(lambda: self.status.get("ready"), "the database")

    def switch_over(self, old: str, new: str) -> None:
        for name, role in ((old, "replica"), (new, "primary")):
            self.shop.patch(f"pvc/{name}", {"metadata": {"labels": {"role": role}}})
        self._write_status(self.shop.get(self.what), primary=new)

    def reconcile(self) -> None:
        shop = self.shop
        obj = self.shop.get(self.what)
        if obj is None or "deletionTimestamp" in obj["metadata"]:
            return
        names = [f"pg-{n + 1}" for n in range(obj["spec"]["instances"])]
        claims = {name: found["metadata"] for name in names if (found := shop.get(f"pvc/{name}"))}
        if "status" not in obj:
            if any(meta.get("ownerReferences") for meta in claims.values()):
                return
            primaries = (n for n, meta in claims.items() if meta["labels"]["role"] == "primary")
            obj = self._write_status(obj, primary=next(primaries, names[0]))
            for name in claims:
                shop.patch(f"pvc/{name}", owned({"metadata": {}}, obj))
        wanted = [secret("pg-app", secrets.token_hex(4))]
        for name in names:
            role = "primary" if name == obj["status"]["primary"] else "replica"
            wanted.append(claim(name))
            wanted[-1]["metadata"]["labels"] = {"role": role}
            spec = application(name, name)["spec"]["template"]["spec"]
            wanted.append(named("Pod", name, spec=spec))
        is_ready = True
        for each in wanted:
            found = shop.get(f"{each['kind']}/{each['metadata']['name']}")
            if found is None:
                shop.client.create(owned(each, obj), namespace=shop.name)
            phase = found and found.get("status", {"phase": "Running"})["phase"]
            is_ready &= phase in ("Running", "Bound")
        if obj["status"].get("ready") != is_ready:
            self._write_status(obj, ready=is_ready)

    def _write_status(self, obj: dict[str, Any], **status: Any) -> dict[str, Any]:
        patch = {"metadata": {"uid": obj["metadata"]["uid"]}, "status": status}
        return self.shop.client.patch(
            self.what, patch, namespace=self.shop.name, subresource="status"
        )


@contextmanager
def running_operator(shop: Shop) -> Iterator[Database]:
    database = Database(shop)
    stopping = threading.Event()

    def run() -> None:
        while not stopping.wait(0.15):
            with suppress(StatusError):
                database.reconcile()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield database
    finally:
        stopping.set()
        thread.join()
