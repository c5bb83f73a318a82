"""`Registry`: the verbs (`wherry.apiserver.verbs`) over a store, and the caches behind them.

Each verb is implemented in another module of this package; `Registry` wires them together.
"""

import asyncio
import random
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Any, cast

import orjson

from wherry.api import Object, kinds
from wherry.api.clock import Clock
from wherry.apiserver.access.authentication.node_membership import NodeMembership
from wherry.apiserver.access.authorization import pod_summary
from wherry.apiserver.access.authorization.authorizer import Authorizer
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation
from wherry.apiserver.admission.connect_options import connect_options
from wherry.apiserver.admission.plugins import build_chain
from wherry.apiserver.cache.cache import WatchCache
from wherry.apiserver.cache.entry_codec import CacheEntry
from wherry.apiserver.cache.store_feed import CacheSubscriber, FeedSubscriber, StoreFeed
from wherry.apiserver.registry import delete, update
from wherry.apiserver.registry.allocator import ServiceAllocator, kubernetes_service_ip
from wherry.apiserver.registry.compaction import CompactedRevision, Compactor
from wherry.apiserver.registry.config import RegistryConfig
from wherry.apiserver.registry.create import create
from wherry.apiserver.registry.custom.controller import CrdController
from wherry.apiserver.registry.custom.conversion import CustomResourceConverter
from wherry.apiserver.registry.custom.converting_storage import ConvertingReader, ConvertingWriter
from wherry.apiserver.registry.custom.crd_tracker import CrdChangeSignal, CrdTracker, WatchCaches
from wherry.apiserver.registry.dependencies import RegistryDependencies
from wherry.apiserver.registry.event_lease import EventLease
from wherry.apiserver.registry.leak_sweep import LeakSweep
from wherry.apiserver.registry.request_options import VIEWS, not_served_error
from wherry.apiserver.registry.side_effects import SideEffects
from wherry.apiserver.registry.subresources import scale
from wherry.apiserver.registry.subresources.action_dispatch import perform_action
from wherry.apiserver.registry.subresources.token_request import TokenRequestHandler
from wherry.apiserver.tunnel.webhook_https_client import OutboundClient
from wherry.apiserver.verbs import (
    ApiRequest,
    DeleteOptions,
    ListOptions,
    ListPage,
    Push,
    WatchOptions,
    WriteResult,
)
from wherry.client.api import PatchType, WatchEvent
from wherry.kinds.catalogue import BUILT_IN, Catalogue
from wherry.kinds.resource import Resource
from wherry.store.kv import Store


