"""A local copy of all objects of a kind, by list and watch; resumes a watch that broke.

    list (pages, one revision) -> items, `synced` -> watch from that revision
      stream ends, no answer      -> back off, resume the watch from the last resourceVersion
      revision compacted (410)    -> list again, and report the difference as events

Listeners are called in the order of the revisions, after `items` has changed, and must not
block: they put a key into a queue. While every API server is dead the items stay as they
were last known. An object that cannot be decoded into the informer's type (its *view*) keeps its
last good version, because one bad object must not keep a component from all the others.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from random import Random
from typing import Generic, Protocol, TypeVar

import msgspec

from wherry.api.errors import ExpiredError, ServiceUnavailableError, StatusError, UnavailableError
from wherry.api.kinds import Kind
from wherry.api.objects import ObjectMeta
from wherry.api.objects.view import Decoder
from wherry.client.api import Api, EventType, WatchEvent
from wherry.client.backoff import Backoff

log = logging.getLogger(__name__)
_OBJECTS_PER_TURN = 500
"""How many listed objects are handled before yielding: listeners of a large kind take seconds,
and a leader must renew its Lease."""
_RETRY_CYCLE_S = 20.0  # the longest back-off, and a call's timeout
_CATCH_UP_RETRY_S = 1.0
_WATCH_DELAY_S = 2.0
_REFRESH_S = 30.0


class HasMetadata(Protocol):
    """Any view that an informer can keep."""

    @property
    def metadata(self) -> ObjectMeta:
        """The object's metadata."""
        ...


T = TypeVar("T", bound=HasMetadata)
Listener = Callable[[T | None, T | None], None]


class _ObjectName(msgspec.Struct):
    name: str = ""
    namespace: str = ""


class _NamedObject(msgspec.Struct):
    metadata: _ObjectName


