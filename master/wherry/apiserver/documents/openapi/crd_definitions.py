"""The definitions of custom resources in the OpenAPI documents.

OpenAPI v2 cannot express `nullable`, `oneOf` and the like, or preserved unknown fields. Old kubectl
validates by v2, so a value that uses these is published without structure, and no valid object is
refused.
"""

from collections.abc import Sequence

from wherry.kinds.custom.structural import HEAD, PRESERVE, Schema
from wherry.kinds.custom.validation import JUNCTORS
from wherry.kinds.resource import Resource
from wherry.kinds.schema import Definitions

_MODEL = "io.k8s.api.core.v1.ConfigMap"
"""Custom kinds copy the descriptions of apiVersion, kind and metadata from this type and its
list."""


def with_custom_definitions(
    definitions: Definitions, rows: Sequence[Resource], *, v2: bool
) -> Definitions:
    """Return `definitions` plus those of the custom resources in `rows` and their list kinds."""
    types = dict(definitions.types)
    names = dict(definitions.names)

    def add_definition(row: Resource, kind: str, schema: Schema) -> str:
        group = row.kind.group
        version = row.kind.version
        name = names[group, version, kind] = ".".join([*reversed(group.split(".")), version, kind])
        address = [{"group": group, "kind": kind, "version": version}]
        types.setdefault(name, schema | {"x-kubernetes-group-version-kind": address})
        return name

    for row in rows:
        if row.custom is None:
            continue
        schema = _with_type_and_object_meta(row.custom.published_schema, types[_MODEL])
        if v2:
            schema = {"type": "object"} if schema.get(PRESERVE) else _downgrade_schema_to_v2(schema)
        if row.field_selectors:
            schema["x-kubernetes-selectable-fields"] = [
                {"fieldPath": p} for p in row.field_selectors
            ]
        items = {"type": "array", "items": {"$ref": add_definition(row, row.kind.kind, schema)}}
        listed = {"type": "object", "required": ["items"], "properties": {"items": items}}
        add_definition(
            row, row.list_kind, _with_type_and_object_meta(listed, types[f"{_MODEL}List"])
        )
    return Definitions(definitions.version, types, names)


def _with_type_and_object_meta(schema: Schema, model: Schema) -> Schema:
    head = {name: model["properties"][name] for name in HEAD}
    return schema | {"properties": schema["properties"] | head}


def _downgrade_schema_to_v2(schema: Schema) -> Schema:
    dropped = JUNCTORS | {"nullable", "default"}
    if schema.get("nullable") or schema.get(PRESERVE):
        dropped |= {"type", "items", "properties"}
    out = {word: value for word, value in schema.items() if word not in dropped}
    properties = out.get("properties", {})
    if properties:
        out["properties"] = {
            name: _downgrade_schema_to_v2(each) for name, each in properties.items()
        }
    if required := [
        n for n in out.pop("required", ()) if not properties.get(n, {}).get("nullable")
    ]:
        out["required"] = required
    for word in ("items", "additionalProperties"):
        if isinstance(out.get(word), dict):
            out[word] = _downgrade_schema_to_v2(out[word])
    return out
