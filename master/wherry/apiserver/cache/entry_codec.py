"""Objects as stored bytes, and how the resourceVersion is added when they are sent. Pure.

A stored value is the object's JSON with `metadata` first and without resourceVersion:

    {"metadata":{"name":"web-1",...},"apiVersion":"v1","kind":"Pod","spec":{...}}

The store's revision *is* the resourceVersion. It is spliced in behind the fixed head when the
object is sent, so neither a list nor a watch event parses or encodes JSON. The fields that
selectors read are decoded once for each write into an `CacheEntry.index`; everything else stays
bytes.
"""

from collections.abc import Callable
from functools import lru_cache
from operator import attrgetter
from typing import Any, cast

import msgspec
import orjson

from wherry.api.errors import BadRequestError, InternalError
from wherry.api.kinds import EVENT, POD, SUBNET_LEASE
from wherry.kinds.resource import Resource

HEAD = b'{"metadata":{'
_FLANNELD = HEAD + b'"name":%b},"apiVersion":"wherry.io/v1","kind":"SubnetLease",%b'
"""Makes an object of a lease that flanneld has written into the store."""
_NEVER_STORED = ("resourceVersion", "selfLink")
_FIELD_AT = {
    "source": "source.component",
    "status.successful": "status.succeeded",
    "spec.host": "spec.nodeName",
}
"""Field selectors of Events, Jobs and pods whose name is not the path."""
_POD_IPS = "status.podIPs"
"""Kubernetes accepts the field selector `status.podIPs`, but compares it with "" for every pod."""
_FIELD_UNSET = {
    "spec.unschedulable": "false",
    "spec.hostNetwork": "false",
    "status.replicas": "0",
    "status.successful": "0",
}
"""How Kubernetes prints a field that is absent; "" for all others."""


class _IndexStruct(msgspec.Struct, frozen=True, gc=False):
    """The base of the watch cache's index structs: frozen and acyclic, so the GC skips them."""


class IndexedOwner(_IndexStruct, frozen=True, gc=False):
    """The part of an ownerReference that the watch cache indexes: the uid."""

    uid: str = ""


class IndexMeta(_IndexStruct, frozen=True, gc=False, rename="camel"):
    """The metadata that the watch cache indexes for every object."""

    name: str = ""
    namespace: str = ""
    uid: str = ""
    labels: dict[str, str] = {}
    owner_references: tuple[IndexedOwner, ...] = ()
    deletion_timestamp: str | None = None


class IndexedFields(_IndexStruct, frozen=True, gc=False):
    """The indexed part of an object; each kind adds its field-selector fields."""

    metadata: IndexMeta = IndexMeta()


class CacheEntry(_IndexStruct, frozen=True, gc=False):
    """A cached object: its store key, revision, JSON with resourceVersion, and indexed fields."""

    key: bytes
    revision: int
    object: bytes
    index: IndexedFields

    @property
    def stored_value(self) -> bytes:
        """Return the object's JSON as the store has it, without resourceVersion."""
        return without_revision(self.object)


def encode(obj: dict[str, Any]) -> bytes:
    """Return an object's JSON for the store: metadata first, without resourceVersion.

    The metadata must not be empty.

    Raises:
        BadRequestError: the object cannot be written as JSON (an integer beyond 64 bits).
    """
    metadata = {k: v for k, v in obj["metadata"].items() if k not in _NEVER_STORED}
    ordered = {"metadata": metadata, "apiVersion": obj["apiVersion"], "kind": obj["kind"], **obj}
    ordered["metadata"] = metadata
    try:
        return orjson.dumps(ordered)
    except orjson.JSONEncodeError as error:
        raise BadRequestError(f"the object cannot be written as JSON: {error}") from error


def with_revision(value: bytes, revision: int) -> bytes:
    """Splice the resourceVersion into stored bytes."""
    return b'{"metadata":{"resourceVersion":"%d",%b' % (revision, value[len(HEAD) :])


def without_revision(obj: bytes) -> bytes:
    """Return an object's JSON without the resourceVersion that `with_revision` spliced in."""
    return HEAD + obj[obj.index(b",") + 1 :]


