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
from wherry.kinds.custom.structural import PRESERVE
from wherry.kinds.custom.version import CustomVersion
from wherry.kinds.schema import GVK, Definitions
from wherry.kinds.schema.definitions import INT_OR_STRING, MICRO_TIME, QUANTITY, TIME
from wherry.kinds.schema.zeros import get_zeros

SCALARS = frozenset({INT_OR_STRING, MICRO_TIME, QUANTITY, TIME})
"""The types that server-side apply treats as scalars of any JSON type."""
_RAW = "io.k8s.apimachinery.pkg.runtime.RawExtension"
_KEY_DEFAULTS = {
    "io.k8s.api.core.v1.ContainerPort": {"protocol": "TCP"},
    "io.k8s.api.core.v1.LocalObjectReference": {"name": ""},
    "io.k8s.api.core.v1.ServicePort": {"protocol": "TCP"},
}
"""Defaults of list keys in built-in kinds, such as a port's `protocol`, where they are not Go's
zero value."""


class Shape(Enum):
    """How server-side apply merges a value: as a whole, by field, by key, or as a set."""

    LEAF = auto()
    STRUCT = auto()
    MAP = auto()
    KEYED = auto()
    SET = auto()
    DEDUCED = auto()
    """A value without a schema: objects are maps of such values, and everything else is a leaf."""


@dataclass(slots=True, eq=False)
class Type:
    """The server-side apply type of a value: its shape, element type and list keys.

    The types of a struct's fields are compiled from the schema at first use.
    """

    shape: Shape
    element: "Type | None" = None
    """The type of the elements of a map, keyed list or set, or of a struct's preserved unknown
    fields."""
    keys: tuple[str, ...] = ()
    key_defaults: Mapping[str, Any] = field(default_factory=dict)
    by_value: frozenset[str] = frozenset()
    """Fields that Go's struct holds by value: they always exist, so no manager owns their
    creation."""
    fields: dict[str, "Type | None"] = field(default_factory=dict)
    _properties: dict[str, Any] = field(default_factory=dict)
    _compiler: "_Compiler | None" = None

    def child(self, name: str) -> "Type | None":
        """Return the type of a field or key, None if there is no such field."""
        if self.shape is not Shape.STRUCT:
            return self.element
        found = self.fields.get(name)
        if found is None and name in self._properties and self._compiler is not None:
            found = self.fields[name] = self._compiler.type_of(self._properties[name])
        return found or self.element

    def declares(self, name: str) -> bool:
        """Tell whether `name` is a field that the struct's schema declares, and not a map key."""
        return name in self._properties


LEAF = Type(Shape.LEAF)
DEDUCED = Type(Shape.DEDUCED)
DEDUCED.element = DEDUCED


class _Compiler:
    def __init__(self, definitions: Definitions) -> None:
        self._definitions = definitions
        self._named: dict[str, Type] = {}

    def named(self, name: str) -> Type:
        found = self._named.get(name)
        if found is None:
            definition = self._definitions.types.get(name, {})
            found = LEAF if name in SCALARS or name == _RAW else self._struct(name, definition)
            self._named[name] = found
        return found

    def _struct(self, name: str, definition: dict[str, Any]) -> Type:
        if definition.get("x-kubernetes-map-type") == "atomic":
            return LEAF
        properties = definition.get("properties")
        if not properties:
            return self.type_of(definition)
        by_value = frozenset(get_zeros().of(name).written or {"metadata"} & properties.keys())
        return Type(Shape.STRUCT, by_value=by_value, _properties=properties, _compiler=self)

    def type_of(self, schema: dict[str, Any]) -> Type:
        if schema.get("x-kubernetes-map-type") == "atomic":
            return LEAF
        if "$ref" in schema and schema.get("x-kubernetes-map-type") == "granular":
            name = schema["$ref"]  # a volume's claimRef, whose type is atomic elsewhere
            return self._struct(
                name, self._definitions.types[name] | {"x-kubernetes-map-type": None}
            )
        if "$ref" in schema:
            return self.named(schema["$ref"])
        kind = schema.get("type")
        if kind == "array":
            return self._list(schema)
        if kind == "object" or "properties" in schema:
            return self._object(schema)
        return LEAF if kind else DEDUCED

    def _object(self, schema: dict[str, Any]) -> Type:
        """Compile an inline object schema: a map, or an unnamed struct of a custom resource."""
        values, properties = schema.get("additionalProperties"), schema.get("properties")
        if not properties:
            return Type(Shape.MAP, self.type_of(values)) if isinstance(values, dict) else DEDUCED
        return Type(
            Shape.STRUCT,
            DEDUCED if values or schema.get(PRESERVE) else None,
            by_value=frozenset(name for name, each in properties.items() if "$ref" in each),
            _properties=properties,
            _compiler=self,
        )

    def _list(self, schema: dict[str, Any]) -> Type:
        listed, merges = schema.get("x-kubernetes-list-type"), _merges(schema)
        keys = tuple(schema.get("x-kubernetes-list-map-keys", ()))
        if listed is None and merges:
            key = schema.get("x-kubernetes-patch-merge-key")
            listed, keys = ("map", (key,)) if key else ("set", ())
        if listed == "map" and keys:
            items = schema["items"]
            return Type(
                Shape.KEYED, self.type_of(items), tuple(sorted(keys)), self._defaults(items)
            )
        return Type(Shape.SET, LEAF) if listed == "set" else LEAF

    def _defaults(self, items: dict[str, Any]) -> dict[str, Any]:
        """Return the default values for the key fields that an associative list's element omits."""
        properties, name = self._definitions.resolve(items).get("properties", {}), items.get("$ref")
        if name is None:
            return {key: each.get("default") for key, each in properties.items()}
        written = get_zeros().of(name).written
        zeros = {
            key: 0 if properties.get(key, {}).get("type") == "integer" else "" for key in written
        }
        return zeros | _KEY_DEFAULTS.get(name, {})


def _merges(schema: dict[str, Any]) -> bool:
    return "merge" in schema.get("x-kubernetes-patch-strategy", "").split(",")


@cache
def _compiler() -> _Compiler:
    return _Compiler(get_schema().definitions)


_CUSTOM: WeakKeyDictionary[CustomVersion, Type] = WeakKeyDictionary()


def type_of(gvk: GVK, custom: CustomVersion | None = None) -> Type:
    """Return the server-side apply type of a kind; `DEDUCED` if the kind has no schema."""
    if custom is None:
        return _built_in(gvk)
    if custom not in _CUSTOM:  # an object is never atomic as a whole: it has metadata
        _CUSTOM[custom] = _compiler().type_of(custom.published | {"x-kubernetes-map-type": None})
    return _CUSTOM[custom]


@cache
def _built_in(gvk: GVK) -> Type:
    name = get_schema().definitions.name(gvk)
    return DEDUCED if name is None else _compiler().named(name)
