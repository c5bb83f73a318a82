"""The functions that Kubernetes adds to CEL. Pure.

Source: kubernetes `apiserver/pkg/cel/library`. Strings, sets, optionals and two-variable
comprehensions are extensions of the engine.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import permutations
from typing import Any, Final

from wherry.kinds.cel.library import (
    authorizer,
    lists,
    network,
    printing,
    quantity,
    semver,
    text,
    url,
)
from wherry.kinds.cel.library.function import Opaque, Overload, Table

_TABLE: Final[Table] = {
    signature: implementation
    for module in (authorizer, lists, network, printing, quantity, semver, text, url)
    for signature, implementation in module.TABLE.items()
}
_COMPARISONS: Final = [
    f"_{operator}_({left}, {right}) bool"
    for operator in ("<", "<=", ">", ">=")
    for left, right in permutations(("int", "uint", "double"), 2)
]
"""Signatures of mixed comparisons such as `1 < 1.5`, which the engine evaluates but does not
declare."""


def _by_name(signatures: Iterable[str]) -> dict[str, list[Overload]]:
    found: dict[str, list[Overload]] = {}
    for overload in map(Overload.parse, signatures):
        found.setdefault(overload.name, []).append(overload)
    return found


FUNCTIONS: Final = _by_name(_TABLE)
"""The overloads of the CEL functions that are implemented in Python, by function name."""
SHARED: Final = frozenset({"indexOf", "lastIndexOf", "string"})
"""Functions that the engine has for scalars, and to which this library adds overloads."""
IN_CEL: Final = {
    # Python cannot receive optionals.
    **dict.fromkeys(("optional.unwrap", "unwrapOpt"), "__0.map(x, x.hasValue(), x.value())"),
    # Nor a string that is not UTF-8, which `%s` makes of bytes.
    "format": "string(bytes(NATIVE))",
}
"""The functions that are written in CEL itself, as templates for `rewrite.py`."""
_FROM_OFFSET: Final = (
    "type(__0) == .string && type(__2) == .int && __1 + '' == '' ? __2"
    " : [__0 + '', __1 + ''] != [] && __2 >= size(__0) ? -1 : NATIVE"
)
AS_IN_GO: Final[dict[tuple[str, str | int], str]] = {
    ("substring", 3): "__2 + 0 == size(__0) ? __0.substring(__1) : NATIVE",
    ("indexOf", 3): _FROM_OFFSET,
    ("lastIndexOf", 3): _FROM_OFFSET,
    ("split", 2): "__0 == '' && __1 == '' ? [] : NATIVE",
    ("split", 3): "__0 == '' && __1 == '' && type(__2) == .int ? [] : NATIVE",
    ("getMilliseconds", "duration"): "__0.getSeconds() * 1000 + NATIVE",
    ("string", "timestamp"): "__call('@trimFraction', [NATIVE])",
    ("string", "duration"): "__call('@trimFraction', [NATIVE])",
    ("duration", "string"): "duration(__0.replace('µ', 'u').replace('μ', 'u'))",
}
"""Templates for calls in which the engine differs from cel-go, by function and type of the
first operand, or number of operands."""
TYPE_NAMES: Final = {"net.IP": "IP", "net.CIDR": "CIDR"}
"""The opaque types that an expression can name. At run time such a type is its name."""
EMPTY_SUM: Final = {"duration": "duration('0s')", "double": "0.0", "uint": "0u"}
"""The result of `sum()` on an empty list, by element type, which Python cannot see in such a
list."""
DECLARED: Final = {name: each for name, each in FUNCTIONS.items() if "@" not in name} | _by_name(
    (*_COMPARISONS, "optional.unwrap([?T]) [T]", "<[?T]>.unwrapOpt() [T]")
)


def call(name: str, arguments: Sequence[Any], unwrap: Callable[[Any], Any]) -> Any:
    """Call the overload of the CEL function `name` that fits `arguments`; return its result.

    `unwrap` turns the engine's handle for an opaque value, such as a quantity, into the `Opaque`.

    Raises:
        ValueError: no overload fits, or the function refuses the values.
    """
    values = [unwrap(each) for each in arguments]
    for overload in FUNCTIONS[name]:
        if overload.accepts(values):
            plain = (
                each.value if isinstance(each, Opaque) and typ.name != "T" else given
                for each, given, typ in zip(values, arguments, overload.takes, strict=True)
            )
            return overload.typed(_TABLE[overload.signature](*plain))
    raise ValueError("no such overload")
