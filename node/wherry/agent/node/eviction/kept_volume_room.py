"""Gives up kept volumes while their disk is short of space, well before anything else suffers.

On a master's disk of 50 GiB, with 200 MiB in the store's directory:

    6.5 GiB free   unused images that can be pulled again go, then kept volumes
    1.5 GiB        archived logs go
    1.0 GiB        pods are evicted
    0.4 GiB        the store refuses writes
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from wherry.agent.node.eviction.garbage import GarbageCollector
from wherry.agent.node.eviction.thresholds import Threshold, highest_level
from wherry.agent.resources.machine_info import Filesystem, filesystem_stats
from wherry.agent.storage.directory_tree import measure_tree
from wherry.agent.storage.kept.volumes import KeptVolumes
from wherry.api.errors import WherryError
from wherry.process.failure_log import FailureLogger

log = logging.getLogger(__name__)
PERIOD_S: Final = 1.0
SETTLE_S: Final = 2.0
"""containerd, and some file systems, free the space a moment after a deletion."""
_RUNTIME_S: Final = 10.0
_MAX_MARGIN_BYTES: Final = 10 << 30
_MAX_MARGIN_INODES: Final = 500_000
_SEGMENT_BYTES: Final = 64 << 20


class Shortage(NamedTuple):
    """What a disk lacks to keep deleted volumes."""

    size_bytes: int = 0
    inodes: int = 0


def shortage(disk: Filesystem, thresholds: Sequence[Threshold], store_bytes: int) -> Shortage:
    """Return what is missing to a margin of 10 % above the eviction thresholds and a store's needs.

    `store_bytes` is the size of a store's directory on this disk, or 0. A store needs room for a
    segment of its log, and 1.5 times its data for a snapshot.
    """
    size, count = disk.bytes.capacity, disk.inodes.capacity
    least_bytes = highest_level(thresholds, "fs.available", size)
    least_bytes += max(min(size // 10, _MAX_MARGIN_BYTES), size // 50)  # logs go at 1 %
    if store_bytes:
        least_bytes += _SEGMENT_BYTES + 2 * store_bytes
    least_inodes = highest_level(thresholds, "fs.inodesFree", count)
    least_inodes += max(min(count // 10, _MAX_MARGIN_INODES), count // 50)
    return Shortage(
        max(least_bytes - disk.bytes.available, 0),
        max(least_inodes - disk.inodes.available, 0) if count else 0,  # btrfs counts none
    )


class KeptVolumeRoom:
    """Watches the disk of the kept volumes; `store` is the directory of this machine's store."""

    def __init__(
        self,
        kept: KeptVolumes,
        thresholds: Sequence[Threshold],
        garbage: GarbageCollector,
        store: Path | None,
    ) -> None:
        self._kept, self._thresholds, self._garbage, self._store = kept, thresholds, garbage, store
        self.rounds = 0
        """How often space was freed; a measurement from an earlier round is out of date."""
        self._lock = asyncio.Lock()
        self._trouble = FailureLogger(log, "the disk of kept volumes can be checked again")

    async def run(self) -> None:
        """Check the disk every second while it has kept volumes, until cancelled."""
        while True:
            await self._kept.has_erasable.wait()
            await self.make_room()
            await asyncio.sleep(PERIOD_S)

    async def make_room(self) -> None:
        """Free space until the disk has room, or no kept volume is left."""
        async with self._lock:
            try:
                if self._kept.has_erasable.is_set() and await self._free_space():
                    self.rounds += 1
                self._trouble.record_success()
            except (WherryError, OSError) as error:  # eviction must go on
                self._trouble.record_failure(f"kept volumes: {error}")

    async def _free_space(self) -> bool:
        if not any(await self._measure()):
            return False
        await self._kept.remove_garbage()
        if all(each.displaced or each.restored_into for each in await self._kept.list_volumes()):
            return not any(await self._measure())
        device = (await self._kept.threads.call(self._kept.root, self._kept.root.stat)).st_dev
        with suppress(WherryError, OSError):  # a full disk may be why the runtime does not answer
            async with asyncio.timeout(_RUNTIME_S):
                removed = await self._garbage.remove_pullable_images(device)
            if removed:
                await asyncio.sleep(SETTLE_S)
        while any(lacking := await self._measure()) and await self._kept.free(*lacking):
            if any(await self._measure()):
                await asyncio.sleep(SETTLE_S)
        return True

    async def _measure(self) -> Shortage:
        root, store = self._kept.root, self._store

        def measure() -> Shortage:
            if not root.exists():
                return Shortage()
            disk, store_bytes = filesystem_stats(root), 0
            if store is not None and store.exists() and store.stat().st_dev == disk.device:
                store_bytes = measure_tree(store)[0]
            return shortage(disk, self._thresholds, store_bytes)

        return await self._kept.threads.call(root, measure)
