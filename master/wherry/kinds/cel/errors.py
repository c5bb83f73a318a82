"""The errors of compiling and evaluating CEL expressions. Pure.

ExpressionError          the evaluation failed: a missing key, a division by zero
+-- CompileError         wrong syntax or types
+-- CostError            one evaluation was too expensive
|   +-- IterationError   the engine's own limit, which `unroll.py` gets around
+-- BudgetError          all evaluations for one object exceeded their budget
"""

from wherry.api.errors import WherryError


class ExpressionError(WherryError):
    """A CEL expression could not be evaluated; the message is meant for its author."""


class CompileError(ExpressionError):
    """A CEL expression has a syntax or type error."""


class CostError(ExpressionError):
    """One evaluation of a CEL expression exceeded its cost limit."""

    def __init__(self) -> None:
        super().__init__("operation cancelled: actual cost limit exceeded")


class IterationError(CostError):
    """A CEL evaluation exceeded the engine's limit of 10,000 iterations, or builds a long list."""


class BudgetError(ExpressionError):
    """The CEL cost budget that all expressions of one request share is used up."""

    def __init__(self) -> None:
        super().__init__(
            "validation failed due to running out of cost budget, "
            "no further validation rules will be run"
        )
