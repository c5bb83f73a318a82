"""CEL functions for lists. Pure."""

from collections.abc import Callable
from functools import partial
from itertools import pairwise
from typing import Any, Final

from wherry.kinds.cel.library.function import Table

_SUMMABLE: Final = ("int", "uint", "double", "duration")
_ORDERED: Final = (*_SUMMABLE, "bool", "timestamp", "string", "bytes")


def _is_sorted(items: list[Any]) -> bool:
    return all(a <= b for a, b in pairwise(items))


def _sum(items: list[Any]) -> Any:
    total = sum(items[1:], items[0]) if items else 0
    if isinstance(total, int) and not -(2**63) <= total < 2**63:
        raise ValueError("integer overflow")
    return total


def _extreme(choose: Callable[[list[Any]], Any], items: list[Any]) -> Any:
    if not items:
        raise ValueError(f"{choose.__name__} called on empty list")
    return choose(items)


def _insert(entries: dict[Any, Any], more: dict[Any, Any]) -> dict[Any, Any]:
    for key in more.keys() & entries.keys():
        raise ValueError(f"insert failed: key {key} already exists")
    return entries | more


TABLE: Final[Table] = {
    **{f"<[{name}]>.isSorted() bool": _is_sorted for name in _ORDERED},
    **{f"<[{name}]>.sum() {name}": _sum for name in _SUMMABLE},
    **{f"<[{name}]>.min() {name}": partial(_extreme, min) for name in _ORDERED},
    **{f"<[{name}]>.max() {name}": partial(_extreme, max) for name in _ORDERED},
    "<[T]>.indexOf(T) int": lambda items, item: items.index(item) if item in items else -1,
    "<[T]>.lastIndexOf(T) int": lambda items, item: (
        len(items) - 1 - items[::-1].index(item) if item in items else -1
    ),
    "@keys({T}) [T]": list,
    # The engine expands `transformMap` and `transformMapEntry` to this function, and does not implement it.
    "cel.@mapInsert({T}, {T}) {T}": _insert,
    "cel.@mapInsert({T}, T, T) {T}": lambda entries, key, value: _insert(entries, {key: value}),
}
