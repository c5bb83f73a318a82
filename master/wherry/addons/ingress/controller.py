"""The controller of each pod: at each change, translates all objects and gives HAProxy the table.

The last table is kept in a file, so that a container that restarts while every master is dead
serves it again. The `Publisher` has a driver of its own, so that HAProxy never waits for the API.
"""

import asyncio
import logging
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import msgspec

from wherry.addons.ingress import views
from wherry.addons.ingress.cluster import NAME, Cluster
from wherry.addons.ingress.haproxy import Haproxy
from wherry.addons.ingress.plan import plan
from wherry.addons.ingress.publisher import DEFINITIONS, Publisher
from wherry.addons.ingress.status import Outcome
from wherry.addons.ingress.table import Table
from wherry.api import kinds
from wherry.api.clock import Clock
from wherry.api.errors import ConfigError
from wherry.api.objects import EndpointSlice, Service, View
from wherry.api.objects.service import SERVICE_NAME_LABEL
from wherry.client.api import Api
from wherry.client.election import LeaderElector
from wherry.client.events import EventRecorder
from wherry.control.caches import InformerSet
from wherry.control.driver import Driver
from wherry.control.framework import Environment, Index, Result, Source
from wherry.process.files import atomic_write
from wherry.process.trouble import Trouble

log = logging.getLogger(__name__)
_KEY: Final = "table"
_PAUSE_S: Final = 0.1
"""Changes within this time share one reload."""
_CHECK_S: Final = 1.0
_GATEWAY_API_S: Final = 30.0
"""How long Ingresses wait for the kinds of Gateway API, which a cluster may lack."""
_VIEWS: Final[dict[kinds.Kind, type[View]]] = {
    kinds.INGRESS_CLASS: views.Class,
    kinds.INGRESS: views.Ingress,
    views.GATEWAY_CLASS: views.Class,
    views.GATEWAY: views.Gateway,
    views.HTTP_ROUTE: views.HttpRoute,
    views.REFERENCE_GRANT: views.ReferenceGrant,
    kinds.NAMESPACE: views.Object,
    kinds.SECRET: views.Secret,
    kinds.SERVICE: Service,
    kinds.ENDPOINT_SLICE: EndpointSlice,
}


def _service_of(one: EndpointSlice) -> list[str]:
    return [f"{one.metadata.namespace}/{one.metadata.labels.get(SERVICE_NAME_LABEL, '')}"]


class Controller:
    """`identity` is the pod's name in the election of the pod that writes statuses."""

    name = "ingress-table"
    sources = tuple(Source(kind, lambda *_: (_KEY,)) for kind in _VIEWS)
    indices = (Index(kinds.ENDPOINT_SLICE, "service", _service_of),)

    def __init__(
        self, api: Api, haproxy: Haproxy, state: Path, *, identity: str, clock: Clock, rng: Random
    ) -> None:
        self._haproxy = haproxy
        self._state = state
        self._saving = Trouble(log, "the table is saved again")
        self._synced = False
        self._table: Table = ()
        self._fatal: ConfigError | None = None
        self._caches = caches = InformerSet(api, rng, _VIEWS)
        self._elector = LeaderElector(api, clock, rng=rng, name=NAME, identity=identity)
        self._events = EventRecorder(api, clock, NAME, rng=rng)
        self._publisher = Publisher()
        driver = partial(Driver, api=api, caches=caches, clock=clock, rng=rng, events=self._events)
        self._serving = driver(self, workers=1, most_delay_s=_CHECK_S)
        self._writing = driver(self._publisher, most_delay_s=10.0)

    async def run(self) -> None:
        """Serve until cancelled, then let connections end.

        Raises:
            ConfigError: HAProxy is missing, or a port that is always needed is in use.
        """
        with suppress(OSError, msgspec.DecodeError):
            self._table = msgspec.json.decode(self._state.read_bytes(), type=Table)
        try:
            async with asyncio.TaskGroup() as tasks:
                for run in (self._caches.run, self._sync, self._events.run, self._serving.run):
                    tasks.create_task(run())
                tasks.create_task(self._elector.run(self._lead))
                while self._fatal is None:
                    if not self._haproxy.running:
                        self._serving.queue.add(_KEY)
                    await asyncio.sleep(_CHECK_S)
                raise self._fatal
        finally:
            await self._haproxy.close()

    async def _sync(self) -> None:
        for kind in _VIEWS:
            if kind.group != views.GROUP:
                await self._caches[kind].synced.wait()
        with suppress(TimeoutError):
            async with asyncio.timeout(_GATEWAY_API_S):
                await self._caches.wait_synced()
        self._synced = True
        self._serving.queue.add(_KEY)

    async def _lead(self) -> None:
        self._serving.queue.add(_KEY)
        self._writing.queue.add(DEFINITIONS)
        await self._writing.run()

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Give HAProxy the table of all objects; until the caches are synced, the saved table."""
        del key
        try:
            if self._synced:
                await self._serve(env)
            elif self._table:
                await self._haproxy.serve(self._table)
        except ConfigError as error:  # the driver would retry for ever
            self._fatal = error
        return Result(pause_s=_PAUSE_S)

    async def _serve(self, env: Environment) -> None:
        planned = plan(_cluster(self._caches))
        if planned.table != self._table:
            try:
                self._state.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                atomic_write(self._state, msgspec.json.encode(planned.table), mode=0o600)
                self._saving.succeeded()
            except OSError as error:  # HAProxy must get the new endpoints all the same
                self._saving.failed(f"the table is not saved in {self._state}: {error.strerror}")
            self._table = planned.table
        refused = await self._haproxy.serve(planned.table)
        if self._elector.leading:
            for key in self._publisher.take(Outcome(planned, refused, env.now)):
                self._writing.queue.add(key)


def _cluster(caches: InformerSet) -> Cluster:
    return Cluster(
        ingress_classes=caches[kinds.INGRESS_CLASS].items,
        ingresses=caches[kinds.INGRESS].items,
        gateway_classes=caches[views.GATEWAY_CLASS].items,
        gateways=caches[views.GATEWAY].items,
        routes=caches[views.HTTP_ROUTE].items,
        grants=caches[views.REFERENCE_GRANT].items,
        namespaces=caches[kinds.NAMESPACE].items,
        secrets=caches[kinds.SECRET].items,
        services=caches[kinds.SERVICE].items,
        slices_of=partial(caches[kinds.ENDPOINT_SLICE].by_index, "service"),
    )
