"""Equality and `+` for lists whose `x-kubernetes-list-type` is `set` or `map`. Pure.

Equality ignores their order. `+` is a union, in which the items of the left list keep their places
and an item on the right replaces the one with the same keys.

In Kubernetes a list knows its type at run time. The engine's lists do not, so `infer_list_types`
follows them through the expression when it is compiled.
"""

from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, Final

from wherry.kinds.cel import tree
from wherry.kinds.cel.checker import CheckedExpression
from wherry.kinds.cel.types import DYN, STRING, CelType, escape_property_name
from wherry.wire.cel.syntax_pb2 import Expr

_EMPTY: Final = CelType("empty")
"""The type of `[]`, `{}` and `optional.none()`, which fit every list type."""
_SETS: Final[dict[str, Callable[[set[Hashable], set[Hashable]], bool]]] = {
    "sets.contains": lambda left, right: left >= right,
    "sets.equivalent": lambda left, right: left == right,
    "sets.intersects": lambda left, right: not left.isdisjoint(right),
}


def infer_list_types(checked: CheckedExpression) -> dict[int, CelType]:
    """Return by node id the type, with its list types, of each value or of an optional's value."""
    found: dict[int, CelType] = {}

    def visit(node: Expr, scope: Mapping[str, CelType]) -> CelType:
        if node.HasField("loop"):
            loop = node.loop
            over = visit(loop.iter_range, scope)
            first = visit(loop.accu_init, scope)
            inner = {**scope, loop.accu_var: first, loop.iter_var: DYN}
            if loop.iter_var2 or over.name == "list":
                inner[loop.iter_var2 or loop.iter_var] = over.element_type
            typ = visit(loop.result, {**scope, loop.accu_var: visit(loop.loop_step, inner)})
        else:
            below = [visit(child, scope) for child in tree.children(node)]
            typ = scope.get(node.ident.name) or _derived_type(node, below)
        if typ is DYN:
            typ = checked.variables.get(node.ident.name) or checked.type_of(node)
        found[node.id] = typ.params[0] if typ.name == "optional_type" else typ
        return found[node.id]

    visit(checked.root, {})
    return found


def _derived_type(node: Expr, below: Sequence[CelType]) -> CelType:
    """Return the type of a node that passes on its operands or parts of them, else `DYN`."""
    match node.call.function or node.WhichOneof("kind"):
        case "create_list" | "create_struct" | "optional.none" if not below:
            typ = _EMPTY
        case "create_list":
            typ = CelType("list", (_common_type(below),))
        case "create_struct":
            typ = CelType("map", (STRING, _common_type(below[len(below) // 2 :])))
        case "select" | "_?._" if not node.select.test_only:
            name = node.select.field or node.call.args[1].constant.string_value
            typ = below[0].fields.get(name, below[0].element_type)
        case "_[_]" | "_[?_]" | "first" | "last":
            typ = below[0].element_type
        case "_?_:_" | "or" | "orValue":
            typ = _common_type(below[-2:])
        case "_+_" if below[0] is _EMPTY:
            typ = CelType("list", (below[1].element_type,))
        case "_+_" | "dyn" | "value" | "optional.of" | "optional.ofNonZeroValue":
            typ = below[0]
        case _:
            typ = DYN
    return typ


def _common_type(types: Sequence[CelType]) -> CelType:
    """Return the type of a value that has one of `types`; order counts unless they agree."""
    first, *others = [each for each in types if each is not _EMPTY] or [_EMPTY]
    agree = all(_list_types(each) == _list_types(first) for each in others)
    return first if agree else DYN


def _list_types(typ: CelType) -> list[object]:
    return [typ.list_type, *map(_list_types, typ.params)]


def unordered_operand_type(function: str, types: Sequence[CelType]) -> CelType | None:
    """Return the operand type that `apply_unordered` needs for a call of `function`.

    The result is None unless the call involves a list of type `set` or `map`.
    """
    if function == "_+_":
        return types[0] if types[0].list_type != "atomic" else None
    if function in ("_==_", "_!=_"):
        typ = types[0]
    elif function == "@in" and types[1].name == "list":
        # A list from the object compares each item with the value; any other, the value with each.
        typ = types[1].element_type if types[1].schema else types[0]
    elif function in ("indexOf", "lastIndexOf", *_SETS):
        typ = types[0].element_type
    else:
        return None
    return typ if _contains_unordered_list(typ) else None


def _contains_unordered_list(typ: CelType) -> bool:
    return typ.list_type != "atomic" or any(
        map(_contains_unordered_list, (*typ.params, *typ.properties.values()))
    )


def apply_unordered(function: str, typ: CelType, left: Any, right: Any) -> Any:
    """Evaluate a call by the semantics of the list types `set` and `map`."""
    if function == "_+_":
        return list({_item_key(item, typ): item for item in left + right}.values())
    if function in ("_==_", "_!=_"):
        return _equal(left, right, typ) == (function == "_==_")
    if function in _SETS:
        return _SETS[function](
            *({_to_hashable(item, typ) for item in each} for each in (left, right))
        )
    items, value = (right, left) if function == "@in" else (left, right)
    wanted = _to_hashable(value, typ)
    places = [index for index, item in enumerate(items) if _to_hashable(item, typ) == wanted] or [
        -1
    ]
    return {"@in": places[0] >= 0, "indexOf": places[0], "lastIndexOf": places[-1]}[function]


def _equal(left: Any, right: Any, typ: CelType) -> bool:
    if typ.list_type == "atomic" or not (isinstance(left, list) and isinstance(right, list)):
        return _to_hashable(left, typ) == _to_hashable(right, typ)
    # As in Kubernetes, the set [a, b] also equals the list [a, a].
    return len(left) == len(right) and apply_unordered(
        "sets.contains", typ.element_type, left, right
    )


def _item_key(item: Any, typ: CelType) -> Hashable:
    if typ.list_keys:
        item = {word: item.get(word) for key in typ.list_keys for word in escape_property_name(key)}
    return _to_hashable(item, typ.element_type)


def _to_hashable(value: Any, typ: CelType) -> Hashable:
    if isinstance(value, dict):
        return frozenset(
            (k, _to_hashable(v, typ.fields.get(k, typ.element_type))) for k, v in value.items()
        )
    if isinstance(value, list):
        items = tuple(_to_hashable(item, typ.element_type) for item in value)
        return items if typ.list_type == "atomic" else (len(items), frozenset(items))
    return isinstance(value, bool), bytes(value) if isinstance(value, bytearray) else value
