"""Collects the OpenAPI definitions that a set of operations refers to, transitively."""

from collections.abc import Iterator, Sequence
from typing import Any

from wherry.apiserver.documents.openapi.operations import PATCH_BODY, OpenApiOperation

_PATCH: dict[str, Any] = {
    "type": "object",
    "description": "A patch: its form depends on the media type.",
}


def reachable_definitions(
    ops: Sequence[OpenApiOperation], types: dict[str, dict[str, Any]]
) -> dict[str, dict[str, Any]]:
    """Return the OpenAPI definitions that `ops` refer to, directly or indirectly, by name.

    The names are sorted, so that equal input gives equal bytes.
    """
    todo = [name for op in ops for name in (op.body, op.response) if name]
    picked: dict[str, dict[str, Any]] = {}
    while todo:
        name = todo.pop()
        if name not in picked:
            picked[name] = _PATCH if name == PATCH_BODY else types[name]
            todo += referenced_names(picked[name])
    return dict(sorted(picked.items()))


def referenced_names(schema: dict[str, Any]) -> Iterator[str]:
    """Yield the definition names in the `$ref`s of an OpenAPI schema and its subschemas."""
    if "$ref" in schema:
        yield schema["$ref"]
    for sub in schema.get("properties", {}).values():
        yield from referenced_names(sub)
    for key in ("items", "additionalProperties"):
        if isinstance(schema.get(key), dict):
            yield from referenced_names(schema[key])
