"""Decides when a pod's volumes are set up, and when they are updated.

Volumes are set up before the sandbox runs, and updated when it has an address (/etc/hosts and the
downward API show it), when a source has changed, and periodically.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Final

from wherry.agent.plugins.events import PodEvents
from wherry.agent.pod.host_resources import PodHost
from wherry.agent.runtime.interface import Sandbox
from wherry.agent.spec.views import Pod
from wherry.agent.storage.projection import MountError
from wherry.api.clock import Clock

REFRESH_S: Final = 60.0
"""How often volumes are refreshed without an event, because tokens expire."""
_TOKEN_VOLUME: Final = "kube-api-access-"  # noqa: S105 - the start of its name


class PodVolumes:
    """Tracks when the volumes of one pod were set up, and refreshes them when due."""

    def __init__(self, host: PodHost, clock: Clock, events: PodEvents) -> None:
        self._host = host
        self._clock = clock
        self._events = events
        self._prepared_at = float("-inf")
        self._outdated = False
        self._prepared_for: str | None = None

    def mark_stale(self) -> None:
        """Mark the volumes for a refresh, because a source such as a ConfigMap has changed.

        The mark also holds if the volumes are being set up right now.
        """
        self._outdated = True

    def mark_unmounted(self) -> None:
        """Have the volumes set up again before the next container starts."""
        self._prepared_for = None

    def is_set_up_for(self, sandbox: Sandbox) -> bool:
        """Tell whether the volumes were last set up for `sandbox`, and so with its pod IPs."""
        return self._prepared_for == sandbox.id

    async def prepare(self, pod: Pod, sandbox: Sandbox | None, pod_ips: tuple[str, ...]) -> None:
        """Make the pod's volumes; a failure is recorded as an event, and raised.

        Raises:
            MountError: a volume cannot be made.
        """
        self._prepared_at = self._clock.now()
        self._outdated = False
        try:
            await self._host.prepare(pod, pod_ips)
        except MountError as error:
            self._events.record_pod_event("Warning", "FailedMount", str(error))
            raise
        self._prepared_for = sandbox.id if sandbox is not None else None

    @contextlib.asynccontextmanager
    async def around_sandbox_creation(
        self, pod: Pod, before: Sandbox | None, pod_ips: tuple[str, ...]
    ) -> AsyncIterator[None]:
        """Set up the pod's volumes around a block that creates a sandbox in place of `before`.

        Volumes come first, so that a pod with a missing volume takes no IP. If the ServiceAccount's
        volume is the only one, it is set up concurrently with the block; if that fails, the first
        container tries again and reports it.

        Raises:
            MountError: another volume cannot be made.
        """
        volumes = pod.spec.used_volumes
        if len(volumes) != 1 or not volumes[0].name.startswith(_TOKEN_VOLUME):
            await self.prepare(pod, before, pod_ips)
            yield
            return
        beside = asyncio.ensure_future(self._try_prepare(pod, pod_ips))
        try:
            yield
        except asyncio.CancelledError:
            beside.cancel()
            raise
        finally:
            await beside  # also after a refusal: the next attempt must not write beside it

    async def _try_prepare(self, pod: Pod, pod_ips: tuple[str, ...]) -> None:
        with contextlib.suppress(MountError):
            await self._host.prepare(pod, pod_ips)

    async def refresh(
        self, pod: Pod, sandbox: Sandbox, pod_ips: tuple[str, ...], now: float
    ) -> float:
        """Update the volumes if that is due or the clock was set back; return the next due time."""
        set_back = now < self._prepared_at - REFRESH_S
        if self._outdated or set_back or now >= self._prepared_at + REFRESH_S:
            with contextlib.suppress(MountError):  # the event has been written
                await self.prepare(pod, sandbox, pod_ips)
        return now if self._outdated else self._prepared_at + REFRESH_S
