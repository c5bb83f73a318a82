"""Removes directories of deleted pods, unused images and old logs.

Dead containers are the pod workers' own garbage (`sync`), images wait until the disk is 85 %
full and are then removed, least recently used first, until it is 80 %.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Final

from wherry.agent.configure import log_directory
from wherry.agent.logs import logs_to_mend, restore, rotate
from wherry.agent.machine import Machine
from wherry.agent.node_cgroups import NodeCgroups
from wherry.agent.runtime import ContainerState, Image, Runtime, RuntimePod
from wherry.agent.runtime_config import PodRef
from wherry.agent.volumes import Volumes
from wherry.api.clock import Clock
from wherry.api.errors import WherryError
from wherry.api.times import format_time

log = logging.getLogger(__name__)
PERIOD_S: Final = 60.0
LOG_PERIOD_S: Final = 10.0
HIGH_SHARE: Final = 0.85
LOW_SHARE: Final = 0.80
YOUNG_S: Final = 120.0


def images_to_remove(
    images: Sequence[Image],
    in_use: Collection[str],
    used_at: Mapping[str, float],
    *,
    now: float,
    disk_bytes: int,
    used_share: float,
) -> list[Image]:
    """Return the images to delete now, least recently used first; none below the high mark.

    Args:
        images: All images on the node.
        in_use: Images that some container was made from, by id, digest or tag: the runtime names the
            image of a container by its digest, if it has one.
        used_at: When an image was last seen in use, or first seen; unknown ones count as oldest.
        now: An image of the last two minutes may be about to be used, and is kept.
        disk_bytes: Size of the disk.
        used_share: How full it is, 0.0 to 1.0.
    """
    if used_share < HIGH_SHARE:
        return []
    excess = int((used_share - LOW_SHARE) * disk_bytes)
    free = [
        i
        for i in images
        if not _used(i, in_use) and not i.pinned and now - used_at.get(i.id, 0.0) >= YOUNG_S
    ]
    chosen = []
    for image in sorted(free, key=lambda i: (used_at.get(i.id, 0.0), i.id)):
        if excess <= 0:
            break
        chosen.append(image)
        excess -= image.size_bytes
    return chosen


def _used(image: Image, in_use: Collection[str]) -> bool:
    return any(name in in_use for name in (image.id, *image.digests, *image.tags))


class GarbageCollector:
    """Collects garbage once a minute.

    Args:
        runtime: For images and containers.
        machine: For the disk.
        volumes: For pod directories.
        cgroups: For those of pods.
        alive: The uids of pods that are known, in the API or on the node.
        synced: Tells whether pods were listed from the API: before that, none is an orphan.
        clock: Time.
    """

    def __init__(
        self,
        runtime: Runtime,
        machine: Machine,
        volumes: Volumes,
        cgroups: NodeCgroups,
        alive: Callable[[], Collection[str]],
        synced: Callable[[], bool],
        clock: Clock,
    ) -> None:
        self._runtime = runtime
        self._machine = machine
        self._volumes = volumes
        self._cgroups = cgroups
        self._alive = alive
        self._synced = synced
        self._clock = clock
        self._used_at: dict[str, float] = {}

    async def run(self) -> None:
        """Collect until cancelled."""
        while True:
            await asyncio.sleep(PERIOD_S)
            try:
                await self.collect()
            except (WherryError, OSError) as error:
                log.warning("garbage collection: %s; again in %.0f s", error, PERIOD_S)

    async def collect(self) -> None:
        """Remove orphaned directories and cgroups and, where the disk is full, images."""
        pods = await self._runtime.list_pods()
        if self._synced():
            known = {*self._alive(), *(p.pod.uid for p in pods)}
            for uid in await asyncio.to_thread(self._volumes.pods):
                if uid not in known:
                    log.info("removing the directory of pod %s, which is gone", uid)
                    await self._volumes.remove(uid)
            await self._cgroups.sweep(lambda: {*self._alive(), *(p.pod.uid for p in pods)})
        await self._collect_images(pods)

    async def _collect_images(self, pods: Sequence[RuntimePod]) -> None:
        images = await self._runtime.list_images()
        in_use = {name for p in pods for c in p.containers for name in (c.image_ref, c.image)}
        now = self._clock.now()
        for image in images:
            if _used(image, in_use) or image.id not in self._used_at:
                self._used_at[image.id] = now
        chosen = images_to_remove(
            images,
            in_use,
            self._used_at,
            now=now,
            disk_bytes=self._machine.info().disk_bytes,
            used_share=self._machine.pressure().disk_used_share,
        )
        for image in chosen:
            log.info("removing image %s: the disk is full", image.tags or image.id)
            await self._runtime.remove_image(image.id)
            self._used_at.pop(image.id, None)


class LogRotator:
    """Keeps the logs of running containers within bounds."""

    def __init__(self, runtime: Runtime, log_root: str, clock: Clock) -> None:
        self._runtime = runtime
        self._log_root = log_root
        self._clock = clock

    async def run(self) -> None:
        """Rotate until cancelled."""
        while True:
            await asyncio.sleep(LOG_PERIOD_S)
            try:
                await self.rotate_all()
            except (WherryError, OSError) as error:
                log.warning("log rotation: %s; again in %.0f s", error, LOG_PERIOD_S)

    async def rotate_all(self) -> None:
        """Rotate every log that is too large, and complete rotations that were interrupted."""
        long, lost = await asyncio.to_thread(logs_to_mend, Path(self._log_root))
        if not long and not lost:
            return
        for pod in await self._runtime.list_pods():
            for record in pod.containers:
                path = self._path(pod.pod, record.name, record.attempt)
                if record.state is not ContainerState.RUNNING:
                    continue
                if path in long:
                    await self._rotate(path, record.id)
                elif path in lost:
                    await self._runtime.reopen_log(record.id)

    async def _rotate(self, path: Path, container_id: str) -> None:
        """Rename a log and let the runtime open a new one; if that fails, undo it."""
        stamp = format_time(self._clock.now()).replace(":", "").replace("-", "")
        moved = await asyncio.to_thread(rotate, path, stamp)
        try:
            await self._runtime.reopen_log(container_id)
        except WherryError:
            await asyncio.to_thread(restore, moved, path)
            raise

    def _path(self, pod: PodRef, container: str, attempt: int) -> Path:
        return Path(log_directory(pod, self._log_root)) / container / f"{attempt}.log"
