"""How server-side apply treats each field of a kind, from its schema.

    leaf       a scalar, or an atomic list, map or struct: it has one set of owners
    struct     each field has its own owners
    map        each key has its own owners
    keyed      a list of structs, whose elements are identified by the values of their keys
    set        a list of scalars, whose elements are identified by their values

Source: kube-openapi `schemaconv`: `x-kubernetes-list-type`, `-list-map-keys`, `-map-type`. A list
without these uses its merge key of strategic merge patch; without one it is atomic.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import cache
from typing import Any
from weakref import WeakKeyDictionary

from wherry.kinds.catalogue import get_schema
from wherry.kinds.custom.structural import PRESERVE, StructuralSchema
from wherry.kinds.custom.version import CustomVersion, expand_for_openapi
from wherry.kinds.schema import GVK, Definitions
from wherry.kinds.schema.definitions import INT_OR_STRING, KEY_DEFAULTS, MICRO_TIME, QUANTITY, TIME
from wherry.kinds.schema.zero_values import get_zero_table

SCALARS = frozenset({INT_OR_STRING, MICRO_TIME, QUANTITY, TIME})
"""The types that server-side apply treats as scalars of any JSON type."""
_RAW = "io.k8s.apimachinery.pkg.runtime.RawExtension"


class MergeShape(Enum):
    """How server-side apply merges a value: as a whole, by field, by key, or as a set."""

    LEAF = auto()
    STRUCT = auto()
    MAP = auto()
    KEYED = auto()
    SET = auto()
    DEDUCED = auto()
    """A value without a schema: objects are maps of such values, and everything else is a leaf."""


@dataclass(slots=True, eq=False)
class MergeType:
    """The server-side apply type of a value: its shape, element type and list keys.

    The types of a struct's fields are compiled from the schema at first use.
    """

    shape: MergeShape
    element: "MergeType | None" = None
    """The type of the elements of a map, keyed list or set, or of a struct's preserved unknown
    fields."""
    keys: tuple[str, ...] = ()
    key_defaults: Mapping[str, Any] = field(default_factory=dict)
    by_value: frozenset[str] = frozenset()
    """Fields that Go's struct holds by value: they always exist, so no manager owns their
    creation."""
    fields: dict[str, "MergeType | None"] = field(default_factory=dict)
    _properties: dict[str, Any] = field(default_factory=dict)
    _compiler: "_TypeCompiler | None" = None

    def child_type(self, name: str) -> "MergeType | None":
        """Return the type of a field or key, None if there is no such field."""
        if self.shape is not MergeShape.STRUCT:
            return self.element
        found = self.fields.get(name)
        if found is None and name in self._properties and self._compiler is not None:
            found = self.fields[name] = self._compiler.compile_schema(self._properties[name])
        return found or self.element

    def declares_field(self, name: str) -> bool:
        """Tell whether `name` is a field that the struct's schema declares, and not a map key."""
        return name in self._properties


LEAF = MergeType(MergeShape.LEAF)
DEDUCED = MergeType(MergeShape.DEDUCED)
DEDUCED.element = DEDUCED


