"""Evaluates type-checked CEL expressions within a cost budget. Pure."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache, cached_property
from itertools import product
from typing import Any, Final

from wherry.kinds.cel import cost, engine, library, tree, unordered_lists
from wherry.kinds.cel.ast_rewrite import Rewriter
from wherry.kinds.cel.checker import CheckedExpression
from wherry.kinds.cel.errors import (
    BudgetError,
    CompileError,
    CostError,
    ExpressionError,
    IterationError,
)
from wherry.kinds.cel.json_conversion import encode
from wherry.kinds.cel.library.function_overload import HANDLE, OpaqueValue
from wherry.kinds.cel.library.quantity import Quantity
from wherry.kinds.cel.types import CelType
from wherry.kinds.cel.unroll import unroll_loops

_FORMS: Final = list(product((0, 0.0), repeat=5))
_FORM_INDICES: Final = {tuple(map(type, zeros)): index for index, zeros in enumerate(_FORMS)}
_CROSSING: Final = 50
"""The cost of a call from Python into the engine or back, which takes some microseconds."""


class Activation:
    """The variable bindings for CEL evaluations; the values come from `values.encode`.

    The engine has no type for a quantity or an IP address. It gets the placeholder
    `{HANDLE: number}`, which no user's JSON can produce. Equal values have the same number, so `==`
    and `in` work.

    Equal quantities may differ in their form, as `1` and `1000m` do. Their placeholder is
    `{HANDLE: [number, 0, 0.0, 0, ...]}`: the zeros are equal to the engine, and their types are the
    bits of the form's index.
    """

    __slots__ = ("_numbers", "_values", "native")

    def __init__(self, variables: Mapping[str, Any]) -> None:
        self._numbers: dict[OpaqueValue, int] = {}
        self._values: list[list[OpaqueValue]] = []
        self.native = _shared_runtime().activation({k: self.wrap(v) for k, v in variables.items()})

    def wrap(self, value: Any) -> Any:
        """Replace an `OpaqueValue` by a handle for the engine; return other values unchanged."""
        if not isinstance(value, OpaqueValue):
            return value
        number = self._numbers.setdefault(value, len(self._values))
        if number == len(self._values):
            self._values.append([value])
        if not isinstance(value.value, Quantity):
            return {HANDLE: number}
        forms = self._values[number]
        same = (
            n for n, each in enumerate(forms) if value.value.has_same_representation(each.value)
        )
        index = next(same, len(forms))
        if index == len(_FORMS):
            raise ValueError("too many spellings of one quantity")
        forms[index : index + 1] = [value]
        return {HANDLE: [number, *_FORMS[index]]}

    def unwrap(self, value: Any) -> Any:
        """Return the `OpaqueValue` that a handle stands for; return other values unchanged."""
        if not (isinstance(value, dict) and HANDLE in value):
            return value
        if not isinstance(value[HANDLE], list):
            return self._values[value[HANDLE]][0]
        number, *zeros = value[HANDLE]
        return self._values[number][_FORM_INDICES[tuple(map(type, zeros))]]


@dataclass(slots=True)
class _Evaluation:
    activation: Activation
    types: Sequence[CelType]
    spent: int
    is_long: bool = False
    """It has met a long loop, and so has to run with unrolled loops."""
    is_unrolled: bool = False

    def charge_cost(self, units: int) -> None:
        self.spent += units
        if self.spent > cost.PER_EVALUATION:
            raise CostError


_running: ContextVar[_Evaluation] = ContextVar("evaluation")


class Program:
    """A compiled CEL expression, ready to evaluate.

    `definitions` maps variable names to the expressions that compute them, as in `spec.variables`.

    Raises:
        CompileError: it is nested too deeply.
    """

    def __init__(
        self, checked: CheckedExpression, definitions: Mapping[str, CheckedExpression] | None = None
    ) -> None:
        rewriter = Rewriter(definitions or {})
        with engine.as_compile_errors():
            self._tree = rewriter.rewrite(checked)
            self._loaded = _shared_runtime().load(self._tree)
        self._types = rewriter.types
        self._least = _CROSSING + len(list(tree.walk(checked.root)))

    @cached_property
    def _unrolled_program(self) -> Any:
        """The program for large inputs, with its loops unrolled as far as nesting allows."""
        for slices in (True, False):
            with suppress(CompileError), engine.as_compile_errors():
                return _shared_runtime().load(unroll_loops(self._tree, slices=slices))
        return self._loaded

    def evaluate(self, activation: Activation, budget: cost.CostBudget) -> Any:
        """Return the CEL expression's value, and subtract its cost from `budget`.

        Raises:
            ExpressionError: the evaluation failed or exceeded a cost limit.
        """
        if budget.left < 0:
            raise BudgetError
        evaluation = _Evaluation(activation, self._types, self._least)
        token = _running.set(evaluation)
        try:
            try:
                value = engine.evaluate(self._loaded, activation.native)
                if not evaluation.is_long:  # `long || true` swallows the error
                    return value
            except ExpressionError as error:
                if not (evaluation.is_long or isinstance(error, IterationError)):
                    raise
            evaluation.spent = self._least
            evaluation.is_unrolled = True
            return engine.evaluate(self._unrolled_program, activation.native)
        finally:
            _running.reset(token)
            budget.left -= min(evaluation.spent, cost.PER_EVALUATION)
            evaluation.charge_cost(0)  # `expensive || true` has swallowed the error


def _charge_call_cost(function: str, sizes: Sequence[int]) -> bool:
    evaluation = _running.get()
    if function == cost.COLLECT and sizes[0] > cost.SHORT and not evaluation.is_unrolled:
        evaluation.is_long = True
        raise IterationError
    evaluation.charge_cost(cost.call_cost(function, sizes))
    return True


def _call_library_function(function: str, arguments: Sequence[Any]) -> Any:
    evaluation = _running.get()
    evaluation.charge_cost(_CROSSING + _argument_size_cost(arguments))
    activation = evaluation.activation
    result = library.call_overload(function, arguments, activation.unwrap)
    if function == "@written":  # its work grows with all levels of a value
        evaluation.charge_cost(len(result))
    return activation.wrap(encode(result))


def _type_of(_: str, arguments: Sequence[Any]) -> str:
    evaluation = _running.get()
    evaluation.charge_cost(_CROSSING)
    typ: str = evaluation.activation.unwrap(arguments[0]).type
    return next((name for name, each in library.TYPE_NAMES.items() if each == typ), typ)


def _apply_unordered_operator(operator: str, arguments: Sequence[Any]) -> Any:
    evaluation = _running.get()
    evaluation.charge_cost(_CROSSING + _argument_size_cost(arguments))
    number, left, right = arguments
    return encode(unordered_lists.apply_unordered(operator, evaluation.types[number], left, right))


def _argument_size_cost(arguments: Sequence[Any]) -> int:
    texts = sum(len(each) for each in arguments if isinstance(each, str))
    return texts // 10 + sum(len(each) for each in arguments if isinstance(each, list | dict))


@cache
def _shared_runtime() -> engine.CelRuntime:
    return engine.CelRuntime(
        {
            "__charge": _charge_call_cost,
            "__call": _call_library_function,
            "__type": _type_of,
            "__unordered": _apply_unordered_operator,
        }
    )
