"""Reports the scheduler's decision in a pod's status, and evicts the victims of a preemption."""

import logging
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from prometheus_client import Counter

from wherry.api.clock import Clock
from wherry.api.errors import NotFoundError, StatusError, UnavailableError
from wherry.api.kinds import POD
from wherry.client.api import Api
from wherry.client.events import EventRecorder
from wherry.scheduler.binding.binder import evict, is_still_unbound, set_unschedulable
from wherry.scheduler.cache.node_info import PodInfo
from wherry.scheduler.cache.nomination import Nominations
from wherry.scheduler.preemption import Preemption

log = logging.getLogger(__name__)
_VICTIMS: Final = Counter("scheduler_preemption_victims", "Pods evicted for higher-priority ones")


@dataclass(frozen=True, slots=True)
class PendingReason:
    """An unschedulable pod's message; `room` is a Preemption, or the reason why none helps."""

    message: str
    room: Preemption | str

    @property
    def text(self) -> str:
        """Return the message of the FailedScheduling Event and the PodScheduled condition."""
        reason = self.room if isinstance(self.room, str) else ""
        return f"{self.message} preemption: {reason}" if reason else self.message


class SchedulingReporter:
    """Reports pending pods and evicts victims; `events` has a recorder for each scheduler name."""

    def __init__(
        self, api: Api, clock: Clock, events: Mapping[str, EventRecorder], nominations: Nominations
    ) -> None:
        self._api = api
        self._clock = clock
        self._events = events
        self._nominations = nominations

    def record_event(
        self, about: PodInfo, type_: str, reason: str, message: str, by: str = ""
    ) -> None:
        """Record an Event on the pod `about`, from the scheduler `by` or else the pod's own."""
        events = self._events[by or about.pod.spec.scheduler_name]
        events.event(_pod_reference(about), type_, reason, message)

    async def report_unschedulable(self, info: PodInfo, pending: PendingReason) -> bool:
        """Report an unschedulable pod in an Event and its status, and evict any victims.

        Return False if a planned preemption was not carried out.
        """
        message = pending.text
        self.record_event(info, "Warning", "FailedScheduling", message)
        nominated = self._nominations.node_of(info.uid)
        try:
            await set_unschedulable(
                self._api, info, message, self._clock.now(), nominated=nominated
            )
        except (StatusError, UnavailableError) as error:
            log.debug("%s: condition not written: %s", info.key, error)
        return not isinstance(pending.room, Preemption) or await self._evict_victims(
            info, pending.room
        )

    async def _evict_victims(self, info: PodInfo, room: Preemption) -> bool:
        """Evict the preemption victims in `room` for the pod `info`.

        Return False and drop the nomination if an eviction fails, or if the API server does not
        confirm that the pod is still pending. The caller then schedules the pod again.
        """
        name = info.pod.spec.scheduler_name
        try:
            waits = await is_still_unbound(self._api, info)
        except (StatusError, UnavailableError) as error:
            log.info("%s: nothing evicted: %s", info.key, error)
            waits = False
        if not waits:
            self._nominations.remove(info.uid)
            return False
        for victim in room.victims:
            try:
                await evict(self._api, victim, name, self._clock.now())
            except NotFoundError:
                continue
            except (StatusError, UnavailableError) as error:
                log.info("%s: %s not evicted: %s", info.key, victim.key, error)
                self._nominations.remove(info.uid)
                return False
            _VICTIMS.inc()
            message = f"Preempted by pod {info.uid} on node {room.node}"
            self.record_event(victim, "Normal", "Preempted", message, by=name)
        return True


def _pod_reference(info: PodInfo) -> dict[str, str]:
    meta = info.pod.metadata
    return {
        "apiVersion": POD.api_version,
        "kind": POD.kind,
        "namespace": meta.namespace,
        "name": meta.name,
        "uid": meta.uid,
        "resourceVersion": meta.resource_version,
    }