class _TypeCompiler:
    def __init__(self, definitions: Definitions) -> None:
        self._definitions = definitions
        self._named: dict[str, MergeType] = {}

    def compile_definition(self, name: str) -> MergeType:
        found = self._named.get(name)
        if found is None:
            definition = self._definitions.types.get(name, {})
            found = (
                LEAF if name in SCALARS or name == _RAW else self._compile_struct(name, definition)
            )
            self._named[name] = found
        return found

    def _compile_struct(self, name: str, definition: dict[str, Any]) -> MergeType:
        if definition.get("x-kubernetes-map-type") == "atomic":
            return LEAF
        properties = definition.get("properties")
        if not properties:
            return self.compile_schema(definition)
        by_value = frozenset(
            get_zero_table().for_type(name).written or {"metadata"} & properties.keys()
        )
        return MergeType(
            MergeShape.STRUCT, by_value=by_value, _properties=properties, _compiler=self
        )

    def compile_schema(self, schema: dict[str, Any]) -> MergeType:
        if schema.get("x-kubernetes-map-type") == "atomic":
            return LEAF
        if "$ref" in schema and schema.get("x-kubernetes-map-type") == "granular":
            name = schema["$ref"]  # a volume's claimRef, whose type is atomic elsewhere
            return self._compile_struct(
                name, self._definitions.types[name] | {"x-kubernetes-map-type": None}
            )
        if "$ref" in schema:
            return self.compile_definition(schema["$ref"])
        kind = schema.get("type")
        if kind == "array":
            return self._compile_list(schema)
        if kind == "object" or "properties" in schema:
            return self._compile_object(schema)
        return LEAF if kind else DEDUCED

    def _compile_object(self, schema: dict[str, Any]) -> MergeType:
        """Compile an inline object schema: a map, or an unnamed struct of a custom resource."""
        values = schema.get("additionalProperties")
        properties = schema.get("properties")
        if not properties:
            return (
                MergeType(MergeShape.MAP, self.compile_schema(values))
                if isinstance(values, dict)
                else DEDUCED
            )
        return MergeType(
            MergeShape.STRUCT,
            DEDUCED if values or schema.get(PRESERVE) else None,
            by_value=frozenset(name for name, each in properties.items() if "$ref" in each),
            _properties=properties,
            _compiler=self,
        )

    def _compile_list(self, schema: dict[str, Any]) -> MergeType:
        listed = schema.get("x-kubernetes-list-type")
        merges = _has_merge_strategy(schema)
        keys = tuple(schema.get("x-kubernetes-list-map-keys", ()))
        if listed is None and merges:
            key = schema.get("x-kubernetes-patch-merge-key")
            listed, keys = ("map", (key,)) if key else ("set", ())
        if listed == "map" and keys:
            items = schema["items"]
            return MergeType(
                MergeShape.KEYED,
                self.compile_schema(items),
                tuple(sorted(keys)),
                self._key_defaults(items),
            )
        return MergeType(MergeShape.SET, LEAF) if listed == "set" else LEAF

    def _key_defaults(self, items: dict[str, Any]) -> dict[str, Any]:
        """Return the default values for the key fields that an associative list's element omits."""
        properties = self._definitions.resolve_ref(items).get("properties", {})
        name = items.get("$ref")
        if name is None:
            return {key: each.get("default") for key, each in properties.items()}
        written = get_zero_table().for_type(name).written
        zeros = {
            key: 0 if properties.get(key, {}).get("type") == "integer" else "" for key in written
        }
        return zeros | KEY_DEFAULTS.get(name, {})


def _has_merge_strategy(schema: dict[str, Any]) -> bool:
    return "merge" in schema.get("x-kubernetes-patch-strategy", "").split(",")


@cache
def _shared_compiler() -> _TypeCompiler:
    return _TypeCompiler(get_schema().definitions)


_CUSTOM: WeakKeyDictionary[StructuralSchema, MergeType] = WeakKeyDictionary()


def merge_type_of(gvk: GVK, custom: CustomVersion | None = None) -> MergeType:
    """Return the server-side apply type of a kind; `DEDUCED` if the kind has no schema."""
    if custom is None:
        return _builtin_merge_type(gvk)
    return custom_merge_type(custom, custom.api_version)


def custom_merge_type(custom: CustomVersion, api_version: str) -> MergeType:
    """Return the server-side apply type of any version of `custom`'s definition."""
    structural = custom.schemas[api_version]
    if structural not in _CUSTOM:
        schema = (
            custom.published_schema
            if api_version == custom.api_version
            else expand_for_openapi(structural.schema, root=True)
        )
        # An object is never atomic as a whole: it has metadata.
        _CUSTOM[structural] = _shared_compiler().compile_schema(
            schema | {"x-kubernetes-map-type": None}
        )
    return _CUSTOM[structural]


@cache
def _builtin_merge_type(gvk: GVK) -> MergeType:
    name = get_schema().definitions.definition_name(gvk)
    return DEDUCED if name is None else _shared_compiler().compile_definition(name)
