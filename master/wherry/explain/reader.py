"""Reads the cluster for `wherry why`, and caches each list. Pure but for its reader."""

from collections.abc import Sequence
from typing import Any, Protocol, TypeVar

import msgspec

from wherry.api.errors import ForbiddenError, NotFoundError
from wherry.api.kinds import EVENT, Kind
from wherry.api.objects import ObjectMeta, View
from wherry.explain.views import Event

V = TypeVar("V", bound=View)


class Reader(Protocol):
    """Reads a cluster with the rights of whoever asks; raises `StatusError` and `UnavailableError`."""

    def get(self, kind: Kind, name: str, namespace: str = "") -> bytes:
        """Return an object."""
        ...

    def list(self, kind: Kind, namespace: str = "", fields: str = "") -> Sequence[bytes]:
        """Return all objects of a kind, in one namespace or in all."""
        ...

    @property
    def now(self) -> float:
        """The date as the cluster knows it."""
        ...


class CachedReader:
    """Decodes and caches a `Reader`'s answers. `thorough` asks for details of healthy objects, too."""

    def __init__(self, reader: Reader, *, thorough: bool = False) -> None:
        self._reader = reader
        self.thorough = thorough
        self._lists: dict[tuple[Kind, str, str], Sequence[bytes]] = {}
        self._views: dict[tuple[Kind, str, str, type], Sequence[View]] = {}
        self._objects: dict[tuple[Kind, str, str], dict[str, Any] | None] = {}

    @property
    def now(self) -> float:
        """Return the date."""
        return self._reader.now

    def all(self, kind: Kind, view: type[V], namespace: str = "", fields: str = "") -> Sequence[V]:
        """Return the objects of a kind."""
        place = (kind, namespace if kind.namespaced else "", fields)
        if (*place, view) not in self._views:
            decoder = msgspec.json.Decoder(view)
            self._views[*place, view] = [decoder.decode(raw) for raw in self.raw(*place)]
        return self._views[*place, view]  # type: ignore[return-value]  # the key says so

    def raw(self, kind: Kind, namespace: str = "", fields: str = "") -> Sequence[bytes]:
        """Return the objects of a kind as JSON."""
        place = (kind, namespace, fields)
        if place not in self._lists:
            self._lists[place] = self._reader.list(*place)
        return self._lists[place]

    def one(self, kind: Kind, view: type[V], name: str, namespace: str = "") -> V | None:
        """Return an object, None if there is none."""
        try:
            raw = self._reader.get(kind, name, namespace if kind.namespaced else "")
        except NotFoundError:
            return None
        return msgspec.json.decode(raw, type=view)

    def json(self, kind: Kind, name: str, namespace: str = "") -> dict[str, Any] | None:
        """Return an object with all its fields, None if there is none."""
        place = (kind, name, namespace if kind.namespaced else "")
        if place not in self._objects:
            try:
                self._objects[place] = msgspec.json.decode(self._reader.get(*place))
            except NotFoundError:
                self._objects[place] = None
        return self._objects[place]

    def events(self, meta: ObjectMeta) -> Sequence[Event]:
        """Return the events about an object, the newest last; none where they may not be read."""
        fields = f"involvedObject.name={meta.name}"
        try:
            found = self.all(EVENT, Event, meta.namespace or "default", fields)
        except ForbiddenError:
            return ()
        own = (event for event in found if event.involved_object.uid in ("", meta.uid, meta.name))
        return sorted(own, key=lambda event: event.date)
