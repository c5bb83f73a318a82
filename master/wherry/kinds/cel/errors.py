"""Why an expression has no value. Pure.

ExpressionError          the evaluation failed: a missing key, a division by zero
+-- CompileError         wrong syntax or types
+-- CostError            one evaluation was too expensive
|   +-- IterationError   the engine's own limit, which `unroll.py` gets around
+-- BudgetError          all evaluations for one object together were
"""

from wherry.api.errors import WherryError


class ExpressionError(WherryError):
    """An expression has no value; the message is for its author."""


class CompileError(ExpressionError):
    """An expression cannot be compiled."""


class CostError(ExpressionError):
    """An evaluation exceeded its cost limit."""

    def __init__(self) -> None:
        super().__init__("operation cancelled: actual cost limit exceeded")


class IterationError(CostError):
    """An evaluation exceeded the engine's limit of iterations."""


class BudgetError(ExpressionError):
    """The budget of a request is spent."""

    def __init__(self) -> None:
        super().__init__(
            "validation failed due to running out of cost budget, "
            "no further validation rules will be run"
        )
