"""Keeps pods off a volume that has a backup and has lost its files (`wherry.api.volumes.backup`).

A database that finds an empty directory initialises itself, and the next backup would save that.
"""

import asyncio
import os
from pathlib import Path
from typing import Final, Literal

import msgspec
import orjson

from wherry.agent.storage.interface import Request
from wherry.agent.storage.projection import MountError
from wherry.agent.storage.threads import VolumeThreads
from wherry.api import local_path
from wherry.api.errors import WherryError
from wherry.api.kinds import NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM
from wherry.api.objects import Meta
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes import backup
from wherry.client.api import Api

_ANSWER_S: Final = 5.0


async def refuse_lost(api: Api, threads: VolumeThreads, request: Request) -> None:
    """Raise `MountError` if a node-local volume has lost its files and has a backup.

    If a local-path volume's directory is missing, also request a restore by a Node annotation.
    """
    volume, node = request.persistent, request.pod.spec.node_name
    source = (volume.spec.local or volume.spec.host_path) if volume is not None else None
    if volume is None or source is None or (ref := volume.spec.claim_ref) is None:
        return
    path = Path("/", source.path)
    if (state := await threads.call(path, _state, path)) == "filled":
        return
    restore = f"wherry volume restore {ref.name} -n {ref.namespace}"
    if state == "half restored":
        raise MountError(f"a restore of {path} has not come to its end; if none runs: {restore}")
    new_disk = state == "missing" and local_path.owner(volume.metadata.annotations) == node
    try:
        async with asyncio.timeout(_ANSWER_S):
            # The checkpoint is as old as the pod, and the first backup may be younger.
            raw = await api.get(PERSISTENT_VOLUME, volume.metadata.name)
        volume = msgspec.json.decode(raw, type=PersistentVolume)
    except (WherryError, TimeoutError) as error:
        if new_disk:
            raise MountError(
                f"{path} is missing, and no master tells if it has a backup"
            ) from error
    if volume.metadata.annotations.get(backup.SAVED) != ref.uid:
        return
    raw = await api.get(PERSISTENT_VOLUME_CLAIM, ref.name, ref.namespace)
    if backup.is_true(msgspec.json.decode(raw, type=Meta).metadata.annotations, backup.ALLOW_EMPTY):
        return
    if new_disk:
        patch = {"metadata": {"annotations": {backup.MISSING + volume.metadata.name: ref.uid}}}
        await api.patch(NODE, node, orjson.dumps(patch))
        restore = f"the add-on backup restores it (kubectl get backuptasks -n {ref.namespace})"
    raise MountError(
        f"{path} is {state}, and claim {ref.name} has a backup: {restore}. To start without the "
        f"files: kubectl annotate pvc {ref.name} -n {ref.namespace} {backup.ALLOW_EMPTY}=true"
    )


def _state(path: Path) -> Literal["missing", "empty", "half restored", "filled"]:
    """Classify a volume's content; directories alone count as empty, as in a new file system."""
    if not path.is_dir():
        return "filled" if path.exists() else "missing"
    if os.path.lexists(path / backup.WORK / "swapping"):
        return "half restored"
    unread = [str(path)]
    while unread:
        with os.scandir(unread.pop()) as entries:
            for entry in entries:
                if not entry.is_dir(follow_symlinks=False):
                    return "filled"
                if entry.name != backup.WORK:
                    unread.append(entry.path)
    return "empty"
