"""The pod lifecycle event generator: wakes a pod's worker when the pod's containers change.

The runtime's events do that within milliseconds. Because they can be lost, all pods are also
listed: every `RELIST_S`, and every second for a while after a sign of trouble.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Mapping
from random import Random
from typing import Final

from prometheus_client import Histogram

from wherry.agent.pod.worker import PodWorker
from wherry.agent.runtime.config import PodRef
from wherry.agent.runtime.interface import (
    ContainerState,
    Runtime,
    RuntimeEventKind,
    RuntimePod,
    RuntimeRefusedError,
)
from wherry.api.errors import UnavailableError

log = logging.getLogger(__name__)
RELIST_S: Final = 15.0
RECONNECT_S: Final = 1.0
QUICK_RELISTS: Final = 5
_DURATION: Final = Histogram("kubelet_pleg_relist_duration_seconds", "Seconds to list all pods.")
_INTERVAL: Final = Histogram(
    "kubelet_pleg_relist_interval_seconds",
    "Seconds between two lists of all pods.",
    buckets=(0.1, 0.25, 0.5, 1, 2.5, 5, 10, 20, 60),
)


class Pleg:
    """The pod lifecycle event generator: wakes a pod's worker when its containers change.

    `workers` is the agent's table by pod uid. `orphan` is called for each pod in the runtime that
    has no worker.
    """

    def __init__(
        self,
        runtime: Runtime,
        workers: Mapping[str, PodWorker],
        orphan: Callable[[PodRef], None],
        rng: Random,
    ) -> None:
        self._runtime = runtime
        self._workers = workers
        self._orphan = orphan
        self._rng = rng
        self._homes: dict[str, str] = {}  # the pod's uid by id of sandbox or container
        self._ids: dict[str, list[str]] = {}  # the reverse
        self._prints: dict[str, tuple[object, ...]] = {}
        self._quick = 0
        self.relist = asyncio.Event()

    def record_baseline(self, runtime: RuntimePod) -> None:
        """Remember the pod state that a worker has read, as the baseline for the next relist."""
        uid = runtime.pod.uid
        self.forget(uid)
        self._prints[uid] = _fingerprint(runtime)
        self._ids[uid] = [s.id for s in runtime.sandboxes] + [c.id for c in runtime.containers]
        self._homes |= dict.fromkeys(self._ids[uid], uid)

    def forget(self, uid: str) -> None:
        """Forget a pod whose worker has ended."""
        self._prints.pop(uid, None)
        for known in self._ids.pop(uid, ()):
            self._homes.pop(known, None)

    async def follow_events(self) -> None:
        """Wake the affected pod worker for each container runtime event, until cancelled."""
        while True:
            try:
                async for event in self._runtime.events():
                    if event.kind is RuntimeEventKind.RESYNC:
                        self._quick = QUICK_RELISTS
                    if worker := self._workers.get(self._homes.get(event.id, "")):
                        worker.wake()
                    elif event.kind is not RuntimeEventKind.STARTED:
                        self.relist.set()
            except UnavailableError as error:
                log.warning("%s; retrying in %.0f s", error, RECONNECT_S)
            await asyncio.sleep(RECONNECT_S)

    async def run(self) -> None:
        """Relist the runtime's pods periodically and wake workers on changes, until cancelled."""
        failing = False
        now = asyncio.get_running_loop().time
        began = now()
        while True:
            pause_s = RECONNECT_S if self._quick else RELIST_S * (0.9 + 0.2 * self._rng.random())
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self.relist.wait()
            self.relist.clear()
            self._quick = max(self._quick - 1, 0)
            _INTERVAL.observe(now() - began)
            began = now()
            try:
                with _DURATION.time():
                    await self._relist()
                failing = False
            except (UnavailableError, RuntimeRefusedError) as error:
                log.log(logging.DEBUG if failing else logging.WARNING, "relist: %s", error)
                failing = True
                self._quick = QUICK_RELISTS
                self._prints.clear()  # the runtime's return ends the back-off of every worker
            await asyncio.sleep(RECONNECT_S / 10)

    async def _relist(self) -> None:
        actual = {p.pod.uid: p for p in await self._runtime.list_pods()}
        for uid, worker in self._workers.items():
            if _fingerprint(actual.pop(uid, RuntimePod(worker.ref))) != self._prints.get(uid):
                worker.wake()
        for orphan in actual.values():
            self._orphan(orphan.pod)


def _fingerprint(runtime: RuntimePod) -> tuple[object, ...]:
    return (
        tuple((s.id, s.ready) for s in runtime.sandboxes),
        tuple((c.id, c.state) for c in runtime.containers if c.state is not ContainerState.CREATED),
    )
