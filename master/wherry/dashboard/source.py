"""Reads objects and tables, of the present or of a recorded moment, and follows their changes."""

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import quote, urlencode

import orjson

from wherry.api.errors import (
    ExpiredError,
    ServiceUnavailableError,
    TimeoutStatusError,
    TooManyRequestsError,
    UnavailableError,
    error_from_status,
)
from wherry.api.kinds import Kind
from wherry.dashboard.cluster import Cluster

Json = dict[str, Any]
TABLE: Final = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json"
METADATA: Final = (
    "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io,application/json"
)
OBJECTS: Final = "application/json"
POLL_S: Final = 10.0
"""How often a kind that cannot be watched is listed."""
PASSING: Final = (
    UnavailableError,
    ServiceUnavailableError,
    TimeoutStatusError,
    TooManyRequestsError,
)
"""The errors after which a read is tried again."""
_PAGE: Final = 2000


@dataclass(frozen=True, slots=True)
class Query:
    """Which objects; `namespace` is "" for all. `accept` is `OBJECTS`, `TABLE` or `METADATA`."""

    kind: Kind
    namespace: str = ""
    labels: str = ""
    fields: str = ""
    accept: str = OBJECTS

    def path(self, **more: object) -> str:
        """Return the path of the list."""
        query = {"labelSelector": self.labels, "fieldSelector": self.fields, **more}
        given = urlencode({name: value for name, value in query.items() if value})
        return f"{self.kind.path(quote(self.namespace, safe=''))}?{given}".removesuffix("?")


@dataclass(frozen=True, slots=True)
class Change:
    """News about a query: lists, Tables or objects as the server sent them.

    With `reset`, all that came before is void. With `more`, the list goes on in the next change.
    """

    events: Sequence[tuple[str, Json]]
    """Pairs of a type and a document; the type of a list's page is `LIST`."""
    reset: bool = False
    more: bool = False


class Source:
    """The cluster at one moment; `at` is None for the present."""

    def __init__(self, cluster: Cluster, at: float | None) -> None:
        self._cluster = cluster
        self._at = at

    async def get(self, kind: Kind, name: str, namespace: str = "") -> bytes:
        """Return an object."""
        return await self._cluster.api.get(kind, name, namespace)

    async def items(self, query: Query) -> Sequence[bytes]:
        """Return the objects."""
        api = self._cluster.api
        found = await api.list(
            query.kind, query.namespace, labels=query.labels, fields=query.fields
        )
        return found.items

    async def pages(self, query: Query) -> AsyncGenerator[Json, None]:
        """Yield the pages of a list; the first is small, so that it can be shown early."""
        token, limit = "", 500
        while True:
            path = query.path(limit=limit, **{"continue": token})
            raw = await self._cluster.api.request("GET", path, headers={"Accept": query.accept})
            page = orjson.loads(raw)
            yield page
            token, limit = page.get("metadata", {}).get("continue"), _PAGE
            if not token:
                return

    async def changes(self, query: Query) -> AsyncGenerator[Change, None]:
        """Yield the list, and in the present every change of it, for ever.

        The errors of the first list are raised. After it, a server that is away is waited for.
        """
        listed = False
        while True:
            try:
                first, revision = True, ""
                async with aclosing(self.pages(query)) as pages:
                    async for page in pages:
                        meta = page.get("metadata", {})
                        revision = meta.get("resourceVersion", "")
                        yield Change([("LIST", page)], first, bool(meta.get("continue")))
                        first = False
                if self._at is not None:
                    return
                listed = True
                async with aclosing(self._watch(query, revision)) as watch:
                    async for change in watch:
                        yield change
            except ExpiredError:
                await asyncio.sleep(0.2)
            except PASSING:
                if not listed:
                    raise
                await asyncio.sleep(1)

    async def _watch(self, query: Query, revision: str) -> AsyncGenerator[Change, None]:
        """Yield changes after a revision; end when it is time to list again."""
        if query.kind not in self._cluster.watchable:
            await asyncio.sleep(POLL_S)
            return
        api, headers = self._cluster.api, {"Accept": query.accept}
        while True:
            path = query.path(watch=1, resourceVersion=revision, allowWatchBookmarks="true")
            async with (
                api.stream("GET", path, headers=headers) as response,
                aclosing(response.pieces()) as pieces,
            ):
                unread = b""
                async for piece in pieces:
                    *lines, unread = (unread + piece).split(b"\n")
                    events = [_event(orjson.loads(line)) for line in lines if line.strip()]
                    for _, document in events:
                        revision = document.get("metadata", {}).get("resourceVersion") or revision
                    if news := [event for event in events if event[0] != "BOOKMARK"]:
                        yield Change(news)
            await asyncio.sleep(0.2)


def _event(event: Mapping[str, Any]) -> tuple[str, Json]:
    if event["type"] == "ERROR":
        raise error_from_status(event["object"])
    return event["type"], event["object"]
