"""A CEL function in Python: its signature and its implementation. Pure."""

import re
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple

from wherry.kinds.cel.types import STRING, CelType

Table = dict[str, Callable[..., Any]]
"""Implementations by signature: `<Quantity>.add(int) Quantity`. They raise `ValueError`.

`[T]` is a list, `{T}` a map with string keys, `?T` an optional (None: it is empty).
"""
HANDLE: Final = -(2**62)
"""The key of the map that stands for an `OpaqueValue` in the engine."""
_SIGNATURE: Final = re.compile(r"(?:<(.+)>\.)?(.+)\((.*)\) (.+)")
_CLASSES: Final = {
    "bool": bool,
    "int": int,
    "uint": int,
    "double": float,
    "string": str,
    "bytes": bytearray,
    "duration": timedelta,
    "timestamp": datetime,
    "list": list,
    "map": dict,
}


class OpaqueValue(NamedTuple):
    """A CEL value of a type that only Python implements, such as `Quantity` or `IP`."""

    type: str
    value: Hashable


@dataclass(frozen=True, slots=True)
class Overload:
    """The parsed signature of a CEL function; a method's receiver is first in `takes`."""

    signature: str
    name: str
    method: bool
    takes: tuple[CelType, ...]
    gives: CelType

    @classmethod
    def parse(cls, signature: str) -> "Overload":
        """Parse a signature such as `<Quantity>.add(int) Quantity`."""
        [(receiver, name, arguments, gives)] = _SIGNATURE.findall(signature)
        takes = tuple(_parse_type(text) for text in (receiver, *arguments.split(", ")) if text)
        return cls(signature, name, bool(receiver), takes, _parse_type(gives))

    def accepts(self, arguments: Sequence[Any]) -> bool:
        """Tell whether the arguments have the types of this overload."""
        return len(arguments) == len(self.takes) and all(map(_has_type, arguments, self.takes))

    def wrap_result(self, result: Any) -> Any:
        """Wrap a function's `result` in `OpaqueValue` if the return type is not built into CEL."""
        name = (self.gives.params[0] if self.gives.name == "optional_type" else self.gives).name
        return result if result is None or name in _CLASSES else OpaqueValue(name, result)


def _parse_type(text: str) -> CelType:
    match text[0]:
        case "[":
            return CelType("list", (_parse_type(text[1:-1]),))
        case "{":
            return CelType("map", (STRING, _parse_type(text[1:-1])))
        case "?":
            return CelType("optional_type", (_parse_type(text[1:]),))
        case _:
            return CelType(text)


def _has_type(value: Any, typ: CelType) -> bool:
    if typ.name == "T":
        return True
    if isinstance(value, OpaqueValue):
        return value.type == typ.name
    if typ.name == "list" and isinstance(value, list):
        return not value or _has_type(value[0], typ.element_type)
    return type(value) is _CLASSES.get(typ.name)


def parser_to_predicate(parse: Callable[..., Any]) -> Callable[..., bool]:
    """Turn a parser into a test of whether it succeeds, such as `isIP` from `ip`."""

    def can_parse(*arguments: Any) -> bool:
        try:
            parse(*arguments)
        except ValueError:
            return False
        return True

    return can_parse


def comparison_functions(name: str) -> Table:
    """Return CEL's `isLessThan`, `isGreaterThan` and `compareTo` for the type `name`."""
    return {
        f"<{name}>.isLessThan({name}) bool": lambda a, b: a < b,
        f"<{name}>.isGreaterThan({name}) bool": lambda a, b: a > b,
        f"<{name}>.compareTo({name}) int": lambda a, b: (a > b) - (a < b),
    }
