"""Finds the values in a server-side apply configuration that do not fit the schema. Pure.

A configuration is checked before it is merged, whatever `fieldValidation` says, because upstream
needs a typed object to merge. The messages are those of structured-merge-diff, which prints values
as Go prints its wrapper type.
"""

from collections.abc import Iterator
from typing import Any

from wherry.apiserver.apply.field_diff import element_path_key
from wherry.apiserver.apply.fieldset import format_path
from wherry.apiserver.apply.merge_strategies import (
    LEAF,
    SCALARS,
    MergeShape,
    MergeType,
    merge_type_of,
)
from wherry.apiserver.bodies.go_format import go_syntax, go_type, go_value
from wherry.kinds.catalogue import get_schema
from wherry.kinds.custom.structural import PRESERVE
from wherry.kinds.custom.version import CustomVersion
from wherry.kinds.schema import GVK

_MAX_PROBLEMS = 100


def find_schema_errors(config: Any, gvk: GVK, custom: CustomVersion | None = None) -> list[str]:
    """Return the schema errors of an applied configuration as `path: why`, at most 100."""
    schema = (
        custom.published_schema
        if custom
        else {"$ref": get_schema().definitions.definition_name(gvk)}
    )
    found = _TypeChecker().check_value(config, schema, merge_type_of(gvk, custom))
    return [text for _, text in zip(range(_MAX_PROBLEMS), found, strict=False)]


class _TypeChecker:
    """Walks an applied configuration along its schema, and collects the type errors.

    Each level puts its own step before the errors from below, so a valid value needs no path.
    """

    def __init__(self) -> None:
        self._definitions = get_schema().definitions

    def check_value(self, value: Any, schema: dict[str, Any], typ: MergeType) -> Iterator[str]:
        """Yield the type errors of `value` as `PATH: WHY`, with paths that begin below it."""
        if value is None:
            return
        if schema.get("$ref") in SCALARS:
            if isinstance(value, (dict, list)):
                yield f": expected any scalar, got &{{{go_value(value)}}}"
            return
        resolved = self._definitions.resolve_ref(schema)
        kind = resolved.get("type")
        if "properties" in resolved or kind == "object":
            yield from self._check_map(value, resolved, typ)
        elif kind == "array":
            yield from self._check_list(value, resolved["items"], typ)
        elif kind is not None and (why := _scalar_type_error(value, kind)):
            yield f": {why}"

    def _check_map(self, value: Any, schema: dict[str, Any], typ: MergeType) -> Iterator[str]:
        if not isinstance(value, dict):
            yield f": expected map, got &{{{go_value(value)}}}"
            return
        fields = schema.get("properties")
        values = schema.get("additionalProperties")
        for name, item in value.items():
            below = fields.get(name, values) if fields else values
            if below is None and fields and not schema.get(PRESERVE):
                yield f".{name}: field not declared in schema"
            elif isinstance(below, dict):
                for error in self.check_value(item, below, typ.child_type(name) or LEAF):
                    yield f".{name}{error}"

    def _check_list(self, value: Any, items: dict[str, Any], typ: MergeType) -> Iterator[str]:
        if not isinstance(value, list):
            yield f": expected list, got &{{{go_value(value)}}}"
            return
        associative = typ.shape in (MergeShape.KEYED, MergeShape.SET)
        seen = set()
        for index, item in enumerate(value):
            step: str | None = f"i:{index}"
            if associative:
                step = element_path_key(item, typ)
                if step is None:
                    yield f": element {index}: {_missing_key_message(item, typ)}"
                    continue
                if step in seen:
                    yield f": duplicate entries for key {format_path((step,))}"
                seen.add(step)
            for error in self.check_value(item, items, typ.element or LEAF):
                yield f"{format_path((step or '',))}{error}"


def _missing_key_message(item: Any, typ: MergeType) -> str:
    """Return the error message for an element of an associative list that has no usable key."""
    if typ.shape is MergeShape.SET:
        return "associative list without keys has an element that's a map type"
    if item is None:
        return "associative list with keys may not have a null element"
    if not isinstance(item, dict):
        return "associative list with keys may not have non-map elements"
    keys = " ".join(f'"{key}"' for key in typ.keys)
    return (
        f"associative list with keys has an element that omits all key fields [{keys}] "
        "(and doesn't have default values for any key fields)"
    )


def _scalar_type_error(value: Any, kind: str) -> str:
    """Return the error if `value` is not of the OpenAPI scalar type `kind`, else ""."""
    match kind:
        case "string" if not isinstance(value, str):
            return f"expected string, got &value.valueUnstructured{{Value:{go_syntax(value)}}}"
        case "boolean" if not isinstance(value, bool):
            return f"expected boolean, got &{{{go_value(value)}}}"
        case "integer" | "number" if type(value) not in (int, float):
            return f"expected numeric (int or float), got {go_type(value)}"
    return ""