class Registry:
    """Implements the API's `Verbs` on a store.

    `run()` fills the caches, and reads wait for that.

    `outbound` builds the HTTP client for webhooks. `token_clock` gives the time for ServiceAccount
    tokens, where `clock` is not the clients' real time.
    """

    def __init__(
        self,
        store: Store,
        *,
        clock: Clock,
        rng: random.Random,
        config: RegistryConfig | None = None,
        catalogue: Catalogue | None = None,
        outbound: Callable[["Registry", random.Random], OutboundClient] = OutboundClient,
        token_clock: Clock | None = None,
    ) -> None:
        self._rng = rng
        self.catalogue = catalogue or Catalogue()
        self.config = config or RegistryConfig()
        self.caches = WatchCaches(map(self._create_watch_cache, self.catalogue.stored_resources))
        services = ServiceAllocator(
            BUILT_IN[kinds.SERVICE],
            cidr=self.config.service_cidr,
            node_ports=self.config.node_ports,
            reserved=(kubernetes_service_ip(self.config.service_cidr), self.config.dns_ip),
            rng=rng,
        )
        subscribers: list[FeedSubscriber] = [
            CacheSubscriber(cache) for cache in self.caches.values()
        ]
        compacted = CompactedRevision()
        changes = CrdChangeSignal()
        subscribers += [services.ips, services.ports, compacted, changes]
        self.feed = StoreFeed(store, subscribers, rng=rng)
        self.outbound = outbound(self, rng)
        self.converter = converter = CustomResourceConverter(self.outbound, rng)
        self._definitions = CrdTracker(
            self.feed, changes, self.caches, self.catalogue, converter, self._create_watch_cache
        )
        self._reader = ConvertingReader(
            converter,
            self.catalogue,
            store,
            self.feed,
            self.caches,
            compacted,
            fresh_timeout_s=self.config.fresh_timeout_s,
        )
        self._compacted = compacted
        self._compactor = Compactor(store, interval_s=self.config.compact_s)
        self.members = NodeMembership(self.caches) if self.config.revokes_nodes else None
        self.authorizer = Authorizer(self.caches)
        event_lease = EventLease(store, clock, self.config.event_ttl_s)
        self._sweep = LeakSweep(store, self.caches[BUILT_IN[kinds.SERVICE]], event_lease, clock)
        self._parts = RegistryDependencies(
            clock=clock,
            rng=rng,
            caches=self.caches,
            reader=self._reader,
            writer=ConvertingWriter(
                converter,
                store,
                self._reader,
                self.caches,
                SideEffects(self._reader, services, self.config, clock, rng),
                event_lease,
                clock if self.config.authors else None,
            ),
            admission=build_chain(self.config.admission, clock, rng, self.outbound),
            tokens=TokenRequestHandler(self.config.tokens, clock=token_clock or clock, rng=rng),
            catalogue=self.catalogue,
            authorizer=self.authorizer,
            converter=converter,
        )

    def _create_watch_cache(self, resource: Resource) -> WatchCache:
        return WatchCache(
            resource,
            ring_events=self.config.ring_events,
            ring_bytes=self.config.ring_bytes,
            queue_events=self.config.queue_events,
        )

    @property
    def synced(self) -> asyncio.Event:
        """Set once the caches hold the store's state: the server is ready."""
        return self._definitions.synced

    async def run(self) -> None:
        """Follow the store, send bookmarks and compact, until cancelled; then every watch ends."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.feed.run())
                tasks.create_task(self._maintain_caches())
                tasks.create_task(self._compactor.run())
                tasks.create_task(self._sweep.run(self.synced))
                tasks.create_task(self.outbound.run())
                tasks.create_task(self._definitions.run())
                tasks.create_task(CrdController(self._definitions, self._parts).run())
        finally:
            for cache in self.caches.values():
                cache.end_watches()

    async def _maintain_caches(self) -> None:
        while True:
            await asyncio.sleep(self._rng.uniform(*self.config.bookmark_s))
            for cache in self.caches.values():
                cache.send_bookmarks()
                cache.compact_history(self._compacted.revision)

    # -- reading ----------------------------------------------------------------------------

    async def get(self, request: ApiRequest, revision: str = "") -> bytes:
        raw = await self._reader.get(request.resource, request.namespace, request.name, revision)
        if request.subresource == "scale" and request.served_subresource:
            return orjson.dumps(scale.build_scale(request.resource, orjson.loads(raw)))
        if request.subresource not in VIEWS:
            raise not_served_error(request, "get")
        return pod_summary.summarize(raw) if pod_summary.is_summarized(request) else raw

    async def list(self, request: ApiRequest, options: ListOptions) -> ListPage:
        page = await self._reader.list(request.resource, request.namespace, options)
        if pod_summary.is_summarized(request):
            return replace(page, items=[pod_summary.summarize(pod) for pod in page.items])
        return page

    def watch(
        self,
        request: ApiRequest,
        options: WatchOptions,
        push: Push | None = None,
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        if pod_summary.is_summarized(request):
            return self._watch_pod_summaries(request, options)
        return self._reader.watch(request.resource, request.namespace, options, push)

    async def _watch_pod_summaries(
        self, request: ApiRequest, options: WatchOptions
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        batches = self._reader.watch(request.resource, request.namespace, options)
        async with aclosing(cast("AsyncGenerator[Sequence[WatchEvent], None]", batches)):
            async for batch in batches:
                yield pod_summary.summarize_events(batch)

    async def find(
        self, resource: Resource, namespace: str, name: str, *, fresh: bool = False
    ) -> CacheEntry | None:
        """Return an object from the watch cache, or None if the object does not exist.

        With `fresh`, or on a cache miss, the object is read from the store. Authentication uses
        this.
        """
        return await self._parts.find(resource, namespace, name, fresh=fresh)

    # -- writing ----------------------------------------------------------------------------

    async def _wait_until_synced(self) -> RegistryDependencies:
        """Return the shared `RegistryDependencies` once the watch caches are filled after a start.

        Empty caches would hide every admission webhook and policy.
        """
        if not self.synced.is_set():
            await self._reader.catch_up_to_now()
        return self._parts

    async def admit_connect(self, request: ApiRequest, target: str) -> None:
        """Run admission for an exec, attach, port-forward or proxy to the URL `target`."""
        attempt = AdmissionAttempt(
            AdmissionOperation.CONNECT, request, connect_options(request, target)
        )
        await self._parts.admission.admit(attempt, await self._wait_until_synced())

    async def create(self, request: ApiRequest, obj: Object) -> WriteResult:
        """Create an object, or act on a subresource; the registry may change `obj` in place."""
        if request.subresource:
            return await perform_action(await self._wait_until_synced(), request, obj)
        return await create(await self._wait_until_synced(), request, obj)

    async def update(self, request: ApiRequest, obj: Object) -> WriteResult:
        return await update.update(await self._wait_until_synced(), request, obj)

    async def patch(self, request: ApiRequest, patch: Any, patch_type: PatchType) -> WriteResult:
        return await update.patch(await self._wait_until_synced(), request, patch, patch_type)

    async def delete(self, request: ApiRequest, options: DeleteOptions) -> WriteResult:
        return await delete.delete(await self._wait_until_synced(), request, options)

    async def delete_collection(
        self, request: ApiRequest, selection: ListOptions, options: DeleteOptions
    ) -> ListPage:
        return await delete.delete_collection(
            await self._wait_until_synced(), request, selection, options
        )
