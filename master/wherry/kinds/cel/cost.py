"""The cost of CEL expressions, in Kubernetes' units: about one per operation. Pure.

`PRICES` is used twice. When a CustomResourceDefinition is written, `estimate_cost` prices its rules
for the largest values that the schema allows. When an expression runs, it pays for the actual sizes
before each operation. Source: cel-go `checker/cost.go`, kubernetes `pkg/cel/library/cost.go`.

At run time, a nested list or map counts only by its outermost length.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from wherry.kinds.cel import tree
from wherry.kinds.cel.checker import CheckedExpression
from wherry.kinds.cel.types import CelType
from wherry.wire.cel.syntax_pb2 import Expr

PER_EVALUATION: Final = 1_000_000
PER_OBJECT: Final = 10_000_000
PER_MATCH: Final = 2_500_000
"""The CEL cost budget for all `matchConditions` of one webhook or policy."""
REQUEST_BYTES: Final = 3 * 1024 * 1024
LOOP: Final = "loop"
COLLECT: Final = "collect"
"""A loop that builds a list. The engine copies the list in each iteration, and frees no copy."""
SHORT: Final = 512
"""Up to so many elements, those copies are free of charge: they take 4 MB."""

_Price = Callable[[int, int, int], int]
_ROWS: Final[dict[str, _Price]] = {
    "_==_ _!=_ _<_ _<=_ _>_ _>=_ startsWith endsWith": lambda a, b, _: min(a, b) // 10,
    "_+_": lambda a, b, _: (a + b) // 10,
    "@in": lambda _, b, __: b,
    "contains": lambda a, b, _: a * max(b // 10, 1) // 10,
    "matches find findAll": lambda a, b, _: (a // 10 + 1) * max(b // 4, 1),
    "lowerAscii upperAscii trim substring split indexOf lastIndexOf strings.quote bytes format "
    "url ip cidr isIP isCIDR quantity isQuantity semver isSemver validate "
    "reverse slice flatten": lambda a, _, __: a // 10,
    "replace": lambda a, _, c: a // 10 + a * c // 100,
    "join": lambda a, b, _: a * max(b, 1) // 10,
    "isSorted sum min max sort lists.range": lambda a, _, __: a,
    "distinct": lambda a, _, __: a * a,
    f"sets.contains sets.equivalent sets.intersects {LOOP}": lambda a, b, _: a * b,
    COLLECT: lambda a, b, _: a * b + (a * a // 8 if a > SHORT else 0),
    "check": lambda *_: 350_000,
}
PRICES: Final = {name: price for names, price in _ROWS.items() for name in names.split()}
"""The cost functions of CEL operations whose cost depends on the sizes of their operands."""
_FREE: Final = ("_&&_", "_||_", "or", "orValue")
_SHORTEST: Final = {"bool": 4, "int": 1, "double": 1, "dyn": 1, "duration": 3, "timestamp": 21}


@dataclass(slots=True)
class CostBudget:
    """The CEL cost that the expressions for one object may still use."""

    left: int = PER_OBJECT


def call_cost(function: str, sizes: Sequence[int]) -> int:
    """Return the CEL cost of calling `function`, a key of `PRICES`, on operands of `sizes`."""
    a, b, c, *_ = *sizes, 0, 0, 0
    return max(PRICES[function](a, b, c), 0)


def estimate_cost(checked: CheckedExpression, node: Expr) -> int:
    """Estimate the CEL cost of `node` for the largest values that the schemas allow.

    A size that no schema tells counts as 1. The estimate errs on the low side, so that a definition
    which Kubernetes accepts is accepted; the limit at run time is what protects the server.
    """
    operands = tree.children(node)
    costs = [estimate_cost(checked, operand) for operand in operands]
    sizes = [
        tree.literal_size(each) or max_value_size(checked.type_of(each)) for each in operands[:2]
    ]
    function = node.call.function
    if node.HasField("loop"):
        over, first, condition, step, result = costs
        return over + first + sizes[0] * (condition + step) + result
    if function == "_?_:_":
        return costs[0] + max(costs[1:])
    if function in _FREE or node.HasField("constant") or node.select.test_only:
        return sum(costs)
    if function in PRICES and not _takes_constant_time(function, checked.type_of(operands[-1])):
        return sum(costs) + call_cost(function, sizes)
    return sum(costs) + 1


def _takes_constant_time(function: str, last: CelType) -> bool:
    return (function, last.name) in (("_+_", "list"), ("@in", "map"))


def max_value_size(typ: CelType) -> int:
    """Return the most items, entries or bytes that a value of a schema can have in a request."""
    schema = typ.schema
    if not schema or typ.name not in ("list", "map", "string", "bytes"):
        return 1
    if (declared := declared_size(typ)) is not None:
        return declared
    if typ.name in ("list", "map"):
        return (REQUEST_BYTES - 2) // (
            min_json_size(typ.element_type) + (1 if typ.name == "list" else 6)
        )
    return max((len(str(each)) for each in schema.get("enum", ())), default=REQUEST_BYTES - 2)


def declared_size(typ: CelType) -> int | None:
    """Return the schema's `maxItems`, `maxProperties` or `maxLength`; None if it sets none."""
    word = {"list": "maxItems", "map": "maxProperties"}.get(typ.name, "maxLength")
    return max(int(typ.schema[word]), 0) if word in typ.schema else None


def min_json_size(typ: CelType) -> int:
    """Return the length in bytes of the shortest JSON that a schema allows."""
    required = typ.schema.get("required", ())
    return _SHORTEST.get(typ.name, 2) + sum(
        len(name) + min_json_size(each) + 4
        for name, each in typ.properties.items()
        if name in required and "default" not in each.schema
    )
