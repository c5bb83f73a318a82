"""Removes what is left of pods that are gone: an agent may die in the middle of a clean-up."""

import asyncio
import logging
from collections.abc import Callable, Collection
from typing import Final

from wherry.agent.log_files import LogFiles
from wherry.agent.node_cgroups import NodeCgroups
from wherry.agent.runtime import Runtime
from wherry.agent.volumes import Volumes
from wherry.api.errors import WherryError

log = logging.getLogger(__name__)
PERIOD_S: Final = 60.0


class Orphans:
    """`alive` returns the uids of known pods; until `synced` is set, no pod is an orphan."""

    def __init__(
        self,
        runtime: Runtime,
        volumes: Volumes,
        logs: LogFiles,
        cgroups: NodeCgroups,
        alive: Callable[[], Collection[str]],
        synced: asyncio.Event,
    ) -> None:
        self._runtime = runtime
        self._volumes = volumes
        self._logs = logs
        self._cgroups = cgroups
        self._alive = alive
        self._synced = synced

    async def run(self) -> None:
        """Sweep until cancelled."""
        await self._synced.wait()
        while True:
            await asyncio.sleep(PERIOD_S)
            try:
                await self.sweep()
            except (WherryError, OSError) as error:
                log.warning("orphans: %s; again in %.0f s", error, PERIOD_S)

    async def sweep(self) -> None:
        """Remove cgroups, logs and directories."""
        contained = {p.pod.uid for p in await self._runtime.list_pods()}
        await self._cgroups.sweep(lambda: contained.union(self._alive()))
        for uid in await asyncio.to_thread(self._volumes.pods):
            if uid not in contained and uid not in self._alive():
                log.info("removing the directory of pod %s, which is gone", uid)
                try:
                    await self._cgroups.remove(uid)
                    await asyncio.to_thread(self._logs.remove_pod, uid)
                    await self._volumes.remove(uid)
                except (WherryError, OSError) as error:
                    log.warning("pod %s: %s; again in %.0f s", uid, error, PERIOD_S)
