"""The functions that Kubernetes adds to CEL. Pure.

Begin with `function_overload.py`, which defines a function's signature. Each other module has a
`TABLE` from signatures to their implementations in Python; `url.py` is an example. This file joins
the tables, and `call_overload` calls the function that fits the arguments.

Source: kubernetes `apiserver/pkg/cel/library`. Strings, sets, optionals and two-variable
comprehensions are extensions of the engine.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import permutations
from typing import Any, Final

from wherry.kinds.cel.library import (
    authorizer,
    conversion,
    list_map_format,
    lists,
    network,
    quantity,
    semver,
    string_functions,
    url,
)
from wherry.kinds.cel.library.function_overload import OpaqueValue, Overload, Table

_TABLE: Final[Table] = {
    signature: implementation
    for module in (
        authorizer,
        conversion,
        lists,
        network,
        list_map_format,
        quantity,
        semver,
        string_functions,
        url,
    )
    for signature, implementation in module.TABLE.items()
}
_COMPARISONS: Final = [
    f"_{operator}_({left}, {right}) bool"
    for operator in ("<", "<=", ">", ">=")
    for left, right in permutations(("int", "uint", "double"), 2)
]
"""Signatures of mixed comparisons such as `1 < 1.5`, which the engine evaluates but does not
declare."""


def _overloads_by_name(signatures: Iterable[str]) -> dict[str, list[Overload]]:
    found: dict[str, list[Overload]] = {}
    for overload in map(Overload.parse, signatures):
        found.setdefault(overload.name, []).append(overload)
    return found


FUNCTIONS: Final = _overloads_by_name(_TABLE)
"""The overloads of the CEL functions that are implemented in Python, by function name."""
SHARED: Final = frozenset({"indexOf", "lastIndexOf", "string"})
"""Functions that the engine has for scalars, and to which this library adds overloads."""
IN_CEL: Final = {
    # Python cannot receive optionals.
    **dict.fromkeys(("optional.unwrap", "unwrapOpt"), "__0.map(x, x.hasValue(), x.value())"),
    # Nor a string that is not UTF-8, which `%s` makes of bytes.
    "format": "string(bytes(NATIVE))",
}
"""The functions that are written in CEL itself, as templates for `ast_rewrite.py`."""
TYPE_NAMES: Final = {"net.IP": "IP", "net.CIDR": "CIDR"}
"""The opaque types that an expression can name. At run time such a type is its name."""
EMPTY_SUM: Final = {"duration": "duration('0s')", "double": "0.0", "uint": "0u"}
"""The result of `sum()` on an empty list, by element type, which Python cannot see in such a
list."""
DECLARED: Final = {
    name: each for name, each in FUNCTIONS.items() if "@" not in name
} | _overloads_by_name((*_COMPARISONS, "optional.unwrap([?T]) [T]", "<[?T]>.unwrapOpt() [T]"))


def call_overload(name: str, arguments: Sequence[Any], unwrap: Callable[[Any], Any]) -> Any:
    """Call the overload of the CEL function `name` that fits `arguments`; return its result.

    `unwrap` turns the engine's handle for an opaque value, such as a quantity, into the
    `OpaqueValue`.

    Raises:
        ValueError: no overload fits, or the function refuses the values.
    """
    values = [unwrap(each) for each in arguments]
    for overload in FUNCTIONS[name]:
        if overload.accepts(values):
            plain = (
                each.value if isinstance(each, OpaqueValue) and typ.name != "T" else given
                for each, given, typ in zip(values, arguments, overload.takes, strict=True)
            )
            return overload.wrap_result(_TABLE[overload.signature](*plain))
    raise ValueError("no such overload")