def replace_revision(obj: bytes, revision: int) -> bytes:
    """Replace the resourceVersion in bytes that came from `with_revision`."""
    return b'{"metadata":{"resourceVersion":"%d",%b' % (revision, obj[obj.index(b",") + 1 :])


def decode(value: bytes) -> dict[str, Any]:
    """Parse stored bytes into a fresh dict.

    Raises:
        InternalError: the bytes are not in Wherry's format: another program wrote them.
    """
    if not value.startswith(HEAD):
        raise InternalError("the stored object cannot be read: it is not in Wherry's form")
    obj: dict[str, Any] = orjson.loads(value)
    return obj


class EntryCodec:
    """Decodes one resource's stored values into cache entries, and reads selectable fields."""

    def __init__(self, resource: Resource) -> None:
        self.resource = resource
        own = [
            path for path in resource.field_selectors if (resource.kind, path) != (POD, _POD_IPS)
        ]
        paths = ["metadata.name", "metadata.namespace", *own]
        self._readers = {path: _build_field_reader(path) for path in paths}
        if resource.kind == POD:
            self._readers[_POD_IPS] = lambda _: ""
        if resource.kind == EVENT:  # those of events.k8s.io have no source
            source = self._readers["source"]
            reporter = self._readers["reportingComponent"]
            self._readers["source"] = lambda index: source(index) or reporter(index)
        self._decode = _index_decoder(tuple(_FIELD_AT.get(path, path) for path in own))

    def decode_entry(self, key: bytes, value: bytes, revision: int) -> CacheEntry:
        """Return the cache entry for a stored value, with its indexed fields decoded.

        Raises:
            InternalError: the value is not an object of this kind.
        """
        if not value.startswith(HEAD):
            text = key.decode(errors="replace")
            if self.resource.kind != SUBNET_LEASE or not value.startswith(b'{"PublicIP":'):
                raise InternalError(f"{text} does not hold a Wherry object")
            value = _FLANNELD % (orjson.dumps(text.rpartition("/")[2]), value[1:])
        try:
            index = self._decode(value)
        except msgspec.MsgspecError as error:
            raise InternalError(f"{key.decode(errors='replace')}: {error}") from error
        return CacheEntry(key, revision, with_revision(value, revision), index)

    def supports_field(self, path: str) -> bool:
        """Tell whether a field selector may name `path`."""
        return self.resource.supports_field_selector(path)

    def field_reader(self, path: str) -> Callable[[IndexedFields], str]:
        """Return a function that reads the field-selector field `path` from an entry's index."""
        return self._readers[path]


def _build_field_reader(path: str) -> Callable[[IndexedFields], str]:
    get = attrgetter(_FIELD_AT.get(path, path))
    unset = _FIELD_UNSET.get(path, "")

    def read_field(index: IndexedFields) -> str:
        value = get(index)
        if isinstance(value, str):
            return value or unset
        if value is None:
            return unset
        return str(value).lower() if isinstance(value, bool) else str(value)

    return read_field


@lru_cache(maxsize=64)  # most kinds have no selectable field, and share one decoder
def _index_decoder(paths: tuple[str, ...]) -> Callable[[bytes], IndexedFields]:
    """Return a decoder of just these dotted paths, which gives absent ones as None."""
    tree: dict[str, Any] = {}
    for path in paths:
        node = tree
        *parents, leaf = path.split(".")
        for parent in parents:
            node = node.setdefault(parent, {})
        node[leaf] = None
    struct = msgspec.defstruct(
        "ResourceIndex", _struct_fields(tree), bases=(IndexedFields,), frozen=True, gc=False
    )
    return msgspec.json.Decoder(cast("type[IndexedFields]", struct)).decode


def _struct_fields(tree: dict[str, Any]) -> list[tuple[str, Any, Any]]:
    fields: list[tuple[str, Any, Any]] = []
    for name, below in tree.items():
        if below is None:
            fields.append((name, str | int | float | bool | None, None))
        else:
            struct = msgspec.defstruct(
                f"Index_{name}", _struct_fields(below), bases=(_IndexStruct,), frozen=True, gc=False
            )
            fields.append((name, struct, struct()))
    return fields