class Informer(Generic[T]):
    """A cache of one kind's objects, kept current by list and watch.

    `items` holds the decoded views by `namespace/name`, or by name for cluster-scoped kinds.

    Args:
        api: Where to list and watch.
        kind: The kind to list and watch.
        view_type: The msgspec Struct to decode into; must have `metadata: ObjectMeta`.
        namespace: One namespace, or "" for all.
        labels: Label selector, as text.
        fields: Field selector, as text.
        rng: Jitter of the back-off.
        page: The page size of list calls.
        decode: Makes the view, where it has more than the object's fields.
    """

    def __init__(
        self,
        api: Api,
        kind: Kind,
        view_type: type[T],
        *,
        namespace: str = "",
        labels: str = "",
        fields: str = "",
        rng: Random,
        page: int = 500,
        decode: Callable[[bytes], T] | None = None,
    ) -> None:
        self._api = api
        self.kind = kind
        self._decode = decode or Decoder(view_type)
        self._namespace = namespace
        self._labels = labels
        self._fields = fields
        self._page = page
        self._backoff = Backoff(rng, first_s=0.2, most_s=5.0)
        self._listeners: list[Listener[T]] = []
        self._relist_listeners: list[Callable[[T], None]] = []
        self._indices: dict[str, tuple[Callable[[T], Iterable[str]], dict[str, dict[str, T]]]] = {}
        self._failing = False
        self._failed_at = 0.0
        self._is_disconnected = False  # it has failed repeatedly, and waits for its next attempt
        self._retry_now = asyncio.Event()
        self._listed = asyncio.Event()
        self._advanced = asyncio.Event()
        self._watching: asyncio.Timeout | None = None
        self._undecodable: set[str] = set()
        self.items: dict[str, T] = {}
        self.revision = 0
        self.synced = asyncio.Event()

    @property
    def is_current(self) -> bool:
        """Whether the list has arrived and the watch works.

        After a failure, a watch without events counts as working once it has lasted 20 s.
        """
        if self._failing and asyncio.get_running_loop().time() - self._failed_at < _RETRY_CYCLE_S:
            return False
        return bool(self.revision)

    def get(self, key: str) -> T | None:
        """Return the cached object with `key` (`namespace/name` or name), or None."""
        return self.items.get(key)

    def values(self) -> list[T]:
        """Return all objects, in no order."""
        return list(self.items.values())

    def add_listener(self, listener: Listener[T]) -> None:
        """Call `listener(old, new)` at every change; None means absent."""
        self._listeners.append(listener)

    def add_relist_listener(self, listener: Callable[[T], None]) -> None:
        """Call `listener` with each object of every list but the first.

        A restore of the store makes all clients list again, and may have taken back their writes.
        Ordinary listeners may miss that: if the watch ended before it showed the write, the cached
        object is the same before and after the restore.
        """
        self._relist_listeners.append(listener)

    def add_index(self, name: str, keys_of: Callable[[T], Iterable[str]]) -> None:
        """Add the index `name`, which files each object under the values `keys_of` returns."""
        table: dict[str, dict[str, T]] = {}
        for obj in self.items.values():
            for value in keys_of(obj):
                table.setdefault(value, {})[obj.metadata.key] = obj
        self._indices[name] = (keys_of, table)

    def by_index(self, name: str, value: str) -> list[T]:
        """Return the objects that the index holds under `value`."""
        index = self._indices[name][1]
        return list(index[value].values()) if value in index else []

    def is_index_empty(self, name: str) -> bool:
        """Tell whether the index holds no object, under any value."""
        return not self._indices[name][1]

    async def run(self) -> None:
        """List and watch until cancelled."""
        while True:
            try:
                if not self.revision:
                    await self._relist()
                await self._watch_until_interrupted()
            except ExpiredError as error:
                log.info("%s: %s; listing again", self.kind.qualified, error)
                self.revision = 0
            except (UnavailableError, StatusError) as error:
                # Logged once, not at each retry.
                level = logging.DEBUG if self._failing else logging.WARNING
                is_outage = isinstance(error, UnavailableError | ServiceUnavailableError)
                self._is_disconnected = self._failing and is_outage
                self._failing = True
                self._failed_at = asyncio.get_running_loop().time()
                log.log(level, "%s: %s", self.kind.qualified, error)
                self._retry_now.clear()
                await _wait_at_most(self._retry_now, self._backoff.next_s())
                self._is_disconnected = False

    async def catch_up(self) -> None:
        """If the informer is backing off after an outage, list at once, and wait for that.

        The informers of one process resume up to several seconds apart. Until then, a decision
        would combine new objects of one kind with old ones of another.
        """
        if not self._is_disconnected:
            return
        self.revision = 0
        self._listed.clear()
        while not self._listed.is_set():
            self._retry_now.set()
            await _wait_at_most(self._listed, _CATCH_UP_RETRY_S)

    async def refresh(self, namespace: str = "") -> None:
        """Wait until `items` have every change in `namespace` that was made before this call.

        The server says when the kind has last changed, and mostly the watch has brought that
        already. If it does not soon, or if the server does not say, the informer lists again.

        Raises:
            UnavailableError: that takes too long, or one of those objects cannot be decoded.
            StatusError: the API server refuses.
        """
        before = self.revision
        namespace = namespace or self._namespace
        # With the informer's own fields, since its role may allow only one name.
        fields = self._fields or ("" if namespace else "metadata.name=-")
        page = await self._api.list(self.kind, namespace, fields=fields, limit=1)
        wanted = page.changed or page.revision
        if before > page.revision:  # the store has gone back
            self._list_again()
        elif page.changed:
            with suppress(TimeoutError):
                async with asyncio.timeout(_WATCH_DELAY_S):
                    while self.revision < wanted:
                        await self._next_advance()
        try:
            async with asyncio.timeout(_REFRESH_S):
                while self.revision < wanted:
                    self._list_again()
                    await self._next_advance()
        except TimeoutError:
            raise UnavailableError(f"the cache of {self.kind.qualified} is behind") from None
        for key in self._undecodable:
            if not namespace or key.startswith(f"{namespace}/"):
                raise UnavailableError(f"{self.kind.qualified} {key!r} cannot be decoded")

    async def _next_advance(self) -> None:
        self._advanced.clear()
        await self._advanced.wait()

    def _list_again(self) -> None:
        self.revision = 0
        self._retry_now.set()
        if self._watching is not None and not self._watching.expired():
            self._watching.reschedule(0)

    async def _watch_until_interrupted(self) -> None:
        watching = asyncio.timeout(None)
        try:
            async with watching as self._watching:
                await self._watch()
        except TimeoutError:
            if not watching.expired():
                raise
        finally:
            self._watching = None
        if watching.when() is not None:
            self.revision = 0

    async def _relist(self) -> None:
        fresh: dict[str, T] = {}
        token = ""
        self._undecodable.clear()
        while True:
            page = await self._api.list(
                self.kind,
                self._namespace,
                labels=self._labels,
                fields=self._fields,
                limit=self._page,
                continue_token=token,
            )
            for raw in page.items:
                if (obj := self._decode_or_last_known(raw)) is not None:
                    fresh[obj.metadata.key] = obj
            token = page.continue_token
            if not token:
                break
        for key in [key for key in self.items if key not in fresh]:
            self._store_and_notify(key, None)
        for count, (key, obj) in enumerate(fresh.items(), 1):
            self._store_and_notify(key, obj)
            for listener in self._relist_listeners if self.synced.is_set() else ():
                listener(obj)
            if count % _OBJECTS_PER_TURN == 0:
                await asyncio.sleep(0)
        self.revision = page.revision
        self.synced.set()
        self._listed.set()
        self._advanced.set()
        self._record_success()

    async def _watch(self) -> None:
        stream = self._api.watch(
            self.kind,
            self._namespace,
            labels=self._labels,
            fields=self._fields,
            revision=self.revision,
        )
        seen_any = False
        async for batch in stream:
            seen_any = True
            self._record_success()
            for event in batch:
                self._apply_event(event)
            self._advanced.set()
        # A server that ends every stream at once must not be asked in a tight loop.
        if not seen_any:
            await asyncio.sleep(self._backoff.next_s())

    def _record_success(self) -> None:
        self._backoff.reset()
        if self._failing:
            self._failing = False
            log.info("%s: following again", self.kind.qualified)

    def _apply_event(self, event: WatchEvent) -> None:
        if event.type is not EventType.BOOKMARK:
            is_gone = event.type is EventType.DELETED
            if (obj := self._decode_or_last_known(event.object, is_gone=is_gone)) is not None:
                self._store_and_notify(obj.metadata.key, None if is_gone else obj)
        self.revision = max(self.revision, event.revision)

    def _decode_or_last_known(self, raw: bytes, *, is_gone: bool = False) -> T | None:
        """Decode an object; if that fails, return its last version that could be decoded."""
        try:
            obj = self._decode(raw)
        except msgspec.ValidationError as error:
            named = msgspec.json.decode(raw, type=_NamedObject).metadata
            key = ObjectMeta(name=named.name, namespace=named.namespace).key
            log.warning("%s: ignoring this version of %r: %s", self.kind.qualified, key, error)
            (self._undecodable.discard if is_gone else self._undecodable.add)(key)
            return self.items.get(key)
        if self._undecodable:
            self._undecodable.discard(obj.metadata.key)
        return obj

    def _store_and_notify(self, key: str, new: T | None) -> None:
        old = self.items.get(key)
        if old is None and new is None:
            return
        if (
            old is not None
            and new is not None
            and old.metadata.resource_version == new.metadata.resource_version
            and old.metadata.uid == new.metadata.uid
        ):
            return
        if new is None:
            del self.items[key]
        else:
            self.items[key] = new
        for keys_of, table in self._indices.values():
            _reindex(keys_of, table, key, old, new)
        for listener in self._listeners:
            listener(old, new)


def _reindex(
    keys_of: Callable[[T], Iterable[str]],
    table: dict[str, dict[str, T]],
    key: str,
    old: T | None,
    new: T | None,
) -> None:
    for value in keys_of(old) if old is not None else ():
        bucket = table.get(value, {})
        bucket.pop(key, None)
        if not bucket:
            table.pop(value, None)
    for value in keys_of(new) if new is not None else ():
        table.setdefault(value, {})[key] = new  # type: ignore[assignment]  # new is not None here


async def _wait_at_most(event: asyncio.Event, seconds: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
