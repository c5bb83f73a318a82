"""`VersionConvertingVerbs`: converts objects whose kind is stored in another API version.

A request's object is checked against the schema of its own version, converted and given to the
registry; the answer is converted back. A patch belongs to the version that it was sent to, so it is
applied here and written as an update at the revision that was read; a server-side apply is
converted where its fields are tracked (`apply/managed_fields_tracker.py`). Kinds that are stored as
they are served pass through. The field paths in the registry's validation errors name the stored
version.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import Any, cast

import msgspec
import orjson

from wherry.api import Object, kinds
from wherry.api.clock import Clock
from wherry.api.errors import (
    BadRequestError,
    ConflictError,
    MethodNotAllowedError,
    NotFoundError,
)
from wherry.apiserver import status_errors
from wherry.apiserver.registry.prepare import check_types
from wherry.apiserver.registry.request_options import apply_patch, patch_error_builder
from wherry.apiserver.verbs import (
    ApiRequest,
    DeleteOptions,
    ListOptions,
    ListPage,
    Push,
    Verbs,
    WatchOptions,
    WriteResult,
)
from wherry.client.api import PatchType, WatchEvent
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.component_status import NAMESPACE, component_statuses
from wherry.kinds.resource import Conversion

_ATTEMPTS = 8
"""How often a write through another API version is tried, if other writes come between its read
and write."""


class VersionConvertingVerbs:
    """Wraps the registry's `Verbs`, converting built-in kinds to and from their stored version."""

    def __init__(self, verbs: Verbs, *, clock: Clock) -> None:
        self._verbs = verbs
        self._clock = clock

    async def get(self, request: ApiRequest, revision: str = "") -> bytes:
        if request.resource.kind == kinds.COMPONENT_STATUS:
            found = [
                raw
                for shown, raw in (await self._component_statuses(request))[0]
                if shown == request.name
            ]
            if not found:
                raise status_errors.not_found(request.resource, request.name)
            return found[0]
        stored, conversion = _to_stored_request(request)
        raw = await self._verbs.get(stored, revision)
        return conversion.to_served_json(raw) if conversion else raw

    async def list(self, request: ApiRequest, options: ListOptions) -> ListPage:
        if request.resource.kind == kinds.COMPONENT_STATUS:
            components, revision = await self._component_statuses(request)
            return ListPage([raw for _, raw in components], revision)
        stored, conversion = _to_stored_request(request)
        if conversion is None:
            return await self._verbs.list(stored, options)
        options = replace(options, fields=conversion.to_stored_selector(options.fields))
        page = await self._verbs.list(stored, options)
        return replace(page, items=[conversion.to_served_json(raw) for raw in page.items])

    async def _component_statuses(
        self, request: ApiRequest
    ) -> tuple[Sequence[tuple[str, bytes]], int]:
        leases = ApiRequest("list", BUILT_IN[kinds.LEASE], NAMESPACE, user=request.user)
        page = await self._verbs.list(leases, ListOptions())
        found = component_statuses(map(orjson.loads, page.items), now=self._clock.now())
        return [(obj["metadata"]["name"], orjson.dumps(obj)) for obj in found], page.revision

    def watch(
        self, request: ApiRequest, options: WatchOptions, push: Push | None = None
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        stored, conversion = _to_stored_request(request)
        if conversion is None:
            return self._verbs.watch(stored, options, push)
        options = replace(options, fields=conversion.to_stored_selector(options.fields))
        return _convert_events(self._verbs.watch(stored, options), conversion)

    async def create(self, request: ApiRequest, obj: Object) -> WriteResult:
        if request.resource.kind == kinds.BINDING:
            pod = check_types(request, obj)["metadata"].get("name") or request.name
            if not pod:
                raise BadRequestError("name is required: a binding has the name of its pod")
            binding = msgspec.structs.replace(
                request, resource=BUILT_IN[kinds.POD], name=pod, subresource="binding"
            )
            return await self._verbs.create(binding, obj)
        stored, conversion = _to_stored_request(request)
        if conversion is None:
            return await self._verbs.create(stored, obj)
        made = conversion.to_stored_object(check_types(request, obj))
        _validate_for_version(
            msgspec.structs.replace(stored, name=made["metadata"].get("name", "")),
            conversion, made, None,
        )  # fmt: skip
        return _convert_result(await self._verbs.create(stored, made), conversion)

    async def update(self, request: ApiRequest, obj: Object) -> WriteResult:
        stored, conversion = _to_stored_request(request)
        if conversion is None:
            return await self._verbs.update(stored, obj)
        made = conversion.to_stored_object(check_types(request, obj))
        if conversion.refused is not None:
            written = await self._validate_and_update(stored, conversion, made)
        else:
            written = await self._verbs.update(stored, made)
        return _convert_result(written, conversion)

    async def patch(self, request: ApiRequest, patch: Any, patch_type: PatchType) -> WriteResult:
        stored, conversion = _to_stored_request(request)
        if conversion is None or patch_type is PatchType.APPLY:
            written = await self._verbs.patch(stored, patch, patch_type)
            return _convert_result(written, conversion) if conversion else written
        whole = msgspec.structs.replace(request, subresource="")
        for attempt in range(_ATTEMPTS):
            old = orjson.loads(await self.get(whole))
            new = apply_patch(request, old, patch, patch_type)
            revision = old["metadata"]["resourceVersion"]
            stated = (new.get("metadata") or {}).get("resourceVersion") == revision
            new = check_types(request, new, patch_error_builder(new, patch, patch_type))
            try:
                return await self.update(request, new)
            except ConflictError:
                if not stated or attempt == _ATTEMPTS - 1:
                    raise
        raise AssertionError("the last attempt returns or raises")

    async def _validate_and_update(
        self, request: ApiRequest, conversion: Conversion, stored: Object
    ) -> WriteResult:
        """Validate an update by the requested API version's rules, then write it.

        The write is conditional on the resourceVersion that the validation read.
        """
        request = msgspec.structs.replace(request, subresource="")
        for attempt in range(_ATTEMPTS):
            meta = dict(stored["metadata"])
            old = None
            with suppress(NotFoundError):
                old = orjson.loads(await self._verbs.get(request))
            pinned = old is not None and not meta.get("resourceVersion")
            if old is not None and pinned:
                meta["resourceVersion"] = old["metadata"]["resourceVersion"]
            new = stored | {"metadata": meta}
            _validate_for_version(request, conversion, new, old)
            try:
                return await self._verbs.update(request, new)
            except ConflictError:
                if not pinned or attempt == _ATTEMPTS - 1:
                    raise
        raise AssertionError("the last attempt returns or raises")

    async def delete(self, request: ApiRequest, options: DeleteOptions) -> WriteResult:
        stored, conversion = _to_stored_request(request)
        written = await self._verbs.delete(stored, options)
        return _convert_result(written, conversion) if conversion else written

    async def delete_collection(
        self, request: ApiRequest, selection: ListOptions, options: DeleteOptions
    ) -> ListPage:
        stored, conversion = _to_stored_request(request)
        if conversion is None:
            return await self._verbs.delete_collection(stored, selection, options)
        selection = replace(selection, fields=conversion.to_stored_selector(selection.fields))
        page = await self._verbs.delete_collection(stored, selection, options)
        return replace(page, items=[conversion.to_served_json(raw) for raw in page.items])


def _to_stored_request(request: ApiRequest) -> tuple[ApiRequest, Conversion | None]:
    """Return the request for the stored version, and the conversion to the requested version."""
    resource = request.resource
    if resource.stored_as is None:
        return request, None
    if resource.conversion is None:
        raise MethodNotAllowedError(
            "the server does not allow this method on the requested resource"
        )
    stored = msgspec.structs.replace(
        request, resource=BUILT_IN[resource.stored_as], requested=resource
    )
    return stored, resource.conversion


def _validate_for_version(
    request: ApiRequest, conversion: Conversion, new: Object, old: Object | None
) -> None:
    """Validate an object by the rules that only the requested API version has.

    The registry applies the rules of the stored version.

    Raises:
        InvalidError: the object is invalid; the error lists all causes.
    """
    if conversion.refused is None:
        return
    meta = new["metadata"]
    placed = new | {"metadata": meta | {"namespace": meta.get("namespace") or request.namespace}}
    if causes := conversion.refused(placed, old):
        raise status_errors.invalid(request.resource, request.name, causes)


def _convert_result(written: WriteResult, conversion: Conversion) -> WriteResult:
    return WriteResult(conversion.to_served_json(written.object), written.created, written.deleted)


async def _convert_events(
    events: AsyncIterator[Sequence[WatchEvent]], conversion: Conversion
) -> AsyncIterator[Sequence[WatchEvent]]:
    async with aclosing(cast("Any", events)) as batches:
        async for batch in batches:
            yield [
                replace(event, object=conversion.to_served_json(event.object)) for event in batch
            ]
