"""Messages of Go's converter from unstructured objects, for values of the wrong type.

Upstream decodes strategic merge patches by this converter and everything else by its JSON decoder,
which have different words for the same mistake. Source: apimachinery
`runtime.DefaultUnstructuredConverter`.
"""

from typing import Any

_SCALARS = frozenset({"string", "bool", "int32", "int64", "float64"})
_CONVERTIBLE = frozenset({("int64", "string"), ("float64", "int32"), ("float64", "int64")})
"""Pairs of types that Go could convert but its unstructured converter refuses."""


def conversion_error(value: Any, go_type: str) -> str:
    """Return the unstructured converter's error for a JSON `value` that is not a `go_type`."""
    kind = _go_kind_name(value)
    if go_type.startswith("[]"):
        return f"cannot restore slice from {kind}"
    if go_type.startswith("map["):
        return f"cannot restore map from {kind}"
    if go_type not in _SCALARS:
        return f"cannot restore struct from: {kind}"
    if (kind, go_type) in _CONVERTIBLE or kind == go_type.replace("32", "64"):
        return f"cannot convert {kind} to {go_type}"
    return f"unrecognized type: {go_type}"


def _go_kind_name(value: Any) -> str:
    names = {dict: "map", list: "slice", str: "string", bool: "bool", float: "float64"}
    return names.get(type(value), "int64")
