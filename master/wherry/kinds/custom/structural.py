"""Structural schemas, and how they prune and default a value. Pure.

    schema   {size: {type: integer, default: 1}, note: {type: string, nullable: true}}
    sent     {size: null, note: null, colour: red}
    pruned   {size: null, note: null}    unknown fields go, and nulls without default or nullable
    default  {size: 1, note: null}

Neither step looks at types, since validation follows. Both are idempotent: they run again after
each mutating webhook, and on every object that is read from the store.
"""

from functools import cached_property
from typing import Any, Final

from wherry.kinds.schema import kubernetes_schema
from wherry.kinds.schema.definitions import OBJECT_META
from wherry.kinds.schema.type_errors import Path, TypeCheckReport, format_path

Schema = dict[str, Any]
PRESERVE: Final = "x-kubernetes-preserve-unknown-fields"
EMBEDDED: Final = "x-kubernetes-embedded-resource"
INT_OR_STRING: Final = "x-kubernetes-int-or-string"
LIST_TYPE: Final = "x-kubernetes-list-type"
LIST_KEYS: Final = "x-kubernetes-list-map-keys"
MAP_TYPE: Final = "x-kubernetes-map-type"
HEAD: Final = ("apiVersion", "kind", "metadata")
"""The fields that a resource has whatever its schema says."""


class StructuralSchema:
    """A node of a CRD's structural schema, which prunes and defaults values.

    Its children are built at first use: objects use few of them.

    Args:
        schema: The node's OpenAPI schema, already validated.
        root: True if the node describes a whole resource.
        in_head: True in `apiVersion`, `kind` and `metadata`, which the schema does not prune.
    """

    def __init__(self, schema: Schema, *, root: bool = False, in_head: bool = False) -> None:
        self.schema = schema
        self.in_head = in_head
        self.is_resource = root or bool(schema.get(EMBEDDED))
        self.nullable = bool(schema.get("nullable"))
        self._preserves = in_head or bool(schema.get(PRESERVE))

    @cached_property
    def properties(self) -> dict[str, "StructuralSchema"]:
        """The schema nodes of an object's fields, by field name."""
        return {
            name: StructuralSchema(
                each, in_head=self.in_head or (self.is_resource and name in HEAD)
            )
            for name, each in self.schema.get("properties", {}).items()
        }

    @cached_property
    def additional_properties(self) -> "StructuralSchema | None":
        """The schema node of a map's values (`additionalProperties`); None if there is none."""
        values = self.schema.get("additionalProperties")
        if isinstance(values, bool):
            values = {"nullable": True}
        return None if values is None else StructuralSchema(values, in_head=self.in_head)

    @cached_property
    def items(self) -> "StructuralSchema":
        """The schema node of a list's items, which inherits the preserving of unknown fields."""
        items = self.schema.get("items", {})
        return StructuralSchema(
            items | {PRESERVE: True} if self._preserves else items, in_head=self.in_head
        )

    def prune(
        self, value: Any, path: Path, report: TypeCheckReport, *, keep_nulls: bool = False
    ) -> Any:
        """Return a copy of `value` without the fields that the schema does not define.

        `report` collects the paths of those fields, and type errors in `metadata`.
        """
        if type(value) is dict:
            return self._prune_fields(value, path, report, keep_nulls=keep_nulls)
        if type(value) is list:
            return [
                self.items.prune(item, (path, at), report, keep_nulls=keep_nulls)
                for at, item in enumerate(value)
            ]
        if type(value) is float and value.is_integer() and abs(value) < 2**63:
            return int(value)  # as Go writes it: its typed clients cannot read 1.0 as an integer
        return value

    def prune_applied(self, value: Any, path: Path, report: TypeCheckReport) -> Any:
        """Prune the result of a server-side apply, which Kubernetes does not decode as a body.

        A null stays, so that validation refuses it. Unknown fields go without a report: the type
        check of apply lets them pass only in an object whose schema has no properties.
        """
        pruned = self.prune(value, path, report, keep_nulls=True)
        report.unknown.clear()
        return pruned

    def _prune_fields(
        self, value: dict[str, Any], path: Path, report: TypeCheckReport, *, keep_nulls: bool
    ) -> dict[str, Any]:
        out = {}
        for name, item in value.items():
            below = self.properties.get(name, self.additional_properties)
            if self.is_resource and name in HEAD:
                check = (
                    kubernetes_schema().check_for_definition(OBJECT_META)
                    if name == "metadata"
                    else _ANYTHING.prune
                )
                if item is not None:
                    out[name] = check(item, (path, name), report)
            elif below is not None:
                if item is not None or keep_nulls or below.nullable or "default" in below.schema:
                    out[name] = below.prune(item, (path, name), report, keep_nulls=keep_nulls)
            elif self._preserves:
                out[name] = _ANYTHING.prune(item, None, report)
            else:
                report.unknown.append(format_path((path, name)))
        return out

    def apply_defaults(self, value: Any) -> Any:
        """Fill in defaults in place; return the value, or the default that replaces a null."""
        if value is None and not self.nullable and "default" in self.schema:
            value = self.copy_of_default()
        if type(value) is dict:
            for name in self._fields_with_defaults:
                if name not in value:
                    value[name] = self.properties[name].copy_of_default()
            for name, item in value.items():
                others = None if self.is_resource and name in HEAD else self.additional_properties
                if (below := self.properties.get(name, others)) is not None:
                    value[name] = below.apply_defaults(item)
        elif type(value) is list:
            value[:] = map(self.items.apply_defaults, value)
        return value

    def copy_of_default(self) -> Any:
        """Return a pruned copy of the schema's `default` value."""
        return self.prune(self.schema["default"], None, TypeCheckReport())

    @cached_property
    def _fields_with_defaults(self) -> list[str]:
        return [name for name, each in self.properties.items() if "default" in each.schema]


_ANYTHING: Final = StructuralSchema({PRESERVE: True})


def whole_floats_to_integers(value: Any) -> Any:
    """Return a copy of a JSON value with 2 in place of 2.0, as it is after Go has encoded it."""
    if type(value) is dict:
        return {name: whole_floats_to_integers(item) for name, item in value.items()}
    if type(value) is list:
        return [whole_floats_to_integers(item) for item in value]
    return _ANYTHING.prune(value, None, TypeCheckReport()) if type(value) is float else value
