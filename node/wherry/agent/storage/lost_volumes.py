"""The rule at the mount: a volume that has had files never starts empty without its owner's word.

A database that finds an empty directory initialises itself, and the next backup would save that. So
if the directory of a used local-path volume is missing:

    1. its own files come back, if the node has them (`drivers/local_path_survey.py`)
    2. or the add-on `backup` refills it (`wherry.api.volumes.backup`), unless the directory was
       only moved (`moved_directories.py`)
    3. or the pod waits, and its Event says what else there is (`lost_volume_message.py`)

An empty directory may be all that a program has left. Its pod waits only if the volume has a
backup, or its disk is not mounted. The agent knows the disks from /etc/fstab, and from the mount
points on which it has seen volumes.

A directory that a move or a restore has superseded is never mounted
(`wherry.api.volumes.superseded`).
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
from wherry.agent.storage.drivers.local_path_survey import DirectorySurvey
from wherry.agent.storage.lost_volume_message import Loss, describe_loss, needs_backup_add_on
from wherry.agent.storage.moved_directories import MovedDirectories
from wherry.agent.storage.projection import MountError
from wherry.api import local_path
from wherry.api.errors import WherryError
from wherry.api.kinds import NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM
from wherry.api.objects import Meta
from wherry.api.objects.meta import ObjectReference
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes import backup
from wherry.api.volumes.kept import KeptVolume, origin_of, owner_key
from wherry.api.volumes.superseded import SWITCHED
from wherry.client.api import Api
from wherry.process.files import atomic_write

_ANSWER_S: Final = 5.0
_FSTAB: Final = Path("/etc/fstab")


class SupersededError(MountError):
    """A volume points at a directory whose files have gone on to another one."""


class KnownMountPoints:
    """The mount points that have held volumes, which are remembered in `file`.

    The methods block.
    """

    def __init__(self, file: Path, fstab: Path = _FSTAB) -> None:
        self._file = file
        self._fstab = fstab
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


class LostVolumeGuard:
    """Applies the rule to the volumes of one node."""

    def __init__(
        self, api: Api, survey: DirectorySurvey, disks: KnownMountPoints, moved: MovedDirectories
    ) -> None:
        self._api = api
        self._moved = moved
        self.survey = survey
        self._disks = disks
        self._directories = survey.directories
        self._kept = survey.directories.kept
        self._threads = self._kept.threads

    async def unmounted_disk(self, path: Path) -> Path | None:
        return await self._threads.call(path, self._disks.find_unmounted_disk, path)

    async def admit(self, volume: PersistentVolume) -> None:
        """Pass `check`, and make the directory of a local-path volume that may start empty."""
        await self.check(volume)
        await self.make_directory(volume)

    async def make_directory(self, volume: PersistentVolume) -> None:
        path = Path(local_path.path_of(volume))
        if self._directories.owns(volume) and not await self._threads.call(path, path.exists):
            await self._threads.call(path, self._directories.make, volume)
            await self._kept.note_owner(volume, is_new=True)
            await self._threads.call(path, self._moved.remember, path)
            self.survey.look_for_new()  # which repeats the report if this one fails
            await self.survey.report_used(volume)

    async def check(self, volume: PersistentVolume) -> None:
        """See that a volume has its files, or may start without them.

        Raises:
            MountError: its pod has to wait; the message is for the PVC's owner.
        """
        source = volume.spec.local or volume.spec.host_path
        if source is None or (ref := volume.spec.claim_ref) is None:
            return
        path = Path("/", source.path)
        await self._refuse_superseded(volume, ref, path)
        await self._threads.call(path, self._disks.remember, path)
        if (state := await self._threads.call(path, _content_state, path)) == "filled":
            if self._directories.owns(volume):
                await self._kept.note_owner(volume)
                await self._threads.call(path, self._moved.remember, path)
            return
        if state == "half restored":
            restore = f"wherry volume restore {ref.name} -n {ref.namespace}"
            raise MountError(f"a restore of {path} has not finished; if none runs: {restore}")
        if loss := await self._find_loss(volume, ref, path, state):
            if needs_backup_add_on(loss):
                report = {backup.MISSING + volume.metadata.name: ref.uid}
                patch = orjson.dumps({"metadata": {"annotations": report}})
                await self._api.patch(NODE, self._kept.node, patch)
            if not loss.is_allowed:
                raise MountError(describe_loss(loss))

    async def check_backup_source(self, path: Path) -> None:
        """Keep a backup pod off a superseded directory, which would become the newest backup."""
        if await self._kept.is_superseded(path):
            # The add-on ends a task at once at these words of the kubelet.
            raise SupersededError(f"hostPath type check failed: {path} is superseded")

    async def _refuse_superseded(
        self, volume: PersistentVolume, ref: ObjectReference, path: Path
    ) -> None:
        if mark := await self.survey.find_files(volume):
            message = (
                f"a move or a restore has taken the files of PVC {ref.name} from {path} to "
                f"{mark.successor.path} on node {mark.successor.node}. Its volume follows them"
            )
            if mark.owners[-1] == owner_key(volume):
                raise SupersededError(message)
            raw = await self._api.get(PERSISTENT_VOLUME_CLAIM, ref.name, ref.namespace)
            notes = msgspec.json.decode(raw, type=Meta).metadata.annotations
            if not backup.is_true(notes, backup.ALLOW_EMPTY):
                raise SupersededError(
                    f"{message}, unless another volume has them. To start without them: kubectl "
                    f"annotate --overwrite pvc {ref.name} -n {ref.namespace} "
                    f"{backup.ALLOW_EMPTY}=true"
                )
            await self._kept.remove_mark(path)
        elif self._directories.owns(volume) and await self._kept.has_damaged_mark(path):
            raise SupersededError(
                f"a move or a restore has superseded {path}, and the record of where its files "
                f"went is damaged. Find them with: wherry volume list --kept -n {ref.namespace}"
            )

    async def _find_loss(
        self, volume: PersistentVolume, ref: ObjectReference, path: Path, state: str
    ) -> Loss | None:
        """Return what is known about a volume without files; None if it never had any."""
        name = volume.metadata.name
        node = self._kept.node
        is_own = local_path.owner(volume.metadata.annotations) == node
        is_gone = state == "missing" and is_own
        is_reported = False
        try:
            async with asyncio.timeout(_ANSWER_S):
                if is_gone:  # before the volume, to which the provisioner moves the report
                    found = msgspec.json.decode(await self._api.get(NODE, node), type=Meta)
                    is_reported = local_path.REPORTED + name in found.metadata.annotations
                # The checkpoint is as old as the pod, and the first backup may be younger.
                raw = await self._api.get(PERSISTENT_VOLUME, name)
            volume = msgspec.json.decode(raw, type=PersistentVolume)
        except (WherryError, TimeoutError) as error:
            if is_gone:
                raise MountError(
                    f"{path} is missing, and no master reports whether it has had files"
                ) from error
        notes = volume.metadata.annotations
        was_used = is_gone and (is_reported or local_path.USED in notes)
        has_backup = notes.get(backup.SAVED) == ref.uid
        disk = await self.unmounted_disk(path)
        if not (was_used or has_backup or disk):
            return None
        raw = await self._api.get(PERSISTENT_VOLUME_CLAIM, ref.name, ref.namespace)
        return Loss(
            claim=msgspec.json.decode(raw, type=Meta).metadata,
            namespace_uid=origin_of(volume).namespace_uid,
            node=node,
            path=path,
            state=state,
            is_local_path=is_own,
            has_backup=has_backup,
            unmounted_disk=disk,
            was_switched=SWITCHED in notes,
            moved_to=await self._threads.call(path, self._moved.find, path) if is_gone else None,
            copies=await self._find_copies(volume, ref) if is_own else (),
        )

    async def _find_copies(
        self, volume: PersistentVolume, ref: ObjectReference
    ) -> list[KeptVolume]:
        """Return the other files on this node of the volume, or of PVCs with its PVC's name."""
        found = []
        for each in await self._kept.list_volumes(with_directories=True):
            is_named = (each.namespace, each.claim) == (ref.namespace, ref.name)
            if (is_named or each.volume == volume.metadata.name) and not each.restored_into:
                other = await self.survey.read_volume(each.volume) if each.in_place else None
                if other is None or local_path.path_of(other) != each.directory:
                    found.append(each)
        return found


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
