"""The control loop: at each change, translate all objects and give HAProxy the table.

The last table is kept in a file, so that a container that restarts while every master is dead
serves it again.
"""

import asyncio
import logging
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any, Final

import msgspec

from wherry.addons.ingress import views
from wherry.addons.ingress.cluster import Cluster
from wherry.addons.ingress.haproxy import Haproxy
from wherry.addons.ingress.plan import plan
from wherry.addons.ingress.publisher import Publisher
from wherry.addons.ingress.status import Outcome
from wherry.addons.ingress.table import Table
from wherry.api import kinds
from wherry.api.clock import Clock
from wherry.api.errors import ConfigError
from wherry.api.kinds import Kind
from wherry.api.objects import EndpointSlice, Service
from wherry.api.times import format_time
from wherry.client.api import Api
from wherry.client.informer import Informer, T
from wherry.process.files import atomic_write
from wherry.process.trouble import Trouble

log = logging.getLogger(__name__)
_PAUSE_S: Final = 0.1
"""Changes within this time share one reload."""
_CHECK_S: Final = 1.0
_GATEWAY_API_S: Final = 30.0
"""How long Ingresses wait for the kinds of Gateway API, which a cluster may lack."""


class Controller:
    """One in each pod; `identity` is its name in the election of the one that writes statuses."""

    def __init__(
        self, api: Api, haproxy: Haproxy, state: Path, *, identity: str, clock: Clock, rng: Random
    ) -> None:
        self._haproxy = haproxy
        self._state = state
        self._clock = clock
        self._publisher = Publisher(api, identity=identity, clock=clock, rng=rng)
        self._informers: list[Informer[Any]] = []
        self._dirty = asyncio.Event()
        self._synced = False
        self._table: Table = ()

        def follow(kind: Kind, view: type[T]) -> Informer[T]:
            informer = Informer(api, kind, view, rng=rng)
            informer.add_listener(lambda _old, _new: self._dirty.set())
            self._informers.append(informer)
            return informer

        self._saving = Trouble(log, "the table is saved again")
        slices = follow(kinds.ENDPOINT_SLICE, EndpointSlice)
        slices.add_index("service", _service_of)
        self._cluster = Cluster(
            ingress_classes=follow(kinds.INGRESS_CLASS, views.Class).items,
            ingresses=follow(kinds.INGRESS, views.Ingress).items,
            gateway_classes=follow(views.GATEWAY_CLASS, views.Class).items,
            gateways=follow(views.GATEWAY, views.Gateway).items,
            routes=follow(views.HTTP_ROUTE, views.HttpRoute).items,
            grants=follow(views.REFERENCE_GRANT, views.ReferenceGrant).items,
            namespaces=follow(kinds.NAMESPACE, views.Object).items,
            secrets=follow(kinds.SECRET, views.Secret).items,
            services=follow(kinds.SERVICE, Service).items,
            slices_of=lambda key: slices.by_index("service", key),
        )

    async def run(self) -> None:
        """Serve until cancelled, then let connections end."""
        with suppress(OSError, msgspec.DecodeError):
            self._table = msgspec.json.decode(self._state.read_bytes(), type=Table)
        try:
            async with asyncio.TaskGroup() as tasks:
                for informer in self._informers:
                    tasks.create_task(informer.run(), name=informer.kind.plural)
                tasks.create_task(self._wait_for_sync(), name="sync")
                tasks.create_task(self._publisher.run(), name="publisher")
                tasks.create_task(self._loop(), name="reconcile")
        finally:
            await self._haproxy.close()

    async def _wait_for_sync(self) -> None:
        for informer in self._informers:
            if informer.kind.group != views.GROUP:
                await informer.synced.wait()
        with suppress(TimeoutError):
            async with asyncio.timeout(_GATEWAY_API_S):
                for informer in self._informers:
                    await informer.synced.wait()
        self._synced = True
        self._dirty.set()

    async def _loop(self) -> None:
        while True:
            if self._dirty.is_set() or not self._haproxy.running:
                self._dirty.clear()
                try:
                    await self._reconcile()
                except ConfigError:
                    raise
                except Exception:  # whatever it is, HAProxy must go on with the last table
                    log.exception("the table is not up to date; trying again")
                    await asyncio.sleep(_CHECK_S)
                    self._dirty.set()
                await asyncio.sleep(_PAUSE_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(_CHECK_S):
                    await self._dirty.wait()

    async def _reconcile(self) -> None:
        if not self._synced:
            if self._table:
                await self._haproxy.serve(self._table)
            return
        planned = plan(self._cluster)
        if planned.table != self._table:
            try:
                self._state.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                atomic_write(self._state, msgspec.json.encode(planned.table), mode=0o600)
                self._saving.succeeded()
            except OSError as error:  # HAProxy must get the new endpoints all the same
                self._saving.failed(f"the table is not saved in {self._state}: {error.strerror}")
            self._table = planned.table
        refused = await self._haproxy.serve(planned.table)
        self._publisher.publish(Outcome(planned, refused, format_time(self._clock.now())))


def _service_of(one: EndpointSlice) -> list[str]:
    return [f"{one.metadata.namespace}/{one.metadata.labels.get('kubernetes.io/service-name', '')}"]
