"""`Verbs` for tests of the doors: objects in a dict, no rules, every call remembered."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any

import orjson

from wherry.api.errors import AlreadyExistsError, NotFoundError, StatusError
from wherry.apiserver.verbs import (
    Action,
    Context,
    DeleteOptions,
    ListOptions,
    Page,
    Push,
    WatchOptions,
    Written,
)
from wherry.client.api import EventType, PatchType, WatchEvent
from wherry.kinds.resource import Resource


class StubVerbs:
    """`fail` is raised by the next calls if set; `hold` keeps calls waiting while it is clear."""

    def __init__(self) -> None:
        self.objects: dict[tuple[str, str, str], dict[str, Any]] = {}
        self.calls: list[tuple[Any, ...]] = []
        self.contexts: list[Context] = []
        self.revision = 1
        self.fail: Exception | None = None
        self.warnings: list[str] = []
        self.hold = asyncio.Event()
        self.hold.set()
        self.events: asyncio.Queue[Sequence[WatchEvent] | StatusError | None] = asyncio.Queue()
        self.watching = 0

    async def _enter(self, ctx: Context, *call: Any) -> None:
        self.calls.append(call)
        self.contexts.append(ctx)
        ctx.warnings.extend(self.warnings)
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

    async def get(
        self,
        ctx: Context,
        action: Action,
        revision: str = "",
    ) -> bytes:
        plural, namespace, name = where(action)
        await self._enter(ctx, "get", plural, namespace, name, action.subresource, revision)
        return self._bytes(action.resource, (plural, namespace, name))

    async def list(self, ctx: Context, action: Action, options: ListOptions) -> Page:
        resource, namespace = action.resource, action.namespace
        await self._enter(ctx, "list", resource.kind.plural, namespace, options)
        found = [
            orjson.dumps(obj)
            for (plural, ns, _), obj in sorted(self.objects.items())
            if plural == resource.kind.plural and namespace in ("", ns)
        ]
        return Page(found, self.revision)

    async def watch(
        self,
        ctx: Context,
        action: Action,
        options: WatchOptions,
        push: Push | None = None,
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        await self._enter(ctx, "watch", action.resource.kind.plural, action.namespace, options)
        self.watching += 1
        try:
            while (batch := await self.events.get()) is not None:
                if isinstance(batch, StatusError):
                    raise batch
                yield batch
        finally:
            self.watching -= 1

    async def create(
        self,
        ctx: Context,
        action: Action,
        obj: dict[str, Any],
    ) -> Written:
        resource, namespace = action.resource, action.namespace
        await self._enter(ctx, "create", *where(action), action.subresource)
        key = (resource.kind.plural, namespace, obj["metadata"]["name"])
        if key in self.objects:
            raise AlreadyExistsError("it is there", name=key[2], kind=resource.kind.plural)
        return Written(self._put(resource, namespace, obj), created=True)

    async def update(
        self,
        ctx: Context,
        action: Action,
        obj: dict[str, Any],
    ) -> Written:
        await self._enter(ctx, "update", *where(action), action.subresource)
        return Written(self._put(action.resource, action.namespace, obj))

    async def patch(
        self,
        ctx: Context,
        action: Action,
        patch: Any,
        patch_type: PatchType,
    ) -> Written:
        _, namespace, name = where(action)
        await self._enter(ctx, "patch", namespace, name, patch, patch_type, action.subresource)
        return Written(self._bytes(action.resource, where(action)))

    async def delete(self, ctx: Context, action: Action, options: DeleteOptions) -> Written:
        key = where(action)
        await self._enter(ctx, "delete", *key, options)
        raw = self._bytes(action.resource, key)
        if not ctx.dry_run:
            del self.objects[key]
        return Written(raw, deleted=True)

    async def delete_collection(
        self,
        ctx: Context,
        action: Action,
        selection: ListOptions,
        options: DeleteOptions,
    ) -> Page:
        await self._enter(ctx, "delete_collection", action.namespace, selection, options)
        return await self.list(Context(ctx.user), action, selection)


def where(action: Action) -> tuple[str, str, str]:
    """Return the key of an object."""
    return action.resource.kind.plural, action.namespace, action.name


def event(event_type: EventType, name: str, revision: int) -> WatchEvent:
    """Return an event of a ConfigMap."""
    obj = {
        "metadata": {"resourceVersion": str(revision), "name": name},
        "apiVersion": "v1",
        "kind": "ConfigMap",
    }
    return WatchEvent(event_type, orjson.dumps(obj), revision)
