"""CEL types, and the type that an OpenAPI schema stands for. Pure.

Source: kubernetes `apiserver/pkg/cel/common/schemas.go` and `escaping.go`.
"""

import re
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final

from wherry.kinds.schema import kubernetes_schema
from wherry.kinds.schema.definitions import INT_OR_STRING, QUANTITY

Schema = dict[str, Any]

RESERVED: Final = re.compile(
    "true|false|null|in|as|break|const|continue|else|for|function|if|import|let|loop|package"
    "|namespace|return|var|void|while"
)
IDENTIFIER: Final = re.compile("[_a-zA-Z][_a-zA-Z0-9]*")
EMPTY_BY_DEFAULT: Final = "x-wherry-empty-by-default"
"""Marks the schema of a map of maps in which a missing key gives an empty map."""
_ESCAPES: Final = {"__": "__underscores__", ".": "__dot__", "-": "__dash__", "/": "__slash__"}
_SCALARS: Final = {"boolean": "bool", "integer": "int", "number": "double"}
_FORMATS: Final = {
    "byte": "bytes",
    "date": "timestamp",
    "date-time": "timestamp",
    "duration": "duration",
}
_TEXT: Final = {"type": "string"}


@dataclass(frozen=True, eq=False)
class CelType:
    """A CEL type such as `int`, `list(string)` or `Quantity`; `schema` has an object's fields."""

    name: str
    params: tuple["CelType", ...] = ()
    schema: Schema = field(default_factory=dict)

    def __str__(self) -> str:
        return f"{self.name}({', '.join(map(str, self.params))})" if self.params else self.name

    @property
    def element_type(self) -> "CelType":
        """Return the type of a list's items or of a map's values."""
        return self.params[-1] if self.name in ("list", "map") else DYN

    @cached_property
    def properties(self) -> dict[str, "CelType"]:
        """Return the CEL types of an object's fields, keyed by their JSON names."""
        return {name: type_of(each) for name, each in self.schema.get("properties", {}).items()}

    @cached_property
    def fields(self) -> dict[str, "CelType"]:
        """Return the CEL types of an object's fields, keyed by their escaped CEL names."""
        return {
            word: each
            for name, each in self.properties.items()
            for word in escape_property_name(name)
        }

    @property
    def list_type(self) -> str:
        """Return the schema's `x-kubernetes-list-type`: `set`, `map` or by default `atomic`."""
        return str(self.schema.get("x-kubernetes-list-type", "atomic"))

    @property
    def list_keys(self) -> list[str]:
        """Return the schema's `x-kubernetes-list-map-keys`, which identify a list's items."""
        return list(self.schema.get("x-kubernetes-list-map-keys", ()))


@dataclass(frozen=True, eq=False)
class RecordType(CelType):
    """An object type without a schema, such as that of a policy's `variables`."""

    members: dict[str, CelType] = field(default_factory=dict)

    @cached_property
    def fields(self) -> dict[str, CelType]:
        """Return the CEL types of the members."""
        return self.members


DYN: Final = CelType("dyn")
STRING: Final = CelType("string")


def type_of(schema: Schema, *, resource: bool = False) -> CelType:
    """Return the CEL type of an OpenAPI schema; `resource` marks a whole API object's schema."""
    if "$ref" in schema:
        if schema["$ref"] in (INT_OR_STRING, QUANTITY):
            return DYN
        schema = kubernetes_schema().definitions.resolve_ref(schema)
    if resource or schema.get("x-kubernetes-embedded-resource"):
        schema = _with_resource_fields(schema)
    match schema.get("type", ""):
        case "array":
            return CelType("list", (type_of(schema.get("items", {})),), schema)
        case "object" if isinstance(values := schema.get("additionalProperties"), dict):
            return CelType("map", (STRING, type_of(values)), schema)
        case "object":
            return CelType("object", (), schema)
        case "string":
            return CelType(_FORMATS.get(schema.get("format", ""), "string"), (), schema)
        case other:
            return CelType(_SCALARS.get(other, "dyn"), (), schema)


def _with_resource_fields(schema: Schema) -> Schema:
    """Return `schema` with `apiVersion`, `kind`, `metadata.name` and `metadata.generateName`.

    A CEL rule can read these fields in every resource.
    """
    properties: Schema = {"apiVersion": _TEXT, "kind": _TEXT, **schema.get("properties", {})}
    metadata = properties.get("metadata", {})
    names = {"name": _TEXT, "generateName": _TEXT, **metadata.get("properties", {})}
    properties["metadata"] = metadata | {"type": "object", "properties": names}
    return schema | {"properties": properties}


def escape_property_name(name: str) -> tuple[str, ...]:
    """Return the CEL identifiers of a property: `a__dash__b` for `a-b`, two for a keyword.

    The keyword `namespace`, for example, is both `namespace` and `__namespace__`.
    """
    if RESERVED.fullmatch(name):
        return name, f"__{name}__"
    return (re.sub("__|[-./]", lambda found: _ESCAPES[found[0]], name),)
