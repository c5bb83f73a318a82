"""OpenAPI 3.0: one document for each group version."""

from collections.abc import Sequence
from typing import Any

from wherry.apiserver.documents.openapi.operations import (
    JSON_TYPES,
    TEXT,
    UNAUTHORIZED,
    OpenApiOperation,
)
from wherry.apiserver.documents.openapi.references import reachable_definitions
from wherry.kinds.schema.definitions import INT_OR_STRING, KEY_DEFAULTS, QUANTITY

_PREFIX = "#/components/schemas/"
_NOT_EMPTY = ("properties", "required", "enum", "allOf", "anyOf", "oneOf")
_UNIONS: dict[str, dict[str, Any]] = {
    QUANTITY: {"oneOf": [{"type": "string"}, {"type": "number"}]},
    INT_OR_STRING: {
        "format": "int-or-string",
        "oneOf": [{"type": "integer"}, {"type": "string"}],
    },
}


def render_document(
    ops: Sequence[OpenApiOperation], types: dict[str, dict[str, Any]], version: str
) -> dict[str, Any]:
    """Return the OpenAPI 3.0 document for `ops`, with the schemas that they refer to."""
    paths: dict[str, dict[str, Any]] = {}
    for op in ops:
        item = paths.setdefault(op.path, {})
        item[op.method] = _render_operation(op)
        if op.path_parameters:
            item["parameters"] = [
                _render_parameter(n, "path", "string") for n in op.path_parameters
            ]
    schemas = {
        name: _render_schema(schema, name)
        for name, schema in reachable_definitions(ops, types).items()
    }
    return {
        "openapi": "3.0.0",
        "info": {"title": "Kubernetes", "version": version},
        "paths": paths,
        "components": {"schemas": schemas},
    }


def _render_operation(op: OpenApiOperation) -> dict[str, Any]:
    content = _render_content(JSON_TYPES, op.response) if op.response else {"*/*": {"schema": TEXT}}
    responses = {
        code: {"description": name, "content": content} for code, name in op.success_responses
    }
    unauthorized, name = UNAUTHORIZED
    out: dict[str, Any] = {
        "operationId": op.id,
        "responses": responses | {unauthorized: {"description": name}},
        "x-kubernetes-action": op.action,
        "x-kubernetes-group-version-kind": op.gvk_extension,
    }
    if op.query_parameters:
        out["parameters"] = [
            _render_parameter(name, "query", kind) for name, kind in op.query_parameters
        ]
    if op.body:
        body: dict[str, Any] = {"content": _render_content(op.consumes, op.body)}
        out["requestBody"] = body | ({"required": True} if op.needs_body else {})
    return out


def _render_content(media_types: Sequence[str], name: str) -> dict[str, Any]:
    return {media: {"schema": {"$ref": _PREFIX + name}} for media in media_types}


def _render_parameter(name: str, place: str, kind: str) -> dict[str, Any]:
    required = {"required": True} if place == "path" else {}
    return {"name": name, "in": place, "schema": {"type": kind, "uniqueItems": True}} | required


def _render_schema(schema: dict[str, Any], name: str = "") -> dict[str, Any]:
    """Convert a definition to an OpenAPI 3.0 schema, with `$ref`s to `#/components/schemas/`.

    A `$ref` with sibling keys is wrapped in `allOf`, or readers would drop its description.
    """
    if name in _UNIONS:
        return _UNIONS[name] | {k: v for k, v in schema.items() if k == "description"}
    if "$ref" in schema:
        reference = {"$ref": _PREFIX + schema["$ref"]}
        rest = {key: value for key, value in schema.items() if key != "$ref"}
        return {"allOf": [reference], **rest} if rest else reference
    # Go omits what is empty, so a document that has it does not survive being read and written.
    out = {key: value for key, value in schema.items() if value or key not in _NOT_EMPTY}
    if "properties" in out:
        out["properties"] = {key: _render_schema(sub) for key, sub in schema["properties"].items()}
    for key, default in KEY_DEFAULTS.get(name, {}).items():  # clients merge lists by them
        out["properties"][key]["default"] = default
    for key in ("items", "additionalProperties"):
        if isinstance(schema.get(key), dict):
            out[key] = _render_schema(schema[key])
    return out
