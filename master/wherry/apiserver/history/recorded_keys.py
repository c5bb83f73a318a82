"""Decides which store keys the history records, and removes the data from Secrets. Pure."""

from functools import lru_cache
from typing import Final, NamedTuple

import orjson

from wherry.api import kinds
from wherry.api.objects.secret_copy import may_be_copy
from wherry.kinds.catalogue import BUILT_IN, KINDS

NAMESPACES: Final = BUILT_IN[kinds.NAMESPACE].storage_prefix
SECRETS: Final = BUILT_IN[kinds.SECRET].storage_prefix
ROOTS: Final = (NAMESPACES, BUILT_IN[kinds.NETWORK_CONFIG].storage_prefix, "/registry/")
"""Below these is every recorded key. A namespace must be found before the objects in it."""
_ROWS: Final = {BUILT_IN[kind].storage_prefix: kind for kind in KINDS}


class KeyLocation(NamedTuple):
    """The resource and the namespace of the keys in one directory of the store."""

    prefix: str
    group: str
    plural: str
    namespace: str


def locate_key(key: bytes) -> KeyLocation | None:
    """Return the resource and namespace of a store key; None if the history does not record it."""
    return _locate_directory(key[: key.rfind(b"/") + 1])


@lru_cache(maxsize=8192)
def _locate_directory(directory: bytes) -> KeyLocation | None:
    path = directory.decode(errors="replace")
    parent, _, last = path[:-1].rpartition("/")
    for prefix, namespace in ((path, ""), (f"{parent}/", last)):
        if kind := _ROWS.get(prefix):
            fits = kind.namespaced == bool(namespace) and kind != kinds.LEASE
            return KeyLocation(prefix, kind.group, kind.plural, namespace) if fits else None
    match path.split("/"):
        case ["", "registry", group, plural, *rest, ""] if "." in group and len(rest) < 2:
            return KeyLocation(f"/registry/{group}/{plural}/", group, plural, "".join(rest))
    return None


def redact_secret(secret: bytes) -> bytes:
    """Return a stored Secret with its data values, and annotations that may copy them, emptied.

    Return b"" if the bytes are not a Secret.
    """
    try:
        obj = orjson.loads(secret)
        for field in ("data", "stringData"):
            if field in obj:
                obj[field] = dict.fromkeys(obj[field], "")
        annotations = obj["metadata"].get("annotations") or {}
        for name, text in annotations.items():
            if may_be_copy(name, text):
                annotations[name] = ""
    except (ValueError, TypeError, LookupError, AttributeError):
        return b""
    return orjson.dumps(obj)
