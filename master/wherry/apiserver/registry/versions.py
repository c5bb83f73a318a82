"""`Versions`: converts objects whose kind is stored in another API version.

A request's object is checked against the schema of its own version, converted and given to the
registry; the answer is converted back. A patch belongs to the version that it was sent to, so it is
applied here and written as an update at the revision that was read. Kinds that are stored as they
are served pass through.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import Any, cast

import msgspec
import orjson

from wherry.api import kinds
from wherry.api.clock import Clock
from wherry.api.errors import (
    BadRequestError,
    ConflictError,
    MethodNotAllowedError,
    NotFoundError,
)
from wherry.apiserver import refusal
from wherry.apiserver.registry.prepare import check_types
from wherry.apiserver.registry.request import apply_patch
from wherry.apiserver.verbs import (
    Action,
    Context,
    DeleteOptions,
    ListOptions,
    Page,
    Push,
    Verbs,
    WatchOptions,
    Written,
)
from wherry.client.api import PatchType, WatchEvent
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.component_status import NAMESPACE, component_statuses
from wherry.kinds.resource import Conversion

Object = dict[str, Any]
_ATTEMPTS = 8
"""How often another write may come between the read and the write of one."""


class Versions:
    """Implements `Verbs` over the registry's."""

    def __init__(self, verbs: Verbs, *, clock: Clock) -> None:
        self._verbs = verbs
        self._clock = clock

    async def get(self, ctx: Context, action: Action, revision: str = "") -> bytes:
        """See `Verbs.get`."""
        if action.resource.kind == kinds.COMPONENT_STATUS:
            found = [raw for shown, raw in (await self._components(ctx))[0] if shown == action.name]
            if not found:
                raise refusal.not_found(action.resource, action.name)
            return found[0]
        stored, conversion = _stored(ctx, action)
        raw = await self._verbs.get(ctx, stored, revision)
        return conversion.shown(raw) if conversion else raw

    async def list(self, ctx: Context, action: Action, options: ListOptions) -> Page:
        """See `Verbs.list`."""
        if action.resource.kind == kinds.COMPONENT_STATUS:
            components, revision = await self._components(ctx)
            return Page([raw for _, raw in components], revision)
        stored, conversion = _stored(ctx, action)
        if conversion is None:
            return await self._verbs.list(ctx, stored, options)
        options = replace(options, fields=conversion.stored_fields(options.fields))
        page = await self._verbs.list(ctx, stored, options)
        return replace(page, items=[conversion.shown(raw) for raw in page.items])

    async def _components(self, ctx: Context) -> tuple[Sequence[tuple[str, bytes]], int]:
        leases = Action("list", BUILT_IN[kinds.LEASE], NAMESPACE)
        page = await self._verbs.list(ctx, leases, ListOptions())
        found = component_statuses(map(orjson.loads, page.items), now=self._clock.now())
        return [(obj["metadata"]["name"], orjson.dumps(obj)) for obj in found], page.revision

    def watch(
        self, ctx: Context, action: Action, options: WatchOptions, push: Push | None = None
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        """See `Verbs.watch`."""
        stored, conversion = _stored(ctx, action)
        if conversion is None:
            return self._verbs.watch(ctx, stored, options, push)
        options = replace(options, fields=conversion.stored_fields(options.fields))
        return _shown_events(self._verbs.watch(ctx, stored, options), conversion)

    async def create(self, ctx: Context, action: Action, obj: Object) -> Written:
        """See `Verbs.create`."""
        if action.resource.kind == kinds.BINDING:
            pod = check_types(ctx, action.resource, obj)["metadata"].get("name") or action.name
            if not pod:
                raise BadRequestError("name is required: a binding has the name of its pod")
            binding = Action("create", BUILT_IN[kinds.POD], action.namespace, pod, "binding")
            return await self._verbs.create(ctx, binding, obj)
        stored, conversion = _stored(ctx, action)
        if conversion is None:
            return await self._verbs.create(ctx, stored, obj)
        made = conversion.stored_object(check_types(ctx, action.resource, obj))
        _refuse(
            msgspec.structs.replace(stored, name=made["metadata"].get("name", "")),
            conversion, made, None,
        )  # fmt: skip
        return _shown(await self._verbs.create(ctx, stored, made), conversion)

    async def update(self, ctx: Context, action: Action, obj: Object) -> Written:
        """See `Verbs.update`."""
        stored, conversion = _stored(ctx, action)
        if conversion is None:
            return await self._verbs.update(ctx, stored, obj)
        made = conversion.stored_object(check_types(ctx, action.resource, obj))
        if conversion.refused is not None:
            written = await self._checked_update(ctx, stored, conversion, made)
        else:
            written = await self._verbs.update(ctx, stored, made)
        return _shown(written, conversion)

    async def patch(
        self, ctx: Context, action: Action, patch: Any, patch_type: PatchType
    ) -> Written:
        """See `Verbs.patch`."""
        stored, conversion = _stored(ctx, action)
        if conversion is None or patch_type is PatchType.APPLY:
            if conversion is not None and isinstance(patch, dict):
                patch = conversion.stored_object(patch)
            written = await self._verbs.patch(ctx, stored, patch, patch_type)
            return _shown(written, conversion) if conversion else written
        whole = msgspec.structs.replace(action, subresource="")
        for attempt in range(_ATTEMPTS):
            old = orjson.loads(await self.get(ctx, whole))
            new = apply_patch(action, old, patch, patch_type)
            revision = old["metadata"]["resourceVersion"]
            stated = (new.get("metadata") or {}).get("resourceVersion") == revision
            try:
                return await self.update(ctx, action, new)
            except ConflictError:
                if not stated or attempt == _ATTEMPTS - 1:
                    raise
        raise AssertionError("the last attempt returns or raises")

    async def _checked_update(
        self, ctx: Context, action: Action, conversion: Conversion, stored: Object
    ) -> Written:
        """Write what its version takes as a step from what is there, and nothing in between."""
        action = msgspec.structs.replace(action, subresource="")
        for attempt in range(_ATTEMPTS):
            meta, old = dict(stored["metadata"]), None
            with suppress(NotFoundError):
                old = orjson.loads(await self._verbs.get(ctx, action))
            pinned = old is not None and not meta.get("resourceVersion")
            if old is not None and pinned:
                meta["resourceVersion"] = old["metadata"]["resourceVersion"]
            new = stored | {"metadata": meta}
            _refuse(action, conversion, new, old)
            try:
                return await self._verbs.update(ctx, action, new)
            except ConflictError:
                if not pinned or attempt == _ATTEMPTS - 1:
                    raise
        raise AssertionError("the last attempt returns or raises")

    async def delete(self, ctx: Context, action: Action, options: DeleteOptions) -> Written:
        """See `Verbs.delete`."""
        stored, conversion = _stored(ctx, action)
        written = await self._verbs.delete(ctx, stored, options)
        return _shown(written, conversion) if conversion else written

    async def delete_collection(
        self, ctx: Context, action: Action, selection: ListOptions, options: DeleteOptions
    ) -> Page:
        """See `Verbs.delete_collection`."""
        stored, conversion = _stored(ctx, action)
        if conversion is None:
            return await self._verbs.delete_collection(ctx, stored, selection, options)
        selection = replace(selection, fields=conversion.stored_fields(selection.fields))
        page = await self._verbs.delete_collection(ctx, stored, selection, options)
        return replace(page, items=[conversion.shown(raw) for raw in page.items])


def _stored(ctx: Context, action: Action) -> tuple[Action, Conversion | None]:
    """Return the same on the stored objects, and how they become those of the kind that is asked for."""
    resource = action.resource
    if resource.stored_as is None:
        return action, None
    if resource.conversion is None:
        raise MethodNotAllowedError(
            "the server does not allow this method on the requested resource"
        )
    ctx.requested = resource
    stored = msgspec.structs.replace(action, resource=BUILT_IN[resource.stored_as])
    return stored, resource.conversion


def _refuse(action: Action, conversion: Conversion, new: Object, old: Object | None) -> None:
    """Refuse what the version that was used does not take; the registry looks at the rest.

    Raises:
        InvalidError: with every cause there is.
    """
    if conversion.refused is None:
        return
    meta = new["metadata"]
    placed = new | {"metadata": meta | {"namespace": meta.get("namespace") or action.namespace}}
    if causes := conversion.refused(placed, old):
        raise refusal.invalid(action.resource, action.name, causes)


def _shown(written: Written, conversion: Conversion) -> Written:
    return Written(conversion.shown(written.object), written.created, written.deleted)


async def _shown_events(
    events: AsyncIterator[Sequence[WatchEvent]], conversion: Conversion
) -> AsyncIterator[Sequence[WatchEvent]]:
    async with aclosing(cast("Any", events)) as batches:
        async for batch in batches:
            yield [replace(event, object=conversion.shown(event.object)) for event in batch]
