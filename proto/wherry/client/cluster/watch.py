"""A watch that outlives its servers.

    list --> watch from the last revision --ended, lost, or `RENEW_S` old--> watch again
      ^-------- that revision is compacted; the difference of the lists becomes events

A master that has lost the store keeps its watches open and sends nothing. A list fails there, which
moves the client on, so each watch is renewed regularly after a list of one object.
"""

import asyncio
import json
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from typing import Final, NamedTuple, cast

from wherry.api import Object
from wherry.api.errors import (
    ExpiredError,
    TimeoutStatusError,
    TooManyRequestsError,
    UnavailableError,
)
from wherry.api.kinds import Kind
from wherry.client.api import Api, EventType, WatchEvent
from wherry.client.backoff import Backoff

RENEW_S: Final = 30.0
_PAUSE_S: Final = 0.1
_TRANSIENT: Final = (UnavailableError, TooManyRequestsError, TimeoutStatusError)
_Batches = AsyncGenerator[Sequence[WatchEvent], None]


class Event(NamedTuple):
    """A change of an object; `type` equals "ADDED", "MODIFIED" or "DELETED"."""

    type: EventType
    object: Object


class _KnownObject(NamedTuple):
    revision: str
    raw: bytes


class ResumingWatch:
    """The selected objects of one kind, as the events so far have described them."""

    def __init__(self, api: Api, kind: Kind, namespace: str, *, labels: str, fields: str) -> None:
        self._api = api
        self._kind = kind
        self._namespace = namespace
        self._labels, self._fields = labels, fields
        self._known: dict[str, _KnownObject] = {}  # by uid
        self._revision: int | None = None

    async def events(self, patience_s: float) -> AsyncGenerator[Event, None]:
        """Yield ADDED for each existing object, then every change. The iteration never ends.

        Raises:
            UnavailableError: no server has answered for `patience_s`.
            StatusError: the list or the watch is refused.
        """
        while True:
            for event in await self._reconnect(patience_s):
                yield event
            try:
                async with aclosing(self._watch_once()) as events:
                    async for event in events:
                        yield event
            except ExpiredError:
                self._revision = None
            except _TRANSIENT:
                pass
            await asyncio.sleep(_PAUSE_S)

    async def _reconnect(self, patience_s: float) -> list[Event]:
        """Wait until a server answers a list, since a watch without events cannot show that.

        Without a revision to resume from, return the changes that the whole list shows.
        """
        backoff, why = Backoff(None, first_s=_PAUSE_S, most_s=1.0), ""
        with suppress(TimeoutError):
            async with asyncio.timeout(patience_s):
                while True:
                    try:
                        return await (
                            self._relist() if self._revision is None else self._probe_server()
                        )
                    except (*_TRANSIENT, ExpiredError) as error:
                        why = f": {error}"
                    await asyncio.sleep(backoff.next_s())
        raise UnavailableError(f"no API server has answered for {patience_s:g} s{why}")

    async def _probe_server(self) -> list[Event]:
        await self._api.list(
            self._kind, self._namespace, labels=self._labels, fields=self._fields, limit=1
        )
        return []

    async def _relist(self) -> list[Event]:
        found = await self._api.list(
            self._kind, self._namespace, labels=self._labels, fields=self._fields
        )
        before, self._known, self._revision = self._known, {}, found.revision
        changes = []
        for raw in found.items:
            obj = json.loads(raw)
            uid, revision = _uid_and_revision(obj)
            self._known[uid] = _KnownObject(revision, raw)
            if uid not in before:
                changes.append(Event(EventType.ADDED, obj))
            elif before.pop(uid).revision != revision:
                changes.append(Event(EventType.MODIFIED, obj))
        # Deletions first: a new object may have the name of a deleted one.
        return [Event(EventType.DELETED, json.loads(old.raw)) for old in before.values()] + changes

    async def _watch_once(self) -> AsyncGenerator[Event, None]:
        """Yield the events of one watch call."""
        deadline = asyncio.get_running_loop().time() + RENEW_S
        watch = self._api.watch(
            self._kind,
            self._namespace,
            labels=self._labels,
            fields=self._fields,
            revision=self._revision or 0,
        )
        async with aclosing(cast(_Batches, watch)) as batches:
            while (batch := await _next_batch(batches, deadline)) is not None:
                for event in batch:
                    self._revision = event.revision
                    if event.type is not EventType.BOOKMARK:
                        yield self._record_event(event)

    def _record_event(self, event: WatchEvent) -> Event:
        obj = json.loads(event.object)
        uid, revision = _uid_and_revision(obj)
        if event.type is EventType.DELETED:
            self._known.pop(uid, None)
        else:
            self._known[uid] = _KnownObject(revision, event.object)
        return Event(event.type, obj)


async def _next_batch(batches: _Batches, deadline: float) -> Sequence[WatchEvent] | None:
    with suppress(TimeoutError):
        async with asyncio.timeout_at(deadline):
            return await anext(batches, None)
    return None


def _uid_and_revision(obj: Object) -> tuple[str, str]:
    meta = obj["metadata"]
    uid = meta.get("uid") or f"{meta.get('namespace')}/{meta['name']}"  # of an aggregated API
    return uid, meta.get("resourceVersion", "")
