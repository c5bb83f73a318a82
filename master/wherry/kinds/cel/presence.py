"""Templates for `has(a.f)`, `a.?f` and `a[?k]`, which follow cel-go. Pure.

In cel-go, a value that is neither a map nor a list has no fields: on a create, `has(oldObject.spec)`
is false. cel-cpp fails instead. It also finds an element past the end of a list in an optional.

Source: cel-go `interpreter/attributes.go`.
"""

from typing import Final

from wherry.kinds.cel.types import Type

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


def template(operation: str, container: Type) -> str:
    """Return CEL that looks up the key `__1` in `__0`; "" if the engine's own lookup is right."""
    if container.name == "optional_type" and operation in (HAS, SELECT, "_[_]", *_OPTIONAL):
        lookup = _IN_OPTIONAL
    elif operation in (HAS, *_OPTIONAL) and not _is_always_container(container):
        lookup = _IN_ANY
    else:
        return ""
    return f"({lookup}).hasValue()" if operation == HAS else lookup


def _is_always_container(typ: Type) -> bool:
    return typ.name != "dyn" and bool(typ.schema) and not typ.schema.get("nullable")
