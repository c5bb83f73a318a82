"""The ingress control loop: at each change, rebuilds the routing table for HAProxy.

The `StatusPublisher` has a driver of its own, so that a table never waits for a status.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final

from wherry.addons.ingress import views
from wherry.addons.ingress.cluster_view import NAME, NAMESPACE, IngressClusterView
from wherry.addons.ingress.optional_kinds import OptionalKinds
from wherry.addons.ingress.publisher import DEFINITIONS, StatusPublisher
from wherry.addons.ingress.reuse import ReuseCache
from wherry.addons.ingress.routing_table import Entry, Table
from wherry.addons.ingress.routing_table_builder import build_routing_plan
from wherry.addons.ingress.status import ServedPlan
from wherry.api import kinds
from wherry.api.clock import Clock
from wherry.api.errors import NotFoundError
from wherry.api.gateway import (
    BACKEND_TLS_POLICY,
    GATEWAY,
    GATEWAY_CLASS,
    GROUP,
    GRPC_ROUTE,
    HTTP_ROUTE,
    REFERENCE_GRANT,
    TCP_ROUTE,
    TLS_ROUTE,
    Gateway,
    HttpRoute,
    Object,
    ReferenceGrant,
)
from wherry.api.objects import EndpointSlice, Service, View
from wherry.api.objects.own_addresses import RECORD_KEY, RECORD_NAME
from wherry.api.objects.service import SERVICE_NAME_LABEL
from wherry.client.api import Api
from wherry.client.election import LeaderElector
from wherry.client.events import EventRecorder
from wherry.client.informer import Informer
from wherry.control.caches import InformerSet
from wherry.control.driver import Driver
from wherry.control.framework import Apply, Environment, Index, Result, Source

_KEY: Final = "table"
_PAUSE_S: Final = 0.1
"""Changes within this time share one reload."""
_OPTIONAL_S: Final = 30.0
"""How long Ingresses wait for the kinds of Gateway API, which a cluster may lack."""
_VIEWS: Final[dict[kinds.Kind, type[View]]] = {
    kinds.INGRESS_CLASS: views.ControllerClass,
    kinds.INGRESS: views.Ingress,
    GATEWAY_CLASS: views.ControllerClass,
    GATEWAY: Gateway,
    HTTP_ROUTE: HttpRoute,
    REFERENCE_GRANT: ReferenceGrant,
    kinds.NAMESPACE: Object,
    kinds.SECRET: views.Secret,
    kinds.SERVICE: Service,
    kinds.ENDPOINT_SLICE: EndpointSlice,
}


@dataclass(frozen=True, slots=True)
class DeliveryResult:
    """The result of delivering a routing table to HAProxy.

    `refused` has the entries that were left out or closed, each with the reason; `writes` are the
    API writes that deliver the rest. With `again_s`, the result may differ after that time.
    """

    refused: Mapping[Entry, str]
    writes: Sequence[Apply] = ()
    again_s: float | None = None


Deliver = Callable[[Table, Mapping[str, views.Secret]], Awaitable[DeliveryResult]]


def _slice_service_keys(one: EndpointSlice) -> list[str]:
    return [f"{one.metadata.namespace}/{one.metadata.labels.get(SERVICE_NAME_LABEL, '')}"]


class Controller:
    """Builds the ingress routing table and delivers it to HAProxy.

    With an `elector`, only the elected instance writes the statuses of Ingresses and Gateways.
    """

    name = "ingress-table"
    sources = tuple(Source(kind, lambda *_: (_KEY,)) for kind in _VIEWS)
    indices = (Index(kinds.ENDPOINT_SLICE, "service", _slice_service_keys),)

    def __init__(
        self,
        api: Api,
        deliver: Deliver,
        *,
        clock: Clock,
        rng: Random,
        elector: LeaderElector | None = None,
    ) -> None:
        self._api = api
        self._deliver = deliver
        self._elector = elector
        self._translations = ReuseCache()
        self._caches = caches = InformerSet(api, rng, _VIEWS)
        self._settings, self._record = (
            Informer(
                api,
                kinds.CONFIG_MAP,
                views.IngressConfigMap,
                namespace=NAMESPACE,
                fields=f"metadata.name={name}",
                rng=rng,
            )
            for name in (NAME, RECORD_NAME)
        )
        for informer in (self._settings, self._record):
            informer.add_listener(lambda *_: self.requeue())
        self._config_maps = Informer(api, kinds.CONFIG_MAP, views.CaConfigMap, rng=rng)
        self._config_maps.add_listener(self._config_map_changed)
        self._definitions = Informer(
            api, kinds.CUSTOM_RESOURCE_DEFINITION, views.Definition, rng=rng
        )
        self._optional = OptionalKinds(api, self._definitions, self.requeue, rng)
        self._definitions.add_listener(self._definition_changed)
        self._events = EventRecorder(api, clock, NAME, rng=rng)
        self._publisher = StatusPublisher(self._optional.served_version)
        driver = partial(Driver, api=api, caches=caches, clock=clock, rng=rng, events=self._events)
        self._serving = driver(self, workers=1, most_delay_s=1.0)
        self._writing = driver(self._publisher, most_delay_s=10.0)

    async def run(self) -> None:
        """Run the informers, table delivery and status updates until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for run in (
                self._caches.run,
                self._settings.run,
                self._record.run,
                self._config_maps.run,
                self._optional.run,
                self._definitions.run,
                self._events.run,
                self._run_table_delivery,
            ):
                tasks.create_task(run())
            await (
                self._elector.run(self._run_status_writer)
                if self._elector
                else self._run_status_writer()
            )

    def requeue(self) -> None:
        """Ask for a pass although no object has changed."""
        self._serving.queue.add(_KEY)

    def _config_map_changed(
        self, old: views.CaConfigMap | None, new: views.CaConfigMap | None
    ) -> None:
        if self._optional.objects(BACKEND_TLS_POLICY) and (old and old.data) != (new and new.data):
            self.requeue()

    def _definition_changed(self, old: Object | None, new: Object | None) -> None:
        if old is not None and new is None and old.metadata.name.endswith(f".{GROUP}"):
            self._writing.queue.add(DEFINITIONS)

    async def _run_table_delivery(self) -> None:
        for kind in _VIEWS:
            if kind.group != GROUP:
                await self._caches[kind].synced.wait()
        await self._settings.synced.wait()
        with suppress(TimeoutError):
            async with asyncio.timeout(_OPTIONAL_S):
                await self._caches.wait_synced()
        self._serving.queue.add(_KEY)
        await self._serving.run()

    async def _run_status_writer(self) -> None:
        self._serving.queue.add(_KEY)
        self._writing.queue.add(DEFINITIONS)
        await self._writing.run()

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Rebuild the routing table from all objects, deliver it, and queue status updates."""
        del key
        if not await self._has_all_objects():
            return Result(again_s=_PAUSE_S)
        cluster = self._cluster_snapshot(env.now)
        planned = build_routing_plan(cluster, self._translations)
        delivery = await self._deliver(planned.table, cluster.secrets)
        if self._elector is None or self._elector.leading:
            for each in self._publisher.replace_pending_writes(
                ServedPlan(planned, delivery.refused, env.now)
            ):
                self._writing.queue.add(each)
        waits_s = filter(None, (delivery.again_s, planned.placement.holders.again_s))
        return Result(delivery.writes, min(waits_s, default=None), pause_s=_PAUSE_S)

    async def _has_all_objects(self) -> bool:
        """Tell whether no cache lacks objects; raise `ForbiddenError` if that cannot be known.

        A table that is built without a policy, or without the record of addresses, would open what
        they close.
        """
        informers: list[Informer[Any]] = [
            self._definitions,
            self._record,
            self._config_maps,
            self._caches[GATEWAY],
        ]
        optional = list(self._optional.informers.values())
        for each in (each for each in (*informers, *optional) if not each.synced.is_set()):
            try:
                if (await self._api.list(each.kind, limit=1)).items:
                    return False
            except NotFoundError:
                continue  # its definition is not established, so it has no objects
        return optional == list(self._optional.informers.values())

    def _cluster_snapshot(self, now: float) -> IngressClusterView:
        caches = self._caches
        return IngressClusterView(
            settings=self._settings.get(f"{NAMESPACE}/{NAME}") or views.IngressConfigMap(),
            ingress_classes=caches[kinds.INGRESS_CLASS].items,
            ingresses=caches[kinds.INGRESS].items,
            gateway_classes=caches[GATEWAY_CLASS].items,
            gateways=caches[GATEWAY].items,
            routes=caches[HTTP_ROUTE].items,
            grants=caches[REFERENCE_GRANT].items,
            namespaces=caches[kinds.NAMESPACE].items,
            secrets=caches[kinds.SECRET].items,
            services=caches[kinds.SERVICE].items,
            slices_of=partial(caches[kinds.ENDPOINT_SLICE].by_index, "service"),
            other_routes={k: self._optional.objects(k) for k in (GRPC_ROUTE, TLS_ROUTE, TCP_ROUTE)},
            tls_policies=self._optional.objects(BACKEND_TLS_POLICY),
            security_policies=self._optional.objects(views.SECURITY_POLICY),
            config_maps=self._config_maps.items,
            address_record=self._record.get(RECORD_KEY) or views.IngressConfigMap(),
            now=now,
        )
