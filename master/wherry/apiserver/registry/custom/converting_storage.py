"""The registry's reader and writer, with the conversion of custom resources.

Their callers (patches, apply, admission, validation) see objects in the version of the request.
Built-in kinds pass through.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Any, cast

import orjson
from msgspec import structs

from wherry.api import kinds
from wherry.apiserver import status_errors
from wherry.apiserver.cache.entry_codec import decode, with_revision, without_revision
from wherry.apiserver.registry.custom.conversion import CustomResourceConverter
from wherry.apiserver.registry.custom.selection import (
    FieldFilteredWatch,
    matches,
    parse_custom_field_selector,
)
from wherry.apiserver.registry.read import RegistryReader
from wherry.apiserver.registry.write import StoreWriter, WriteOutcome
from wherry.apiserver.verbs import ApiRequest, ListOptions, ListPage, Push, WatchOptions
from wherry.apiserver.write_plan import CurrentObject, Make, Transform, TxnGuard
from wherry.client.api import EventType, WatchEvent
from wherry.kinds.catalogue import BUILT_IN, Catalogue
from wherry.kinds.custom.validation import json_equal
from wherry.kinds.custom.version import CustomVersion
from wherry.kinds.resource import Resource
from wherry.store.kv import Compare, CompareTarget

DEFINITIONS = BUILT_IN[kinds.CUSTOM_RESOURCE_DEFINITION]


class ConvertingReader(RegistryReader):
    """A `RegistryReader` that converts custom resources to the version of the request."""

    def __init__(
        self, converter: CustomResourceConverter, catalogue: Catalogue, *args: Any, **kwargs: Any
    ) -> None:
        super().__init__(*args, **kwargs)
        self._catalogue = catalogue
        self._converter = converter

    async def get(self, resource: Resource, namespace: str, name: str, revision: str = "") -> bytes:
        raw = await super().get(resource, namespace, name, revision)
        if resource.custom is not None:
            [raw] = await self._converter.to_served_version(resource.custom, [raw])
        return raw

    async def list(self, resource: Resource, namespace: str, options: ListOptions) -> ListPage:
        """Return a page of objects, with custom resources converted to the request's version.

        With a selector on `selectableFields`, a page may be short although more follow.
        """
        if resource.custom is None:
            return await super().list(resource, namespace, options)
        if terms := parse_custom_field_selector(resource, options.fields):
            page = await self.list(resource, namespace, replace(options, fields=""))
            selected = [raw for raw in page.items if matches(terms, raw)]
            return replace(page, items=selected, remaining=None)
        page = await super().list(resource, namespace, options)
        return replace(
            page, items=await self._converter.to_served_version(resource.custom, page.items)
        )

    def watch(
        self, resource: Resource, namespace: str, options: WatchOptions, push: Push | None = None
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        if resource.custom is None:
            return super().watch(resource, namespace, options, push)
        return self._watch_custom_resource(resource, resource.custom, namespace, options)

    async def _watch_custom_resource(
        self, resource: Resource, version: CustomVersion, namespace: str, options: WatchOptions
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        kind = resource.kind
        selection = None
        if terms := parse_custom_field_selector(resource, options.fields):
            selected, revision = await self._initial_objects(resource, namespace, options)
            selection = FieldFilteredWatch(terms, selected)
            options = replace(options, fields="", revision=revision)
        async with aclosing(cast("Any", super().watch(resource, namespace, options))) as batches:
            async for batch in batches:
                if self._catalogue.find_by_plural(kind.group, kind.version, kind.plural) not in (
                    resource,
                    None,
                ):
                    return  # the former schema would prune new fields; the client resumes
                events = await self._convert_events(resource, version, batch)
                if events := tuple(selection.filter(events)) if selection else events:
                    yield events

    async def _initial_objects(
        self, resource: Resource, namespace: str, options: WatchOptions
    ) -> tuple[Sequence[bytes], str]:
        """Return the objects that match at a watch's start, and the revision to watch from.

        The objects are () if the watch begins by sending initial events.
        """
        since = "" if options.revision == "0" else options.revision
        if options.send_initial_events or (options.send_initial_events is None and not since):
            return (), options.revision
        then = ListOptions(options.labels, options.fields, revision=since, revision_match="Exact")
        page = await self.list(resource, namespace, then)
        return page.items, str(page.revision)

    async def _convert_events(
        self, resource: Resource, version: CustomVersion, batch: Sequence[WatchEvent]
    ) -> Sequence[WatchEvent]:
        stored = [event.object for event in batch if event.type is not EventType.BOOKMARK]
        shown = iter(await self._converter.to_served_version(version, stored))
        address = {"apiVersion": version.api_version, "kind": resource.kind.kind}
        return [
            replace(event, object=orjson.dumps(decode(event.object) | address))
            if event.type is EventType.BOOKMARK
            else replace(event, object=next(shown))
            for event in batch
        ]


class ConvertingWriter(StoreWriter):
    """A `StoreWriter` that converts custom resources to their storage version."""

    def __init__(self, converter: CustomResourceConverter, *args: Any) -> None:
        super().__init__(*args)
        self._converter = converter

    async def create(self, request: ApiRequest, make: Make) -> WriteOutcome:
        version = request.resource.custom
        if version is None:
            return await super().create(request, make)

        async def make_with_conversion(attempt: int, guards: list[TxnGuard]) -> bytes:
            if attempt:
                await self._reader.catch_up_to_now()
            defined = self._crd_unchanged_guard(request, version)
            value = await make(attempt, guards)
            guards.append(defined)
            return await self._converter.to_storage_version(version, value)

        done = await super().create(request, make_with_conversion)
        return WriteOutcome(await self._to_served_version(version, done), done.revision)

    async def update_or_delete(self, request: ApiRequest, transform: Transform) -> WriteOutcome:
        """Update or delete an object by `transform`, converting a custom resource both ways.

        Even an update without changes rewrites a custom resource in the current storage version.
        """
        version = request.resource.custom
        if version is None:
            return await super().update_or_delete(request, transform)

        async def transform_with_conversion(
            current: CurrentObject, guards: list[TxnGuard]
        ) -> bytes | None:
            served = structs.replace(current, value=await self._to_served_version(version, current))
            new = await transform(served, guards)
            if new is None:
                return None
            value = await self._converter.to_storage_version(version, new)
            # A webhook may reorder fields.
            return current.value if json_equal(decode(value), decode(current.value)) else value

        done = await super().update_or_delete(request, transform_with_conversion)
        return WriteOutcome(
            await self._to_served_version(version, done), done.revision, done.deleted
        )

    def _crd_unchanged_guard(self, request: ApiRequest, version: CustomVersion) -> TxnGuard:
        """Return the guard that a new custom resource's CRD is unchanged, and not terminating.

        No custom resource may outlive its CRD. Raises 404 or 403 if the CRD is already gone or
        terminating.
        """
        entry = self._caches[DEFINITIONS].get(
            DEFINITIONS.storage_key("", request.resource.kind.qualified)
        )
        if entry is None or entry.index.metadata.uid != version.uid:
            raise status_errors.resource_not_served()
        if entry.index.metadata.deletion_timestamp:
            why = "create not allowed while custom resource definition is terminating"
            raise status_errors.forbidden(request.resource, request.name, why)
        return TxnGuard(Compare(entry.key, CompareTarget.MOD, "=", entry.revision))

    async def _to_served_version(
        self, version: CustomVersion, stored: CurrentObject | WriteOutcome
    ) -> bytes:
        [raw] = await self._converter.to_served_version(
            version, [with_revision(stored.value, stored.revision)]
        )
        return without_revision(raw)
