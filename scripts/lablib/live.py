"""The objects of one kind in a lab, kept current by a watch, for scripts that wait for them."""

import asyncio
import json
from collections.abc import Callable
from typing import Any

from wherry.api.kinds import Kind
from wherry.client.api import Api, EventType


class Live:
    """Keeps `items`: the objects of one kind and namespace as JSON, by name."""

    def __init__(self, api: Api, kind: Kind, namespace: str) -> None:
        self._api = api
        self._kind = kind
        self._namespace = namespace
        self._changed = asyncio.Event()
        self.items: dict[str, Any] = {}

    async def run(self) -> None:
        """List and watch until cancelled."""
        listed = await self._api.list(self._kind, self._namespace)
        self.items = {each["metadata"]["name"]: each for each in map(json.loads, listed.items)}
        revision = listed.revision
        while True:
            async for batch in self._api.watch(self._kind, self._namespace, revision=revision):
                for event in batch:
                    revision = event.revision
                    if event.type is not EventType.BOOKMARK:
                        self._apply(event.type, json.loads(event.object))
                self._changed.set()
                self._changed.clear()

    def _apply(self, change: EventType, item: Any) -> None:
        if change is EventType.DELETED:
            self.items.pop(item["metadata"]["name"], None)
        else:
            self.items[item["metadata"]["name"]] = item

    async def until(self, condition: Callable[[], object]) -> None:
        """Wait until `condition` holds; it is asked at every change."""
        while not condition():
            await self._changed.wait()
