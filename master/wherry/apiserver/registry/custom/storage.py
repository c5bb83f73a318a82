"""The registry's reader and writer, with the conversion of custom resources.

Their callers (patches, apply, admission, validation) see objects in the version of the request.
Built-in kinds pass through.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Any, cast

import orjson
from msgspec import structs

from wherry.api import kinds
from wherry.apiserver import refusal
from wherry.apiserver.cache.storage import decode, with_revision, without_revision
from wherry.apiserver.plan import Current, Guard, Plan, Transform
from wherry.apiserver.registry.custom.conversion import Converter
from wherry.apiserver.registry.custom.selection import SelectedWatch, custom_terms, matches
from wherry.apiserver.registry.read import Reader
from wherry.apiserver.registry.write import Outcome, Writer
from wherry.apiserver.verbs import ApiRequest, ListOptions, Page, Push, WatchOptions
from wherry.client.api import EventType, WatchEvent
from wherry.kinds.catalogue import BUILT_IN, Catalogue
from wherry.kinds.custom.validation import same
from wherry.kinds.custom.version import CustomVersion
from wherry.kinds.resource import Resource
from wherry.store.kv import Compare, Target

DEFINITIONS = BUILT_IN[kinds.CUSTOM_RESOURCE_DEFINITION]


class ConvertingReader(Reader):
    """A `Reader` that converts custom resources to the version of the request."""

    def __init__(
        self, converter: Converter, catalogue: Catalogue, *args: Any, **kwargs: Any
    ) -> None:
        super().__init__(*args, **kwargs)
        self._catalogue = catalogue
        self._converter = converter

    async def get(self, resource: Resource, namespace: str, name: str, revision: str = "") -> bytes:
        raw = await super().get(resource, namespace, name, revision)
        if resource.custom is not None:
            [raw] = await self._converter.shown(resource.custom, [raw])
        return raw

    async def list(self, resource: Resource, namespace: str, options: ListOptions) -> Page:
        """Return a page of objects, with custom resources converted to the request's version.

        With a selector on `selectableFields`, a page may be short although more follow.
        """
        if resource.custom is None:
            return await super().list(resource, namespace, options)
        if terms := custom_terms(resource, options.fields):
            page = await self.list(resource, namespace, replace(options, fields=""))
            selected = [raw for raw in page.items if matches(terms, raw)]
            return replace(page, items=selected, remaining=None)
        page = await super().list(resource, namespace, options)
        return replace(page, items=await self._converter.shown(resource.custom, page.items))

    def watch(
        self, resource: Resource, namespace: str, options: WatchOptions, push: Push | None = None
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        if resource.custom is None:
            return super().watch(resource, namespace, options, push)
        return self._watch(resource, resource.custom, namespace, options)

    async def _watch(
        self, resource: Resource, version: CustomVersion, namespace: str, options: WatchOptions
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        kind, selection = resource.kind, None
        if terms := custom_terms(resource, options.fields):
            selected, revision = await self._beginning(resource, namespace, options)
            selection = SelectedWatch(terms, selected)
            options = replace(options, fields="", revision=revision)
        async with aclosing(cast("Any", super().watch(resource, namespace, options))) as batches:
            async for batch in batches:
                if self._catalogue.at(kind.group, kind.version, kind.plural) not in (
                    resource,
                    None,
                ):
                    return  # the former schema would prune new fields; the client resumes
                events = await self._shown(resource, version, batch)
                if events := tuple(selection.filter(events)) if selection else events:
                    yield events

    async def _beginning(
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

    async def _shown(
        self, resource: Resource, version: CustomVersion, batch: Sequence[WatchEvent]
    ) -> Sequence[WatchEvent]:
        stored = [event.object for event in batch if event.type is not EventType.BOOKMARK]
        shown = iter(await self._converter.shown(version, stored))
        address = {"apiVersion": version.api_version, "kind": resource.kind.kind}
        return [
            replace(event, object=orjson.dumps(decode(event.object) | address))
            if event.type is EventType.BOOKMARK
            else replace(event, object=next(shown))
            for event in batch
        ]


class ConvertingWriter(Writer):
    """A `Writer` that converts custom resources to their storage version."""

    def __init__(self, converter: Converter, *args: Any) -> None:
        super().__init__(*args)
        self._converter = converter

    async def create(self, request: ApiRequest, make: Callable[[int], Awaitable[Plan]]) -> Outcome:
        version = request.resource.custom
        if version is None:
            return await super().create(request, make)

        async def converting(attempt: int) -> Plan:
            if attempt:
                await self._reader.catch_up_to_now()
            defined = self._defined(request, version)
            plan = await make(attempt)
            value = plan.value and await self._converter.stored(version, plan.value)
            return structs.replace(plan, value=value, guards=[*plan.guards, defined])

        done = await super().create(request, converting)
        return Outcome(await self._shown(version, done), done.revision)

    async def change(self, request: ApiRequest, transform: Transform) -> Outcome:
        """Update or delete an object by `transform`, converting a custom resource both ways.

        Even an update without changes rewrites a custom resource in the current storage version.
        """
        version = request.resource.custom
        if version is None:
            return await super().change(request, transform)

        async def converting(current: Current) -> Plan:
            plan = await transform(
                structs.replace(current, value=await self._shown(version, current))
            )
            if plan.value is None:
                return plan
            value = await self._converter.stored(version, plan.value)
            unchanged = same(decode(value), decode(current.value))  # a webhook may reorder fields
            return structs.replace(plan, value=current.value if unchanged else value)

        done = await super().change(request, converting)
        return Outcome(await self._shown(version, done), done.revision, done.deleted)

    def _defined(self, request: ApiRequest, version: CustomVersion) -> Guard:
        """Return the guard that a new custom resource's CRD is unchanged, and not terminating.

        No custom resource may outlive its CRD. Raises 404 or 403 if the CRD is already gone or
        terminating.
        """
        entry = self._caches[DEFINITIONS].get(DEFINITIONS.key("", request.resource.kind.qualified))
        if entry is None or entry.index.metadata.uid != version.uid:
            raise refusal.not_defined()
        if entry.index.metadata.deletion_timestamp:
            why = "create not allowed while custom resource definition is terminating"
            raise refusal.forbidden(request.resource, request.name, why)
        return Guard(Compare(entry.key, Target.MOD, "=", entry.revision))

    async def _shown(self, version: CustomVersion, stored: Current | Outcome) -> bytes:
        [raw] = await self._converter.shown(version, [with_revision(stored.value, stored.revision)])
        return without_revision(raw)
