"""Compares a node's directories with the PersistentVolumes, and repairs what a restore has parted.

* A volume that has its directory is reported as used (`wherry.api.local_path`).
* A Bound volume that lacks it gets its own files back, if the node has them. A restore of the store
  brings deleted volumes back. Their files may be kept, or `wherry undo` may have given them to a
  volume that the restored store does not know.
* A volume whose files have gone on to another directory is reported as stale, and then follows them
  (`wherry.api.volumes.superseded`).

The survey runs at the agent's start, after a restore, and before a kept volume expires. So a volume
needs no pod for any of these.
"""

import asyncio
import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import orjson

from wherry.agent.storage.drivers.local import is_used_by_pod
from wherry.agent.storage.drivers.local_path import LocalPathDirectories
from wherry.api import local_path
from wherry.api.errors import ForbiddenError, NotFoundError, WherryError
from wherry.api.kinds import NODE, PERSISTENT_VOLUME
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes import superseded
from wherry.api.volumes.kept import KeptVolume
from wherry.api.volumes.superseded import Mark, StaleReport, inherited_mark, own_keys
from wherry.client.api import Api
from wherry.process.failure_log import FailureLogger

log = logging.getLogger(__name__)
PERIOD_S: Final = 60.0
_RETRY_S: Final = 5.0


class DirectorySurvey:
    """Surveys one node; `pods` is the directory of its pods, if it has one."""

    def __init__(self, api: Api, directories: LocalPathDirectories, pods: Path | None) -> None:
        self._api = api
        self.directories = directories
        self._pods = pods
        self._kept = directories.kept
        self._kept.before_expiry = self._return_to_owners
        self._seen: set[str] = set()
        self._due = asyncio.Event()
        self.trouble = FailureLogger(log, "the volumes' directories can be surveyed again")

    def look_again(self) -> None:
        """Survey everything anew, because the store may have been restored."""
        self._seen = set()
        self._due.set()

    def look_for_new(self) -> None:
        self._due.set()

    async def run(self) -> None:
        """Survey the directories and kept volumes that are new, until cancelled."""
        while True:
            self._due.clear()
            delay_s = PERIOD_S
            try:
                await self._survey()
                self.trouble.record_success()
            except (WherryError, OSError) as error:
                self.trouble.record_failure(f"survey of the volumes' directories: {error}")
                delay_s = _RETRY_S
            with suppress(TimeoutError):
                async with asyncio.timeout(delay_s):
                    await self._due.wait()

    async def _survey(self) -> None:
        seen = self._seen
        entries = await self._kept.list_volumes(with_directories=True)
        marks = await self._kept.list_marks()
        seen &= {each.id for each in entries} | {each.directory for each in marks}
        for mark in marks:
            if mark.directory not in seen:
                await self._repair_volumes(mark.owners)
                seen.add(mark.directory)
        for each in entries:
            if each.id not in seen:
                volume = await self.read_volume(each.volume) if each.in_place else None
                if volume and local_path.path_of(volume) == each.directory:
                    await self._kept.note_owner(volume)
                    await self.report_used(volume)
                else:
                    await self._return_to_owners([each])
                seen.add(each.id)

    async def read_volume(self, name: str) -> PersistentVolume | None:
        """Return one of this node's volumes; a node may not read another, or a missing one."""
        with suppress(NotFoundError, ForbiddenError):
            raw = await self._api.get(PERSISTENT_VOLUME, name)
            volume = msgspec.json.decode(raw, type=PersistentVolume)
            return volume if self.directories.owns(volume) else None
        return None

    async def report_used(self, volume: PersistentVolume) -> None:
        if local_path.USED not in volume.metadata.annotations:
            report = {local_path.REPORTED + volume.metadata.name: "true"}
            patch = orjson.dumps({"metadata": {"annotations": report}})
            await self._api.patch(NODE, self._kept.node, patch)

    async def _return_to_owners(self, entries: Sequence[KeptVolume]) -> None:
        await self._repair_volumes(
            key for each in entries if each.may_return for key in each.owners
        )

    async def _repair_volumes(self, owners: Iterable[str]) -> None:
        for key in sorted(set(owners)):
            volume = await self.read_volume(key.partition("/")[0])
            if volume and key in own_keys(volume) and volume.status.phase == "Bound":
                await self.find_files(volume)

    async def find_files(self, volume: PersistentVolume) -> Mark | None:
        """See that a volume of this node has its newest files, if its directory lacks them.

        Return the mark that the volume has to follow; it has been reported.
        """
        path = Path(local_path.path_of(volume))
        if local_path.owner(volume.metadata.annotations) != self._kept.node:
            return None
        mark = await self._kept.read_mark(path)
        if mark is not None and not set(own_keys(volume)) & set(mark.owners):
            await self._kept.remove_mark(path)  # a displaced volume was bound to a PVC again
            mark = None
        if mark is None and self.directories.owns(volume):
            if await self._kept.threads.call(path, path.exists) or await self._take_back(volume):
                return None
            mark = inherited_mark(volume, await self._kept.list_marks())
        if mark is not None:
            report = StaleReport(volume=volume.metadata.name, directory=str(path), mark=mark)
            key = superseded.annotation_key(superseded.STALE, str(path))
            patch = {"metadata": {"annotations": {key: superseded.encode(report)}}}
            await self._api.patch(NODE, self._kept.node, orjson.dumps(patch))
        return mark

    async def _take_back(self, volume: PersistentVolume) -> bool:
        """Give a volume its own files again, if this node has them; tell whether it had."""
        entries = await self._kept.list_volumes(with_directories=True)
        for each in sorted(entries, key=lambda each: -each.deleted_at):
            if _has_files_of(each, volume) and each.may_return and await self._is_abandoned(each):
                await self._kept.take_back(each.id, volume)
                self._due.set()
                return True
        return False

    async def _is_abandoned(self, entry: KeptVolume) -> bool:
        """Tell whether no volume has these files. What a living volume has left behind is stale."""
        if entry.directory and await self._kept.is_superseded(Path(entry.directory)):
            return False
        if not entry.in_place:
            return True
        return await self.read_volume(entry.volume) is None and not await self.is_in_use(
            entry.volume
        )

    async def is_in_use(self, volume: str) -> bool:
        """Tell whether a pod on this node still has the volume of this name."""
        return self._pods is not None and await asyncio.to_thread(
            is_used_by_pod, self._pods, volume
        )


def _has_files_of(entry: KeptVolume, volume: PersistentVolume) -> bool:
    if not set(own_keys(volume)) & set(entry.owners):
        return False
    if entry.namespace:
        return entry.namespace == volume.claim_key.partition("/")[0]
    # A moved directory has no record until a pod or a survey has found it in use. A volume that has
    # followed a mark to it has the same suffix.
    suffix = Path(local_path.path_of(volume)).suffix
    return bool(suffix) and Path(entry.directory).suffix == suffix
