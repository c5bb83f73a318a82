"""CEL templates for the calls in which cel-cpp gives another result than cel-go. Pure.

`__0`, `__1` and `__2` are the operands, the receiver first. `USUAL` is the call as it would be
without the template. `scripts/compare cel` finds such calls.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final

from wherry.kinds.cel.types import CelType

_RUNTIME_NAMES: Final = {
    "duration": "google.protobuf.Duration",
    "timestamp": "google.protobuf.Timestamp",
}
_NO_OVERLOAD: Final = "!0"
_TEXTS: Final = {
    "double": "{'inf': '+Inf', '-inf': '-Inf', 'nan': 'NaN', '-nan': 'NaN'}"
    "[?string(__0)].orValue(string(__0))",
    "duration": "__call('@printDuration', [string(__0)])",
    "timestamp": "__call('@printTimestamp', [string(__0)])",
}
# `__1 + ''` and `__2 + 0` fail for an operand of the wrong type, as the call itself would.
_FROM_OFFSET: Final = {"string": "__1 + '' == '' ? __2 + 0 : __2 + 0 >= size(__0) ? -1 : USUAL"}
_BY_FIRST: Final[dict[tuple[str, int], dict[str, str]]] = {
    ("substring", 3): {"string": "__2 + 0 == size(__0) ? __0.substring(__1) : USUAL"},
    ("indexOf", 3): _FROM_OFFSET,
    ("lastIndexOf", 3): _FROM_OFFSET,
    ("split", 2): {"string": "__0 == '' && __1 == '' ? [] : USUAL"},
    ("split", 3): {"string": "__0 == '' && __1 == '' && type(__2) == .int ? [] : USUAL"},
    ("getMilliseconds", 1): {"duration": "__0.getSeconds() * 1000 + USUAL"},
    ("lists.range", 1): {"int": "__0 < 0 ? [] : USUAL"},
    ("optional.ofNonZeroValue", 1): {
        "timestamp": "__0 == timestamp('0001-01-01T00:00:00Z') ? optional.none() : optional.of(__0)"
    },
    ("string", 1): _TEXTS,
    ("int", 1): {
        "string": "__0 == __0.trim() ? USUAL : int(__call('@int', [__0]))",
        "duration": "__call('@nanoseconds', [string(__0)])",
    },
    **{
        (name, 1): {"string": f"{name}(__call('@{name}', [__0 + '']))"}
        for name in ("bool", "uint", "double", "duration", "timestamp")
    },
}
"""Templates by function and number of operands, and then by the type of the first operand."""

_INEXACT: Final = ("uint", "duration", "timestamp")
_ITEMS: Final = "'%s'.format([__0])"
_BY_ELEMENT: Final[dict[tuple[str, int], dict[str, str]]] = {
    ("min", 1): dict.fromkeys(_INEXACT, "__0.sort()[0]"),
    ("max", 1): dict.fromkeys(_INEXACT, "__0.sort()[size(__0) - 1]"),
    ("isSorted", 1): dict.fromkeys(_INEXACT[1:], "__0.sort() == __0"),
    ("sum", 1): {
        "uint": "uint(__call('@sumUints', [" + _ITEMS + "]))",
        "duration": "duration(__call('@sumDurations', [" + _ITEMS + "]))",
    },
    **{
        (name, 2): dict.fromkeys(
            _INEXACT[1:],
            f"type(__1) != type(__0[0]) ? -1"
            f" : __call('{name}', [__call('@items', [{_ITEMS}]), '%s'.format([__1])])",
        )
        for name in ("indexOf", "lastIndexOf")
    },
}
"""The same by the type of a list's elements. Python gets a uint as an int, and no nanoseconds."""

CLAUSE: Final = re.compile(r"%%|%(?:\.[0-9]+)?(.?)", re.DOTALL)
"""Matches a clause of `format`; the group is its letter."""
CLAUSE_TYPES: Final = {
    **dict.fromkeys("do", ("int", "uint")),
    **dict.fromkeys("xX", ("int", "uint", "string", "bytes")),
    **dict.fromkeys("fe", ("double", "string")),
    "b": ("int", "uint", "bool"),
}


def call_template(function: str, types: Sequence[CelType]) -> str:
    """Return the CEL text for a call of `function` with operands of these `types`."""
    if cases := _BY_FIRST.get((function, len(types))):
        return _dispatch_by_type("__0", types[0], cases, "USUAL")
    if (cases := _BY_ELEMENT.get((function, len(types)))) and types[0].name in ("list", "dyn"):
        text = _dispatch_by_type("__0[0]", types[0].element_type, cases, "USUAL")
        if text != "USUAL":
            return f"type(__0) != .list || size(__0) == 0 ? USUAL : {text}"
    if function == "@in" and types[0].name in ("dyn", "null_type") and types[1].name != "list":
        return "type(__1) == .map && type(__0) in [.null_type, .list, .map, .bytes] ? false : USUAL"
    return "USUAL"


def format_clauses(text: str) -> list[str]:
    """Return the letters of the clauses in a text for `format`; "" for a `%` at its end."""
    return [found[1] for found in CLAUSE.finditer(text) if found[0] != "%%"]


def format_argument(clause: str | None, typ: CelType, container: str) -> str:
    """Return CEL that prepares the argument `__0` for a clause of `format`, if that is known.

    `container` is CEL for the text of a list or map.
    """
    if clause in CLAUSE_TYPES and typ.name == "dyn":
        return _dispatch_by_type(
            "__0", typ, dict.fromkeys(CLAUSE_TYPES[clause], "__0"), _NO_OVERLOAD
        )
    cases = {"list": container, "map": container, "duration": _TEXTS["duration"]}
    if clause == "s":
        cases |= _TEXTS
    return _dispatch_by_type("__0", typ, cases, "__0")


def _dispatch_by_type(value: str, typ: CelType, cases: Mapping[str, str], otherwise: str) -> str:
    """Choose among `cases` by the type of `value`: now, or at run time if it is `dyn`."""
    if typ.name != "dyn":
        return cases.get(typ.name, otherwise)
    tests: dict[str, list[str]] = {}
    for name, text in cases.items():
        tests.setdefault(text, []).append(f"type({value}) == .{_RUNTIME_NAMES.get(name, name)}")
    return (
        "".join(f"{' || '.join(any_of)} ? ({text}) : " for text, any_of in tests.items())
        + otherwise
    )
