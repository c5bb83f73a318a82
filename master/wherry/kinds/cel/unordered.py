"""`==`, `!=` and `+` for lists whose `x-kubernetes-list-type` is `set` or `map`. Pure.

Equality ignores their order. `+` is a union, in which the items of the left list keep their places
and an item on the right replaces the one with the same keys.
"""

from collections.abc import Hashable
from typing import Any

from wherry.kinds.cel.types import Type, escape


def concerns(operator: str, left: Type) -> bool:
    """Tell whether `+`, `==` or `!=` must respect the list type `set` or `map` of this operand."""
    if operator == "_+_":
        return left.list_type != "atomic"
    return operator in ("_==_", "_!=_") and _contains(left)


def _contains(typ: Type) -> bool:
    return typ.list_type != "atomic" or any(map(_contains, (*typ.params, *typ.properties.values())))


def apply(operator: str, typ: Type, left: Any, right: Any) -> Any:
    """Evaluate `+`, `==` or `!=` by the semantics of the list types `set` and `map`."""
    if operator == "_+_":
        return list({_identity(item, typ): item for item in left + right}.values())
    return (_frozen(left, typ) == _frozen(right, typ)) == (operator == "_==_")


def _identity(item: Any, typ: Type) -> Hashable:
    if typ.list_keys:
        item = {word: item.get(word) for key in typ.list_keys for word in escape(key)}
    return _frozen(item, typ.element)


def _frozen(value: Any, typ: Type) -> Hashable:
    if isinstance(value, dict):
        return frozenset((k, _frozen(v, typ.fields.get(k, typ.element))) for k, v in value.items())
    if isinstance(value, list):
        items = tuple(_frozen(item, typ.element) for item in value)
        return items if typ.list_type == "atomic" else (len(items), frozenset(items))
    return isinstance(value, bool), bytes(value) if isinstance(value, bytearray) else value
