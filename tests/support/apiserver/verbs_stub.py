"""`Verbs` for tests of the listeners: objects in a dict, no rules, every call remembered."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any

import orjson

from wherry.api.errors import AlreadyExistsError, NotFoundError, StatusError
from wherry.apiserver.verbs import (
    ApiRequest,
    DeleteOptions,
    ListOptions,
    ListPage,
    Push,
    WatchOptions,
    WriteResult,
)
from wherry.client.api import EventType, PatchType, WatchEvent
from wherry.kinds.resource import Resource


class StubVerbs:
    """`fail` is raised by the next calls if set; `hold` keeps calls waiting while it is clear."""

    def __init__(self) -> None:
        self.objects: dict[tuple[str, str, str], dict[str, Any]] = {}
        self.calls: list[tuple[Any, ...]] = []
        self.requests: list[ApiRequest] = []
        self.revision = 1
        self.fail: Exception | None = None
        self.warnings: list[str] = []
        self.hold = asyncio.Event()
        self.hold.set()
        self.events: asyncio.Queue[Sequence[WatchEvent] | StatusError | None] = asyncio.Queue()
        self.watching = 0

    async def _enter(self, request: ApiRequest, *call: Any) -> None:
        self.calls.append(call)
        self.requests.append(request)
        request.warnings.extend(self.warnings)
        await self.hold.wait()
        if self.fail is not None:
            raise self.fail

    def _bytes(self, resource: Resource, key: tuple[str, str, str]) -> bytes:
        obj = self.objects.get(key)
        if obj is None:
            kind = resource.kind
            message = f'{kind.qualified} "{key[2]}" not found'
            raise NotFoundError(message, name=key[2], kind=kind.plural, group=kind.group)
        return orjson.dumps(obj)

    def _put(self, resource: Resource, namespace: str, obj: dict[str, Any]) -> bytes:
        self.revision += 1
        metadata = {"resourceVersion": str(self.revision), **obj.get("metadata", {})}
        metadata.setdefault("uid", f"uid-{self.revision}")
        kind = resource.kind
        head = {"metadata": metadata, "apiVersion": kind.api_version, "kind": kind.kind}
        self.objects[kind.plural, namespace, metadata["name"]] = {
            **head,
            **obj,
            "metadata": metadata,
        }
        return self._bytes(resource, (kind.plural, namespace, metadata["name"]))

    async def get(self, request: ApiRequest, revision: str = "") -> bytes:
        plural, namespace, name = where(request)
        await self._enter(request, "get", plural, namespace, name, request.subresource, revision)
        return self._bytes(request.resource, (plural, namespace, name))

    async def list(self, request: ApiRequest, options: ListOptions) -> ListPage:
        resource = request.resource
        namespace = request.namespace
        await self._enter(request, "list", resource.kind.plural, namespace, options)
        found = [
            orjson.dumps(obj)
            for (plural, ns, _), obj in sorted(self.objects.items())
            if plural == resource.kind.plural and namespace in ("", ns)
        ]
        return ListPage(found, self.revision)

    async def watch(
        self, request: ApiRequest, options: WatchOptions, push: Push | None = None
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        await self._enter(
            request, "watch", request.resource.kind.plural, request.namespace, options
        )
        self.watching += 1
        try:
            while (batch := await self.events.get()) is not None:
                if isinstance(batch, StatusError):
                    raise batch
                yield batch
        finally:
            self.watching -= 1

    async def create(self, request: ApiRequest, obj: dict[str, Any]) -> WriteResult:
        resource = request.resource
        namespace = request.namespace
        await self._enter(request, "create", *where(request), request.subresource)
        key = (resource.kind.plural, namespace, obj["metadata"]["name"])
        if key in self.objects:
            raise AlreadyExistsError("it is there", name=key[2], kind=resource.kind.plural)
        return WriteResult(self._put(resource, namespace, obj), created=True)

    async def update(self, request: ApiRequest, obj: dict[str, Any]) -> WriteResult:
        await self._enter(request, "update", *where(request), request.subresource)
        return WriteResult(self._put(request.resource, request.namespace, obj))

    async def patch(self, request: ApiRequest, patch: Any, patch_type: PatchType) -> WriteResult:
        _, namespace, name = where(request)
        await self._enter(request, "patch", namespace, name, patch, patch_type, request.subresource)
        return WriteResult(self._bytes(request.resource, where(request)))

    async def delete(self, request: ApiRequest, options: DeleteOptions) -> WriteResult:
        key = where(request)
        await self._enter(request, "delete", *key, options)
        raw = self._bytes(request.resource, key)
        if not request.dry_run:
            del self.objects[key]
        return WriteResult(raw, deleted=True)

    async def delete_collection(
        self, request: ApiRequest, selection: ListOptions, options: DeleteOptions
    ) -> ListPage:
        await self._enter(request, "delete_collection", request.namespace, selection, options)
        return await self.list(request, selection)


def where(request: ApiRequest) -> tuple[str, str, str]:
    """Return the key of an object."""
    return request.resource.kind.plural, request.namespace, request.name


def event(event_type: EventType, name: str, revision: int) -> WatchEvent:
    """Return an event of a ConfigMap."""
    obj = {
        "metadata": {"resourceVersion": str(revision), "name": name},
        "apiVersion": "v1",
        "kind": "ConfigMap",
    }
    return WatchEvent(event_type, orjson.dumps(obj), revision)
