"""A cluster for `wherry why` that is a list of objects."""

from collections.abc import Iterable, Sequence
from typing import Any

import orjson

from support.virtual_loop import EPOCH_S
from wherry.api.errors import ForbiddenError, NotFoundError
from wherry.api.kinds import Kind
from wherry.api.selectors import parse_fields

NOW = EPOCH_S + 3600
Json = dict[str, Any]


class MemoryReader:
    """Implements `Reader`; who asks may not read the kinds in `forbidden`."""

    def __init__(
        self, objects: Iterable[Json], *, now: float = NOW, forbidden: tuple[str, ...] = ()
    ) -> None:
        self._objects = list(objects)
        self._forbidden = forbidden
        self.now = now

    def get(self, kind: Kind, name: str, namespace: str = "") -> bytes:
        for raw in self.list(kind, namespace, f"metadata.name={name}"):
            return raw
        raise NotFoundError(f'{kind.qualified} "{name}" not found')

    def list(self, kind: Kind, namespace: str = "", fields: str = "") -> Sequence[bytes]:
        if kind.kind in self._forbidden:
            raise ForbiddenError(f"{kind.plural} is forbidden", kind=kind.plural)
        selector = parse_fields(fields)
        return [
            orjson.dumps(obj)
            for obj in self._objects
            if (obj["apiVersion"], obj["kind"]) == (kind.api_version, kind.kind)
            and namespace in ("", obj["metadata"].get("namespace", ""))
            and selector.matches(lambda path, obj=obj: _field(obj, path))
        ]


def _field(obj: Any, path: str) -> str:
    for part in path.split("."):
        obj = obj.get(part) or {}
    return str(obj or "")
