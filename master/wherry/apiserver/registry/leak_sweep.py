"""Removes what releases up to 0.6.0 have leaked into the store, once at each start.

* An Event that was updated lost its lease, and so never expired.
* A Service whose last finalizer was removed through `status` kept its cluster IPs and node ports.

Such keys also come back with an old backup. Each change compares the revisions that it was decided
on, so several API servers may sweep while clients write.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

from wherry.api import Object, kinds
from wherry.api.clock import Clock
from wherry.api.errors import InsufficientStorageError, ServiceUnavailableError, UnavailableError
from wherry.api.times import parse_time
from wherry.apiserver.cache.cache import WatchCache
from wherry.apiserver.cache.entry_codec import HEAD, decode
from wherry.apiserver.registry.allocator import IP_PREFIX, PORT_PREFIX, allocation_keys
from wherry.apiserver.registry.event_lease import EVENT_PREFIX, EventLease
from wherry.kinds.catalogue import BUILT_IN
from wherry.store.kv import (
    Compare,
    CompareTarget,
    DeleteRange,
    KeyValue,
    LeaseNotFoundError,
    Put,
    Range,
    Store,
    prefix_end,
)

_LOG = logging.getLogger(__name__)
_PAGE_KEYS: Final = 1000
_RETRY_S: Final = 60.0


class LeakSweep:
    """Frees the addresses that no Service has, and lets Events without a lease expire."""

    def __init__(
        self, store: Store, services: WatchCache, event_lease: EventLease, clock: Clock
    ) -> None:
        self._store = store
        self._services = services
        self._event_lease = event_lease
        self._clock = clock

    async def run(self, synced: asyncio.Event) -> None:
        """Sweep when the caches are `synced`; return after one pass that the store took whole."""
        await synced.wait()
        while True:
            try:
                await self._free_addresses()
                if await self._expire_events():
                    return
            except (UnavailableError, ServiceUnavailableError, InsufficientStorageError) as error:
                _LOG.info("the sweep for leaked keys will be repeated: %s", error)
            await asyncio.sleep(_RETRY_S)

    async def _free_addresses(self) -> None:
        for prefix in (IP_PREFIX, PORT_PREFIX):
            async for claim in self._scan(prefix, keys_only=False):
                namespace, _, name = claim.value.decode().partition("/")
                key = BUILT_IN[kinds.SERVICE].storage_key(namespace, name)
                cached = self._services.get(key)
                if cached is None or claim.key not in allocation_keys(decode(cached.stored_value)):
                    await self._free_unless_held(claim, key)

    async def _free_unless_held(self, claim: KeyValue, service_key: bytes) -> None:
        service = await self._read(service_key)
        if service is not None and (
            not _is_readable(service) or claim.key in allocation_keys(decode(service.value))
        ):
            return
        revision = 0 if service is None else service.mod_revision
        guards = [_is_unchanged(claim), Compare(service_key, CompareTarget.MOD, "=", revision)]
        if (await self._store.txn(guards, [DeleteRange(claim.key)])).succeeded:
            _LOG.info("freed %s, which no Service has", claim.key.decode())

    async def _expire_events(self) -> bool:
        """Delete the overdue Events that have no lease, and give one to the others.

        Returns whether all are done. A full store grants no lease, but deletions give it room.
        """
        is_done = True
        async for listed in self._scan(EVENT_PREFIX, keys_only=True):
            event = None if listed.lease else await self._read(listed.key)
            if event is None or event.lease or not _is_readable(event):
                continue
            age_s = self._clock.now() - _last_seen(decode(event.value))
            if age_s > self._event_lease.ttl_s:
                await self._store.txn([_is_unchanged(event)], [DeleteRange(event.key)])
            elif not await self._attach_lease(event):
                is_done = False
        return is_done

    async def _attach_lease(self, event: KeyValue) -> bool:
        lease = 0
        try:
            lease = await self._event_lease.current_lease_id()
            await self._store.txn([_is_unchanged(event)], [Put(event.key, event.value, lease)])
        except LeaseNotFoundError:
            self._event_lease.forget(lease)
            return False
        except InsufficientStorageError:
            return False
        return True

    async def _read(self, key: bytes) -> KeyValue | None:
        return next(iter((await self._store.range(Range(key))).kvs), None)

    async def _scan(self, prefix: bytes, *, keys_only: bool) -> AsyncIterator[KeyValue]:
        start = prefix
        while True:
            request = Range(start, prefix_end(prefix), limit=_PAGE_KEYS, keys_only=keys_only)
            page = await self._store.range(request)
            for kv in page.kvs:
                yield kv
            if not (page.more and page.kvs):
                return
            start = page.kvs[-1].key + b"\0"


def _is_readable(kv: KeyValue) -> bool:
    """Tell whether a value is an object, and not another program's or one without its key."""
    return kv.value.startswith(HEAD)


def _is_unchanged(kv: KeyValue) -> Compare:
    return Compare(kv.key, CompareTarget.MOD, "=", kv.mod_revision)


def _last_seen(event: Object) -> float:
    """Return the latest time that an Event names, in seconds since 1970."""
    texts = [
        event["metadata"].get("creationTimestamp"),
        event.get("lastTimestamp"),
        (event.get("series") or {}).get("lastObservedTime"),
    ]
    latest = 0.0
    for text in filter(None, texts):
        with suppress(ValueError):
            latest = max(latest, parse_time(text))
    return latest
