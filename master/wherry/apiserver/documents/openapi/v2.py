"""Renders the OpenAPI 2.0 (Swagger) document, which covers all API groups."""

from collections.abc import Sequence
from typing import Any

from wherry.apiserver.documents.openapi.operations import (
    JSON_TYPES,
    TEXT,
    UNAUTHORIZED,
    OpenApiOperation,
)
from wherry.apiserver.documents.openapi.references import reachable_definitions

PREFIX = "#/definitions/"


def render_document(
    ops: Sequence[OpenApiOperation], types: dict[str, dict[str, Any]], version: str
) -> dict[str, Any]:
    """Return the OpenAPI 2.0 document for `ops`, with the definitions that they refer to."""
    paths: dict[str, dict[str, Any]] = {}
    for op in ops:
        paths.setdefault(op.path, {})[op.method] = _render_operation(op)
    return {
        "swagger": "2.0",
        "info": {"title": "Kubernetes", "version": version},
        "paths": paths,
        "definitions": {
            name: _render_schema(schema)
            for name, schema in reachable_definitions(ops, types).items()
        },
    }


def _render_operation(op: OpenApiOperation) -> dict[str, Any]:
    parameters: list[dict[str, Any]] = [
        {"name": name, "in": "path", "required": True, "type": "string"}
        for name in op.path_parameters
    ]
    parameters += [
        {"name": name, "in": "query", "type": kind} for name, kind in op.query_parameters
    ]
    if op.body:
        body: dict[str, Any] = {"name": "body", "in": "body"}
        body |= {"required": True} if op.needs_body else {}
        parameters.append(body | {"schema": {"$ref": PREFIX + op.body}})
    told = {"$ref": PREFIX + op.response} if op.response else TEXT
    responses = {code: {"description": name, "schema": told} for code, name in op.success_responses}
    unauthorized, name = UNAUTHORIZED
    return {
        "operationId": op.id,
        "consumes": list(op.consumes) if op.body else ["*/*"],
        "produces": list(JSON_TYPES) if op.response else ["*/*"],
        "parameters": parameters,
        "responses": responses | {unauthorized: {"description": name}},
        "x-kubernetes-action": op.action,
        "x-kubernetes-group-version-kind": op.gvk_extension,
    }


def _render_schema(schema: dict[str, Any]) -> dict[str, Any]:
    out = dict(schema)
    if "$ref" in schema:
        out["$ref"] = PREFIX + schema["$ref"]
    if "properties" in schema:
        out["properties"] = {key: _render_schema(sub) for key, sub in schema["properties"].items()}
    for key in ("items", "additionalProperties"):
        if isinstance(schema.get(key), dict):
            out[key] = _render_schema(schema[key])
    return out
