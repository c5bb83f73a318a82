"""The scheduler as a component: informers, leader election, and the loop while it leads."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final, TypeVar

from wherry.api.clock import Clock
from wherry.api.errors import StatusError, UnavailableError
from wherry.api.kinds import (
    NAMESPACE,
    NODE,
    POD,
    POD_DISRUPTION_BUDGET,
    RESOURCE_CLAIM,
    SERVICE,
    Kind,
)
from wherry.api.objects import Decoder, Service
from wherry.client.api import Api
from wherry.client.election import LeaderElector
from wherry.client.events import GATHER_S, EventRecorder
from wherry.client.informer import HasMetadata, Informer
from wherry.scheduler.binding.binder import DefaultBinder
from wherry.scheduler.cache.assumed import ClaimCaches
from wherry.scheduler.config.configuration import PUBLISHED
from wherry.scheduler.framework import BindPlugin, Profile
from wherry.scheduler.loop import SchedulingLoop
from wherry.scheduler.plugins.default import DEFAULT_PROFILE
from wherry.scheduler.queue import FIRST_BACKOFF_S, MAX_BACKOFF_S, SchedulingQueue
from wherry.scheduler.views import MetadataOnlyObject, Node, Pod, PodDisruptionBudget

LEASE_NAME: Final = "kube-scheduler"
_CATCH_UP_S: Final = 0.2
T = TypeVar("T", bound=HasMetadata)


@dataclass(frozen=True, slots=True)
class SchedulerConfig:
    """The scheduler's settings, from its flags.

    Attributes:
        identity: Unique for this incarnation of the process.
        profiles: The scheduling profiles; a pod picks one by `spec.schedulerName`.
        document: The KubeSchedulerConfiguration as JSON, which the leader publishes in its Lease.
        first_backoff_s: A pod's backoff after its first failed attempt; doubles each time.
        most_backoff_s: The longest wait.
        leader_elect: Compete for the Lease; without, lead from the start.
        lease_name: The Lease's name in kube-system: another one for a scheduler of other pods.
        lease_s: How long after the last renewal another candidate may take the Lease.
        renew_s: How long a leader tries to renew before it stops.
        retry_s: Pause between attempts.
        masters: File with the names of all masters; a lone one renews its Lease less often.
        lock_id: See `LeaderElector`.
    """

    identity: str
    profiles: Sequence[Profile] = (DEFAULT_PROFILE,)
    document: str = ""
    first_backoff_s: float = FIRST_BACKOFF_S
    most_backoff_s: float = MAX_BACKOFF_S
    leader_elect: bool = True
    lease_name: str = LEASE_NAME
    lease_s: float = 15.0
    renew_s: float = 10.0
    retry_s: float = 2.0
    masters: Path | None = None
    lock_id: str = ""


class Scheduler:
    """Watches the cluster, stands for election, and runs the scheduling loop while it leads.

    Args:
        config: The settings from flags and the configuration file.
        api: The API server client.
        clock: For timestamps and backoff.
        rng: For tie-breaking, jitter and Event names.
        binder: Writes the bindings; the default asks the API server to bind.
    """

    def __init__(
        self,
        config: SchedulerConfig,
        api: Api,
        *,
        clock: Clock,
        rng: Random,
        binder: BindPlugin | None = None,
    ) -> None:
        self._config = config
        self._api = api
        self._clock = clock
        self._rng = rng
        self._binder = binder or DefaultBinder(api)
        self._loop: SchedulingLoop | None = None
        self._informers: list[tuple[Informer[Any], Callable[[SchedulingLoop, Any, Any], None]]] = []
        self._watch_kind(NODE, Node, SchedulingLoop.node_changed)
        self._watch_kind(SERVICE, Service, SchedulingLoop.service_changed)
        self._watch_kind(NAMESPACE, MetadataOnlyObject, SchedulingLoop.namespace_changed)
        for kind, cache in ClaimCaches().caches.items():
            self._watch_kind(
                kind, cache.view, partial(SchedulingLoop.claim_object_changed, kind=kind)
            )
        self._watch_kind(POD_DISRUPTION_BUDGET, PodDisruptionBudget, SchedulingLoop.budget_changed)
        self._pods = self._watch_kind(POD, Pod, SchedulingLoop.pod_changed)

    def _watch_kind(
        self,
        kind: Kind,
        view: type[T],
        changed: Callable[[SchedulingLoop, T | None, T | None], None],
    ) -> Informer[T]:
        """Watch a kind, and pass each change to the scheduling loop, if this process leads."""

        def forward_change(old: T | None, new: T | None) -> None:
            if self._loop is not None:
                changed(self._loop, old, new)

        informer = Informer(self._api, kind, view, rng=self._rng)
        informer.add_listener(forward_change)
        self._informers.append((informer, changed))
        return informer

    def not_ready_reason(self) -> str | None:
        """Return a message for the readiness check until all informers have synced, then None."""
        synced = all(informer.synced.is_set() for informer, _ in self._informers)
        return None if synced else "caches are not synced"

    async def run(self) -> None:
        """Run the informers and leader election, and schedule as the leader, until cancelled."""
        config = self._config
        events = {
            profile.name: EventRecorder(
                self._api, self._clock, profile.name, rng=self._rng, gather_s=GATHER_S
            )
            for profile in config.profiles
        }

        async def lead() -> None:
            await self._lead(events)

        async with asyncio.TaskGroup() as group:
            for name, recorder in events.items():
                group.create_task(recorder.run(), name=f"events of {name}")
            for informer, _ in self._informers:
                group.create_task(informer.run(), name=f"informer {informer.kind.plural}")
            for informer, _ in self._informers:
                await informer.synced.wait()
            if not config.leader_elect:
                await lead()
                return
            elector = LeaderElector(
                self._api,
                self._clock,
                rng=self._rng,
                name=config.lease_name,
                identity=config.identity,
                lease_s=config.lease_s,
                renew_s=config.renew_s,
                retry_s=config.retry_s,
                masters=config.masters,
                lock_id=config.lock_id,
                annotations={PUBLISHED: config.document},
            )
            await elector.run(lead)

    async def _wait_for_claim_sync(self) -> None:
        """Wait until the ResourceClaim informer shows all allocations of the former leader.

        A resourceVersion conflict prevents binding a volume twice, but no such conflict prevents
        allocating a device twice.
        """
        watch = next(each for each, _ in self._informers if each.kind == RESOURCE_CLAIM)
        newest = None
        while True:
            with suppress(StatusError, UnavailableError):
                if newest is None:
                    claims = map(
                        Decoder(MetadataOnlyObject), (await self._api.list(RESOURCE_CLAIM)).items
                    )
                    newest = max((int(c.metadata.resource_version) for c in claims), default=0)
                if watch.revision >= newest:
                    return
            await asyncio.sleep(_CATCH_UP_S)

    async def _catch_up(self) -> None:
        """After an outage, wait for all kinds: a new pod may arrive before its node's cordon."""
        for informer, _ in self._informers:
            await informer.catch_up()

    async def _lead(self, events: Mapping[str, EventRecorder]) -> None:
        """Run a new scheduling loop, filled from the informers, while this process leads.

        An earlier term's loop is not reused, since its assumed bindings may not have happened.
        """
        config = self._config
        await self._wait_for_claim_sync()
        self._loop = loop = SchedulingLoop(
            self._api,
            clock=self._clock,
            rng=self._rng,
            profiles={profile.name: profile for profile in config.profiles},
            binder=self._binder,
            events=events,
            queue=SchedulingQueue(config.first_backoff_s, config.most_backoff_s),
            find=self._pods.get,
            catch_up=self._catch_up,
        )
        for informer, changed in self._informers:
            for obj in informer.values():
                changed(loop, None, obj)
        try:
            await loop.run()
        finally:
            self._loop = None
