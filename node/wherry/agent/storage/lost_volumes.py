"""Keeps pods off a volume without files, if it has a backup or its disk is not mounted.

A database that finds an empty directory initialises itself, and the next backup would save that.

A missing local-path directory is refilled from its backup (`wherry.api.volumes.backup`), unless its
disk is only not mounted. The agent knows the disks from /etc/fstab, and from the mount points on
which it has seen volumes.
"""

import asyncio
import contextlib
import os
import re
import threading
from pathlib import Path
from typing import Final, Literal

import msgspec
import orjson

from wherry.agent.storage.directory_tree import is_mount
from wherry.agent.storage.interface import VolumeRequest
from wherry.agent.storage.projection import MountError
from wherry.agent.storage.volume_io_threads import VolumeThreads
from wherry.api import local_path
from wherry.api.errors import WherryError
from wherry.api.kinds import NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM
from wherry.api.objects import Meta
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes import backup
from wherry.client.api import Api
from wherry.process.files import atomic_write

_ANSWER_S: Final = 5.0
_FSTAB: Final = Path("/etc/fstab")


class KnownMountPoints:
    """The mount points that have held volumes, which are remembered in `file`. The methods block."""

    def __init__(self, file: Path, fstab: Path = _FSTAB) -> None:
        self._file, self._fstab = file, fstab
        self._lock = threading.Lock()

    def remember(self, path: Path) -> None:
        """Note the mount point that holds `path`; a full or read-only disk is no error."""
        point = next((each for each in _ancestors(path) if is_mount(each)), None)
        with self._lock, contextlib.suppress(OSError):
            if point is not None and str(point) not in (known := self._remembered_mount_points()):
                atomic_write(self._file, os.fsencode("\0".join([*known, str(point)])))

    def find_unmounted_disk(self, path: Path) -> Path | None:
        """Return the mount point above `path` on which a disk belongs and none is mounted."""
        expected = {*self._remembered_mount_points(), *self._fstab_mount_points()}
        return next((p for p in _ancestors(path) if str(p) in expected and not is_mount(p)), None)

    def _remembered_mount_points(self) -> list[str]:
        with contextlib.suppress(FileNotFoundError):
            return os.fsdecode(self._file.read_bytes()).split("\0")
        return []

    def _fstab_mount_points(self) -> list[str]:
        with contextlib.suppress(OSError):
            rows = map(str.split, os.fsdecode(self._fstab.read_bytes()).splitlines())
            points = (row[1] for row in rows if len(row) > 2 and not row[0].startswith("#"))
            plain = (re.sub(r"\\([0-7]{3})", lambda it: chr(int(it[1], 8)), p) for p in points)
            return [os.path.realpath(each) for each in plain]
        return []


def _ancestors(path: Path) -> list[Path]:
    """Return the real `path` and the directories above it except `/`, the deepest first."""
    real = Path(os.path.realpath(path))
    return [real, *real.parents][:-1]


async def refuse_lost_volume(
    api: Api, threads: VolumeThreads, disks: KnownMountPoints, request: VolumeRequest
) -> None:
    """Raise `MountError` if a node-local volume has no files, and has a backup or lacks its disk.

    If there is good reason to think the files gone, also tell the add-on by a Node annotation.
    """
    volume, node = request.persistent, request.pod.spec.node_name
    source = (volume.spec.local or volume.spec.host_path) if volume is not None else None
    if volume is None or source is None or (ref := volume.spec.claim_ref) is None:
        return
    path, named = Path("/", source.path), f"{ref.name} -n {ref.namespace}"
    await threads.call(path, disks.remember, path)
    if (state := await threads.call(path, _content_state, path)) == "filled":
        return
    restore = f"wherry volume restore {named}"
    if state == "half restored":
        raise MountError(f"a restore of {path} has not finished; if none runs: {restore}")
    own = local_path.owner(volume.metadata.annotations) == node
    gone = state == "missing" and own
    try:
        async with asyncio.timeout(_ANSWER_S):
            # The checkpoint is as old as the pod, and the first backup may be younger.
            raw = await api.get(PERSISTENT_VOLUME, volume.metadata.name)
        volume = msgspec.json.decode(raw, type=PersistentVolume)
    except (WherryError, TimeoutError) as error:
        if gone:
            raise MountError(
                f"{path} is missing, and no master reports whether it has a backup"
            ) from error
    saved = volume.metadata.annotations.get(backup.SAVED) == ref.uid
    disk = await threads.call(path, disks.find_unmounted_disk, path)
    if not saved and not disk:
        return
    raw = await api.get(PERSISTENT_VOLUME_CLAIM, ref.name, ref.namespace)
    claim = msgspec.json.decode(raw, type=Meta).metadata
    allowed = backup.is_true(claim.annotations, backup.ALLOW_EMPTY)
    without = f"kubectl annotate pvc {named} {backup.ALLOW_EMPTY}=true"
    if not saved:
        if allowed:
            return
        raise MountError(
            f"{path} is {state}: mount the disk at {disk}. To start without the files: {without}"
        )
    only_dumps, others = backup.has_only_dumps(claim), backup.own_annotations(claim).get(backup.SET)
    if (allowed or not disk) if only_dumps else (gone and not disk and not allowed):
        patch = {"metadata": {"annotations": {backup.MISSING + volume.metadata.name: ref.uid}}}
        await api.patch(NODE, node, orjson.dumps(patch))
    if allowed:
        return
    tasks = f"(kubectl get backuptasks -n {ref.namespace})"
    restore += " --whole-set" if others else ""
    if only_dumps:
        without = f"wherry volume restore {named} --empty" if own else without
        restore = f"'wherry volume dump {named} FOLDER' fetches its dump"
    elif gone and not disk and others:
        restore = (
            f"the add-on backup restores it if {others} is lost too {tasks}, or else: {restore}"
        )
    elif gone and not disk:
        restore = f"the add-on backup restores it {tasks}"
    if disk:
        restore = f"mount the disk at {disk}. If that is lost for good: {restore}"
    raise MountError(
        f"{path} is {state}, and PVC {ref.name} has a backup: {restore}. To start without the "
        f"files: {without}"
    )


def _content_state(path: Path) -> Literal["missing", "empty", "half restored", "filled"]:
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
