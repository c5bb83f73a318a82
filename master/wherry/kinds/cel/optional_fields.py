"""Templates for `has(a.f)`, `a.?f` and `a[?k]`, which follow cel-go. Pure.

In cel-go, a value that is neither a map nor a list has no fields: on a create,
`has(oldObject.spec)` is false. cel-cpp fails instead. It also finds an element past the end of a
list in an optional.

Source: cel-go `interpreter/attributes.go`.
"""

from dataclasses import replace
from typing import Final

from wherry.kinds.cel import tree
from wherry.kinds.cel.checker import CheckedExpression
from wherry.kinds.cel.types import DYN, CelType

HAS: Final = "has"
SELECT: Final = "_._"
_OPTIONAL: Final = ("_?._", "_[?_]")
_IN_OPTIONAL: Final = (
    "__0.hasValue() ? (type(__0.value()) == .map || type(__0.value()) == .list"
    " ? __0.value() : {})[?__1] : __0"
)
_IN_ANY: Final = (
    "(type(__0) == .map || type(__0) == .list || type(__0) == .optional_type ? __0 : {})[?__1]"
)


def with_optional_types(checked: CheckedExpression) -> CheckedExpression:
    """Return `checked` with the type optional for lookups such as `a.?b[0]`, which it calls dyn."""
    types = dict(checked.types)
    for node in tree.walk(checked.root):
        is_lookup = node.call.function == "_[_]" or (
            node.select.field and not node.select.test_only
        )
        continues = is_lookup and types.get(tree.children(node)[0].id, DYN).name == "optional_type"
        if (continues or node.call.function in _OPTIONAL) and checked.type_of(node).name == "dyn":
            types[node.id] = CelType("optional_type", (DYN,))
    return replace(checked, types=types)


def lookup_template(operation: str, container: CelType, key: CelType) -> str:
    """Return CEL that looks up the key `__1` in `__0`; "" if the engine's own lookup is right."""
    if container.name == "optional_type" and operation in (HAS, SELECT, "_[_]", *_OPTIONAL):
        lookup = _IN_OPTIONAL
    elif operation in (HAS, *_OPTIONAL) and not _is_always_container(container):
        lookup = _IN_ANY
    else:
        return ""
    if key.name == "dyn" and lookup == _IN_ANY:
        lookup = f"type(__1) in [.null_type, .list, .map] ? {{}}[__1] : {lookup}"  # an error
    return f"({lookup}).hasValue()" if operation == HAS else lookup


def _is_always_container(typ: CelType) -> bool:
    return typ.name != "dyn" and bool(typ.schema) and not typ.schema.get("nullable")
