"""Gives up kept volumes while their disk is short of space, before pods or the store suffer.

On a master's disk of 50 GiB, with 200 MiB in the store's directory:

    6.5 GiB free   unused images that can be pulled again go, then volumes older than an hour
    2.0 GiB        fresh deletions go too
    1.5 GiB        archived logs go
    1.0 GiB        pods are evicted
    0.4 GiB        the store refuses writes

A shortage must last for `PATIENCE_S` first, or any tenant could erase the others' volumes by
filling her own for a moment. Eviction waits meanwhile, if the kept volumes can prevent it.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from wherry.agent.node.eviction.thresholds import Threshold, highest_level
from wherry.agent.resources.machine_info import Filesystem, filesystem_stats
from wherry.agent.storage.directory_tree import measure_tree
from wherry.agent.storage.kept.retention import Shortage, Shortages
from wherry.agent.storage.kept.volumes import KeptVolumes
from wherry.api.errors import WherryError
from wherry.api.quantity import format_size
from wherry.api.volumes.kept import KeptVolume
from wherry.process.failure_log import FailureLogger

log = logging.getLogger(__name__)
PERIOD_S: Final = 10.0
PATIENCE_S: Final = 60.0
SETTLE_S: Final = 2.0
"""containerd, and some file systems, free the space a moment after a deletion."""
_RUNTIME_S: Final = 10.0
_MAX_MARGIN_BYTES: Final = 10 << 30
_MAX_MARGIN_INODES: Final = 500_000
_MAX_NEAR_BYTES: Final = 512 << 20
_MAX_NEAR_INODES: Final = 25_000
_SEGMENT_BYTES: Final = 64 << 20


def shortages(disk: Filesystem, thresholds: Sequence[Threshold], store_bytes: int) -> Shortages:
    """Return what a disk lacks: the margin is 10 % above eviction and a store's needs, near is 1 %.

    `store_bytes` is the size of a store's directory on this disk, or 0. A store needs room for a
    segment of its log, and 1.5 times its data for a snapshot.
    """
    size = disk.bytes.capacity
    count = disk.inodes.capacity
    store = _SEGMENT_BYTES + 2 * store_bytes if store_bytes else 0
    least_bytes = highest_level(thresholds, "fs.available", size)
    least_inodes = highest_level(thresholds, "fs.inodesFree", count)

    def lacking(free_bytes: int, free_inodes: int) -> Shortage:
        return Shortage(
            max(free_bytes - disk.bytes.available, 0),
            max(free_inodes - disk.inodes.available, 0) if count else 0,  # btrfs counts none
        )

    return Shortages(
        margin=lacking(
            least_bytes + store + max(min(size // 10, _MAX_MARGIN_BYTES), size // 50),
            least_inodes + max(min(count // 10, _MAX_MARGIN_INODES), count // 50),
        ),
        near=lacking(
            least_bytes + store + min(size // 100, _MAX_NEAR_BYTES),
            least_inodes + min(count // 100, _MAX_NEAR_INODES),
        ),
        eviction=lacking(least_bytes, least_inodes),
        store=lacking(store, 0),
    )


def describe_risk(root: Path, disk: Filesystem, lacking: Shortages) -> str:
    """Say how soon a node may erase a deleted volume for lack of room; "" if it has room."""
    if not any(lacking.margin):
        return ""
    soon = "a minute" if any(lacking.near) else "an hour"
    level = format_size(disk.bytes.available + lacking.margin.size_bytes)
    lacks = f"less than {level} free" if lacking.margin.size_bytes else "few free inodes"
    return f"the disk of {root} has {lacks}, so a deleted volume may be erased after {soon}"


class _Measurement(NamedTuple):
    device: int
    lacking: Shortages


class KeptVolumeRoom:
    """Watches the disk of the kept volumes.

    Args:
        kept: The volumes.
        thresholds: Those of eviction.
        remove_images: Removes the images on a device that can be pulled again. It returns False
            if the device has none.
        store: The directory of this machine's store.
        measure_disk: Returns the file system of a path.

    Attributes:
        rounds: How often space was freed; a measurement from an earlier round is out of date.
        can_prevent_eviction: Volumes will be erased for that, unless the shortage ends by itself.
        risk: The message of the Node's condition KeptVolumesAtRisk; "" if the disk has room.
    """

    def __init__(
        self,
        kept: KeptVolumes,
        thresholds: Sequence[Threshold],
        remove_images: Callable[[int], Awaitable[bool]],
        store: Path | None,
        measure_disk: Callable[[Path], Filesystem] = filesystem_stats,
    ) -> None:
        self._kept = kept
        self._thresholds = thresholds
        self._store = store
        self._remove_images = remove_images
        self._measure_disk = measure_disk
        self.rounds = 0
        self.can_prevent_eviction = False
        self.risk = ""
        self._short_since_s: float | None = None
        self._near_since_s: float | None = None
        self._lock = asyncio.Lock()
        self.trouble = FailureLogger(log, "the disk of kept volumes can be checked again")

    async def run(self) -> None:
        """Check the disk periodically, until cancelled."""
        while True:
            await self.make_room()
            await asyncio.sleep(PERIOD_S)

    async def make_room(self) -> None:
        """Free space for a shortage that has lasted, if kept volumes can end it."""
        async with self._lock:
            try:
                await self._free_space()
                self.trouble.record_success()
            except (WherryError, OSError) as error:  # eviction must go on
                self.can_prevent_eviction = False
                self.trouble.record_failure(f"kept volumes: {error}")

    async def _free_space(self) -> None:
        if any((await self._measure()).lacking.margin):
            await self._kept.remove_garbage()
            found = await self._measure()
            if await self._choose(found.lacking) and await self._remove_images_in_time(
                found.device
            ):
                self.rounds += 1
                await asyncio.sleep(SETTLE_S)
        while await self._kept.erase_for_room(await self._due_volumes()):
            self.rounds += 1
            if any((await self._measure()).lacking.near):
                await asyncio.sleep(SETTLE_S)

    async def _remove_images_in_time(self, device: int) -> bool:
        with suppress(WherryError, OSError):  # a full disk may be why the runtime does not answer
            async with asyncio.timeout(_RUNTIME_S):
                return await self._remove_images(device)
        return False

    async def _due_volumes(self) -> list[KeptVolume]:
        """Return the volumes to erase for the levels that the disk has lacked for long enough."""
        lacking = (await self._measure()).lacking
        chosen = await self._choose(lacking)
        self.can_prevent_eviction = any(lacking.eviction) and (
            sum(each.size_bytes or 0 for each in chosen) >= lacking.eviction.size_bytes
            and sum(each.inodes for each in chosen) >= lacking.eviction.inodes
        )
        since_s = self._near_since_s if any(lacking.near) else self._short_since_s
        has_lasted = since_s is not None and self._kept.uptime.now() >= since_s + PATIENCE_S
        return chosen if has_lasted else []

    async def _choose(self, lacking: Shortages) -> list[KeptVolume]:
        if not any(lacking.margin):
            return []
        since_s = self._kept.uptime.now() if self._near_since_s is None else self._near_since_s
        return await self._kept.choose_for_room(lacking, since_s)

    async def _measure(self) -> _Measurement:
        """Measure the disk, and note since when it has lacked room."""
        found, self.risk = await self._kept.threads.call(self._kept.root, self._read_disk)
        now_s = self._kept.uptime.now()
        if not any(found.lacking.margin):
            self._short_since_s = None
        elif self._short_since_s is None:
            self._short_since_s = now_s
        if not any(found.lacking.near):
            self._near_since_s = None
        elif self._near_since_s is None:
            self._near_since_s = now_s
        return found

    def has_room(self, size_bytes: int, inodes: int) -> bool:
        """Tell whether so much more fits on the disk without a shortage of any level; it blocks."""
        root = self._kept.root
        disk = self._measure_disk(next(filter(Path.exists, (root, *root.parents))))
        filled = replace(
            disk,
            bytes=disk.bytes._replace(available=disk.bytes.available - size_bytes),
            inodes=disk.inodes._replace(available=disk.inodes.available - inodes),
        )
        return not any(self._shortages(filled).margin)

    def _shortages(self, disk: Filesystem) -> Shortages:
        store = self._store
        store_bytes = 0
        if store is not None and store.exists() and store.stat().st_dev == disk.device:
            store_bytes = measure_tree(store)[0]
        return shortages(disk, self._thresholds, store_bytes)

    def _read_disk(self) -> tuple[_Measurement, str]:
        root = self._kept.root
        if not root.exists():
            return _Measurement(0, Shortages()), ""
        disk = self._measure_disk(root)
        lacking = self._shortages(disk)
        matters = self._kept.is_on and any(root.glob("[!.]*"))
        return _Measurement(disk.device, lacking), describe_risk(
            root, disk, lacking
        ) if matters else ""
