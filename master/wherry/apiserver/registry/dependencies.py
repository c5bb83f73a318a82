"""The dependencies that the registry's verbs share: reader, writer, admission."""

import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

import orjson

from wherry.api import Object
from wherry.api.clock import Clock
from wherry.apiserver.access.authorization.authorizer import Authorizer
from wherry.apiserver.admission.builtin.quota import QuotaLocks
from wherry.apiserver.admission.chain import AdmissionChain
from wherry.apiserver.cache.cache import WatchCache
from wherry.apiserver.cache.entry_codec import CacheEntry, with_revision
from wherry.apiserver.registry.custom.conversion import CustomResourceConverter
from wherry.apiserver.registry.prepare import check_types
from wherry.apiserver.registry.read import RegistryReader
from wherry.apiserver.registry.subresources.token_request import TokenRequestHandler
from wherry.apiserver.registry.write import StoreWriter, WriteOutcome
from wherry.apiserver.verbs import ApiRequest, WriteResult
from wherry.kinds.catalogue import Catalogue
from wherry.kinds.resource import Resource

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class RegistryDependencies:
    """The dependencies that the registry's verbs share, such as caches, reader and writer.

    `RegistryDependencies` also implements `admission.object_reader.AdmissionView`, by which
    admission plugins read other objects.
    """

    clock: Clock
    rng: random.Random
    caches: Mapping[Resource, WatchCache]
    reader: RegistryReader
    writer: StoreWriter
    admission: AdmissionChain
    tokens: TokenRequestHandler
    catalogue: Catalogue
    authorizer: Authorizer
    converter: CustomResourceConverter
    turns: QuotaLocks = field(default_factory=QuotaLocks)
    _parsed: dict[object, tuple[int, list[Any]]] = field(default_factory=dict)

    async def find(
        self, resource: Resource, namespace: str, name: str, *, fresh: bool = False
    ) -> CacheEntry | None:
        """Return an object from the watch cache, or None if the object does not exist.

        With `fresh`, or on a cache miss, the object is read from the store.
        """
        key = resource.storage_key(namespace, name)
        cache = self.caches[resource]
        if not fresh and (entry := cache.get(key)) is not None:
            return entry
        kv = await self.reader.find(key)
        return None if kv is None else cache.codec.decode_entry(key, kv.value, kv.mod_revision)

    def list_cached(self, resource: Resource) -> Sequence[CacheEntry]:
        """Return all objects of a kind, as the cache has them."""
        return self.caches[resource].entries.all()

    def list_parsed(self, resource: Resource, parse: Callable[[Object], T]) -> Sequence[T]:
        """Return `parse(obj)` for each cached object of a resource.

        The result is computed again only after an object of the resource has changed.
        """
        changed = self.caches[resource].changed
        found = self._parsed.get((resource, parse))
        if found is None or found[0] != changed:
            values = [parse(orjson.loads(entry.object)) for entry in self.list_cached(resource)]
            found = self._parsed[resource, parse] = (changed, values)
        return found[1]

    def get_cached(self, resource: Resource, namespace: str, name: str) -> CacheEntry | None:
        """Return an object from the watch cache, None if the cache does not have it."""
        return self.caches[resource].get(resource.storage_key(namespace, name))

    def list_in_namespace(self, resource: Resource, namespace: str) -> Sequence[CacheEntry]:
        """Return a namespace's objects of a kind, as the cache has them."""
        return self.caches[resource].scan(namespace)

    async def wait_for_cache_sync(self) -> None:
        """Wait until the caches have every write that was acknowledged before the call."""
        await self.reader.catch_up_to_now()

    def served_versions(self, resource: Resource) -> Sequence[Resource]:
        """Return every version in which a stored kind is served."""
        rows = self.catalogue.served_resources
        if resource.custom is not None:
            alike = (r for r in rows if r.storage_prefix == resource.storage_prefix)
            return [resource, *(r for r in alike if r.kind != resource.kind)]
        return [resource, *(r for r in rows if r.conversion and r.stored_as == resource.kind)]

    async def decode_in_version(
        self, resource: Resource, entries: Sequence[CacheEntry]
    ) -> list[Object]:
        """Return stored objects as a client reads them in the version of `resource`."""
        raws: Sequence[bytes] = [entry.object for entry in entries]
        if resource.custom is not None:
            raws = await self.converter.to_served_version(resource.custom, raws)
        elif resource.conversion is not None:
            raws = [resource.conversion.to_served_json(raw) for raw in raws]
        return [orjson.loads(raw) for raw in raws]

    async def convert(self, obj: Object, source: Resource, target: Resource) -> Object:
        """Convert an object from the API version of `source` to that of `target`."""
        if target.custom is not None:
            checked = [normalize_mutated(source, obj)]
            [obj] = await self.converter.convert(target.custom, checked, target.kind.api_version)
        if source.conversion is not None:
            obj = source.conversion.to_stored_object(normalize_mutated(source, obj))
        return obj if target.conversion is None else target.conversion.to_served_object(obj)


def normalize_mutated(resource: Resource, obj: Object, *, applied: bool = False) -> Object:
    """Return an object that admission has mutated, normalised by its schema, without warnings."""
    return check_types(
        ApiRequest("update", resource, field_validation="Ignore", applies=applied), obj
    )


def to_write_result(outcome: WriteOutcome, *, created: bool = False) -> WriteResult:
    """Convert a write's outcome to the response: the object with its resourceVersion."""
    raw = with_revision(outcome.value, outcome.revision) if outcome.revision else outcome.value
    return WriteResult(raw, created=created, deleted=outcome.deleted)
