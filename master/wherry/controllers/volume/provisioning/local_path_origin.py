"""Notes on each local-path volume whose it is, and whether its files outlive it. Pure.

The agent needs both when the PVC and its namespace are gone (`wherry.api.volumes.kept`).
"""

from collections.abc import Iterable
from typing import Any

import msgspec

from wherry.api import local_path
from wherry.api.kinds import NAMESPACE, POD, STORAGE_CLASS
from wherry.api.kinds import PERSISTENT_VOLUME as VOLUME
from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM as CLAIM
from wherry.api.objects import ObjectMeta
from wherry.api.objects.storage import PersistentVolume, StorageClass
from wherry.api.volumes.kept import KEEP, ORIGIN, Exemption, Origin, origin_of
from wherry.control.framework import NOTHING, Caches, Environment, Result, Source, own_key
from wherry.control.guarded import patch


def exemption(claim: ObjectMeta, storage_class: StorageClass | None, known: Origin) -> Exemption:
    """Return why a PVC's files are erased with its volume; "" if they are kept."""
    if storage_class is None:  # one prune may delete the class before the PVC
        if known.exempt == "StorageClass":
            return known.exempt
    elif storage_class.metadata.annotations.get(KEEP) == "false":
        return "StorageClass"
    if claim.annotations.get(KEEP) == "false":
        return "PVC"
    return "ephemeral" if _is_ephemeral(claim) else ""


def _is_ephemeral(claim: ObjectMeta) -> bool:
    """Tell whether a PVC is that of a generic ephemeral volume, which is named POD-VOLUME.

    A pod also owns the PVC TEMPLATE-POD of a StatefulSet that scales down with
    `whenScaled: Delete`.
    """
    owner = claim.controller
    if owner is None or owner.kind != POD.kind:
        return False
    return claim.name.startswith(f"{owner.name}-") and not claim.name.endswith(f"-{owner.name}")


async def origin_annotation(
    claim: ObjectMeta, storage_class: StorageClass | None, known: Origin, env: Environment
) -> str:
    """Return the value of `ORIGIN` for the volume of `claim`, which has `known` so far."""
    namespace_uid = known.namespace_uid or await _read_namespace_uid(claim, env)
    origin = Origin(claim.uid, namespace_uid, exemption(claim, storage_class, known))
    return msgspec.json.encode(origin).decode()


async def _read_namespace_uid(claim: ObjectMeta, env: Environment) -> str:
    """Return the uid of a PVC's namespace; "" if either is gone.

    The caches may pair a deleted PVC with the next namespace of that name. A PVC that still exists
    after the namespace was read belongs to that one.
    """
    namespace = await env.fetch(NAMESPACE, claim.namespace)
    live = await env.fetch(CLAIM, claim.name, claim.namespace)
    if namespace is None or live is None or live.metadata.uid != claim.uid:
        return ""
    return namespace.metadata.uid


def _volume_keys_of_claim(_caches: Caches, _old: Any, new: Any) -> Iterable[str]:
    return (new.spec.volume_name,) if new is not None and new.spec.volume_name else ()


def _volume_keys_of_class(caches: Caches, old: Any, new: Any) -> Iterable[str]:
    name = (new or old).metadata.name
    return [each.metadata.name for each in caches[VOLUME].values() if each.class_name == name]


class OriginRecorder:
    """Keeps `ORIGIN` current, also on the volumes that an earlier release has provisioned."""

    indices = ()
    sources = (
        Source(VOLUME, own_key),
        Source(CLAIM, _volume_keys_of_claim),
        Source(STORAGE_CLASS, _volume_keys_of_class),
    )

    def __init__(self, name: str) -> None:
        self.name = f"{name}-origin"

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Update the annotation of the volume `key` while its PVC exists."""
        volume: PersistentVolume | None = env.caches[VOLUME].get(key)
        claim = None if volume is None else env.caches[CLAIM].get(volume.claim_key)
        if volume is None or claim is None or not env.current:
            return NOTHING
        if local_path.why_foreign(claim.metadata, volume):
            return NOTHING
        storage_class = env.caches[STORAGE_CLASS].get(volume.class_name)
        text = await origin_annotation(claim.metadata, storage_class, origin_of(volume), env)
        if text == volume.metadata.annotations.get(ORIGIN):
            return NOTHING
        body = {"metadata": {"annotations": {ORIGIN: text}}}
        return Result([patch(VOLUME, volume.metadata, body)])
