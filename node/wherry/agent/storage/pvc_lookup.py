"""Finds the PersistentVolume behind a pod's claim.

A binding cannot change while a pod uses the claim. The agent therefore asks the API once for each
pod, and keeps the volume's JSON in the pod's directory: a node restarts its database while every
master is dead. Source of the messages: the kubelet's `volumemanager/populator`.
"""

import asyncio
import contextlib
from pathlib import Path

import msgspec

from wherry.agent.spec.views import Pod
from wherry.agent.spec.volume_views import Volume
from wherry.agent.storage.projection import MountError
from wherry.api import local_path
from wherry.api.kinds import NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD
from wherry.api.objects import Decoder, Meta
from wherry.api.objects.storage import PersistentVolume, PersistentVolumeClaim
from wherry.api.volumes.claim_hold import why_held
from wherry.api.volumes.superseded import SWITCHED
from wherry.client.api import Api
from wherry.process.files import atomic_write, sync_directory

_decode = Decoder(PersistentVolume)


async def bound_volume(api: Api, pod: Pod, volume: Volume, state: Path) -> PersistentVolume:
    """Return the PersistentVolume bound to the claim of a pod's `volume`.

    The result is cached in a file in the directory `state`.

    Raises:
        WherryError: the pod cannot use the claim, or no master answers at the first time.
    """
    file = state / f"{volume.name}.json"
    with contextlib.suppress(FileNotFoundError, msgspec.MsgspecError):
        return _decode(await asyncio.to_thread(file.read_bytes))
    raw = await read_bound_volume(api, pod, volume)
    await asyncio.to_thread(_save, file, raw)
    return _decode(raw)


async def read_bound_volume(api: Api, pod: Pod, volume: Volume) -> bytes:
    """Return the JSON of the PersistentVolume that is bound to the volume's PVC.

    Raises:
        MountError: the pod may not use that PersistentVolume now.
    """
    meta = pod.metadata
    raw = await api.get(PERSISTENT_VOLUME_CLAIM, volume.claim_name(meta.name), meta.namespace)
    claim = msgspec.json.decode(raw, type=PersistentVolumeClaim)
    if why := _why_claim_unusable(claim, pod, volume):
        raise MountError(f"error processing PVC {claim.metadata.key}: {why}")
    raw = await api.get(PERSISTENT_VOLUME, claim.spec.volume_name)
    found = _decode(raw)
    if found.spec.claim_ref is None or found.spec.claim_ref.uid != claim.metadata.uid:
        raise MountError(f"PV {found.metadata.name} is not bound to PVC {claim.metadata.key}")
    if why := why_held(claim.metadata, found):
        raise MountError(why)
    if (affinity := found.spec.node_affinity.required) is not None:
        node = msgspec.json.decode(await api.get(NODE, pod.spec.node_name), type=Meta)
        if not affinity.matches(node.metadata):
            if SWITCHED in found.metadata.annotations:
                await _leave_for_volume(api, pod, found)
            raise MountError("NodeAffinity check failed: no matching NodeSelectorTerms")
    return raw


async def _leave_for_volume(api: Api, pod: Pod, volume: PersistentVolume) -> None:
    """Delete a pod whose volume has gone to another node, if its controller makes a new one."""
    meta = pod.metadata
    if (node := local_path.owner(volume.metadata.annotations)) == pod.spec.node_name:
        return
    if meta.controller is not None:
        await api.delete(POD, meta.name, meta.namespace, uid=meta.uid)
    raise MountError(f"its volume is on node {node} now, so the pod has to be created again")


async def forget_bound_volume(volume: Volume, state: Path) -> None:
    """Make the next call of `bound_volume` ask the API again."""
    await asyncio.to_thread((state / f"{volume.name}.json").unlink, missing_ok=True)


def _why_claim_unusable(claim: PersistentVolumeClaim, pod: Pod, volume: Volume) -> str:
    owner = claim.metadata.controller
    if volume.ephemeral is not None and (owner is None or owner.uid != pod.metadata.uid):
        return f"PVC was not created for pod {pod.metadata.key} (pod is not owner)"
    if claim.metadata.deleting:
        return "PVC is being deleted"
    if claim.status.phase != "Bound" or not claim.spec.volume_name:
        return "PVC is not bound"
    return ""


def _save(file: Path, raw: bytes) -> None:
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    atomic_write(file, raw, mode=0o600)
    for directory in file.parents[1:3]:  # both may be new
        sync_directory(directory)
