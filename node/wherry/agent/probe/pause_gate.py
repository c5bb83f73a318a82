"""Keeps the pause of a backup or an export from failing a pod's probes.

No probe begins while its pod is paused. One that a pause has overlapped runs again if it fails.
"""

import asyncio
import contextlib
import math
from collections.abc import Collection, Iterator
from typing import Final

from wherry.agent.probe.results import ProbeResult
from wherry.agent.probe.runner import ProbeRunner
from wherry.agent.runtime.interface import ContainerRecord
from wherry.agent.spec.lifecycle_views import Probe
from wherry.agent.spec.views import Container, Pod
from wherry.api.clock import Clock

RECOVERY_S: Final = 2.0
"""A thawed program gets this time for the requests that have queued up."""
_POLL_S: Final = 0.25
_FORGET_S: Final = 3600.0


class PauseGate:
    """A `ProbeRunner` that passes probes on to `runner`, except around a pause of their pod."""

    def __init__(self, runner: ProbeRunner, clock: Clock) -> None:
        self.dials = runner.dials
        self._runner = runner
        self._clock = clock
        self._held_until: dict[str, float] = {}

    @contextlib.contextmanager
    def holding(self, uids: Collection[str]) -> Iterator[None]:
        """Hold back the probes of the pods with these uids, until `RECOVERY_S` after the block."""
        recent = self._clock.monotonic() - _FORGET_S
        self._held_until = {uid: at for uid, at in self._held_until.items() if at > recent}
        self._held_until |= dict.fromkeys(uids, math.inf)
        try:
            yield
        finally:
            self._held_until |= dict.fromkeys(uids, self._clock.monotonic() + RECOVERY_S)

    async def run(
        self, pod: Pod, container: Container, record: ContainerRecord, probe: Probe, pod_ip: str
    ) -> ProbeResult:
        """Run the probe when its pod is not paused, and return its result."""
        uid = pod.metadata.uid
        while True:
            began = self._clock.monotonic()
            if self._held_until.get(uid, -math.inf) > began:
                await asyncio.sleep(_POLL_S)
                continue
            result = await self._runner.run(pod, container, record, probe, pod_ip)
            if result.success or self._held_until.get(uid, -math.inf) <= began:
                return result

    def with_effective_probes(self, pod: Pod) -> Pod:
        """Return `pod` with the probes that the runner wants run."""
        return self._runner.with_effective_probes(pod)
