"""Compiles and evaluates one CEL rule of a schema's `x-kubernetes-validations`. Pure.

Source: apiextensions-apiserver `pkg/apiserver/schema/cel/compilation.go` and `validation.go`.
"""

from contextlib import suppress
from functools import cached_property
from typing import Any, Final

from wherry.api.errors import Cause
from wherry.kinds.cel.checker import CheckedExpression, type_check
from wherry.kinds.cel.cost import CostBudget
from wherry.kinds.cel.errors import BudgetError, CompileError, CostError, ExpressionError
from wherry.kinds.cel.message import as_message
from wherry.kinds.cel.program import Activation, Program
from wherry.kinds.cel.types import CelType
from wherry.kinds.custom import jsonpath
from wherry.kinds.rules import fields

KEYWORD: Final = "x-kubernetes-validations"
_CONJOINED: Final = 10
"""How many rules are joined by `&&` into one program, which compiles in one turn of the event
loop."""


def activation_of(value: Any, old: Any) -> Activation:
    """Bind `self` and `oldSelf` for a rule.

    `olds` is a list because Python cannot pass an optional.
    """
    return Activation({"self": value, "oldSelf": old, "olds": [] if old is None else [old]})


class ValidationRule:
    """One CEL rule of `x-kubernetes-validations`, for values of the type `typ`.

    The rule is compiled at its first use, which may raise `CompileError`.
    """

    def __init__(self, source: dict[str, Any], typ: CelType) -> None:
        self.source = source
        self.type = typ
        self.text: str = source.get("rule", "")
        self.optional = bool(source.get("optionalOldSelf"))

    def __str__(self) -> str:
        return str(self.source.get("message") or self.text).strip()

    def compile(self, field: str) -> tuple[CheckedExpression, Program]:
        """Compile the CEL expression in `field`, which is "rule" or "messageExpression"."""
        old = CelType("optional_type", (self.type,)) if self.optional else self.type
        checked = type_check(self.source.get(field, ""), {"self": self.type, "oldSelf": old})
        if field == "rule" and checked.result_type.name != "bool":
            raise CompileError("cel expression must evaluate to a bool")
        if field != "rule" and checked.result_type.name != "string":
            raise CompileError("must evaluate to a string")
        if not self.optional:
            return checked, Program(checked)
        first = type_check("olds[?0]", {"olds": CelType("list", (self.type,))})
        return checked, Program(checked, {"oldSelf": first})

    @cached_property
    def _compiled_rule(self) -> tuple[Program, bool]:
        """The rule's program, and whether it uses `oldSelf`."""
        checked, program = self.compile("rule")
        return program, checked.uses_variable("oldSelf")

    @cached_property
    def compiles(self) -> bool:
        """Compile the CEL rule, and tell whether it compiled without an error."""
        try:
            return self._compiled_rule is not None
        except CompileError:
            return False

    @cached_property
    def is_transition(self) -> bool:
        """Tell whether the rule is a transition rule, that is, uses `oldSelf`."""
        try:
            return "oldSelf" in self.text and self._compiled_rule[1]
        except CompileError:
            return False  # `holds` reports it

    def holds(self, activation: Activation, budget: CostBudget) -> bool:
        """Tell whether the CEL rule is true; raise `ExpressionError` if evaluation fails."""
        return self._compiled_rule[0].evaluate(activation, budget) is True

    @cached_property
    def _message_program(self) -> Program:
        return self.compile("messageExpression")[1]

    @cached_property
    def field_path(self) -> str:
        """Return the rule's `fieldPath` as a suffix for error paths; "" if unset or invalid."""
        try:
            return jsonpath.find_in_schema(self.type.schema, self.source.get("fieldPath", ""))[0]
        except ValueError:
            return ""

    def message(self, activation: Activation, budget: CostBudget) -> str:
        """Return the failure message: `messageExpression`, else `message`, else the rule's text."""
        plain = str(self) if self.source.get("message") else f"failed rule: {self}"
        if not self.source.get("messageExpression"):
            return plain
        try:
            return as_message(self._message_program.evaluate(activation, budget)) or plain
        except ExpressionError:
            return plain

    def violation_error(self, path: str, value: Any, message: str) -> Cause:
        """Return the field error for a `value` that breaks the rule, typed by its `reason`."""
        path = _format_path(path + self.field_path)
        whole = isinstance(value, dict | list)
        match self.source.get("reason"):
            case "FieldValueForbidden":
                return fields.forbidden(path, message)
            case "FieldValueRequired":
                return fields.required(path, message)
            case "FieldValueDuplicate" if whole:
                return Cause("FieldValueDuplicate", "Duplicate value", path)
            case "FieldValueDuplicate":
                return fields.duplicate(path, value)
            case _ if whole:
                return fields.invalid_without_value(path, message)
            case _:
                return fields.invalid(path, value, message)

    def evaluation_error(self, path: str, error: ExpressionError) -> Cause:
        """Return the field error for a CEL rule whose evaluation failed with `error`."""
        if isinstance(error, BudgetError):
            detail = str(error)
        elif isinstance(error, CompileError):
            detail = f"rule compile error: {error}"
        elif isinstance(error, CostError):
            detail = (
                f"'{error}': no further validation rules will be run due to call cost exceeds "
                f"limit for rule: {self}"
            )
        elif str(error) == "no such overload":
            detail = (
                f"'{error}': call arguments did not match a supported operator, function or macro "
                f"signature for rule: {self}"
            )
        else:
            detail = f"{error} evaluating rule: {self}"
        return fields.invalid(_format_path(path), self.type.schema.get("type", ""), detail)


class RuleSet:
    """The CEL rules of one schema node, evaluated together.

    Entering the engine costs more than a typical rule does, and nearly every object is valid. So
    the rules are first evaluated as conjunctions, and singly only where one is not true.
    """

    def __init__(self, rules: list[ValidationRule]) -> None:
        self.rules = rules
        # The others' oldSelf has another type.
        plain = [rule for rule in rules if not rule.optional]
        groups = (plain[at : at + _CONJOINED] for at in range(0, len(plain), _CONJOINED))
        self._conjunctions = [(_conjunction(group), group) for group in groups if len(group) > 1]

    def always_evaluated_rules(self) -> list[ValidationRule]:
        """Return the rules that run even for a valid value, for compiling them early.

        These are the `&&` conjunctions, and the rules that are in no conjunction.
        """
        covered = {rule for _, group in self._conjunctions for rule in group}
        return [*(c for c, _ in self._conjunctions), *(r for r in self.rules if r not in covered)]

    def unproven_rules(self, activation: Activation, budget: CostBudget) -> list[ValidationRule]:
        """Evaluate the `&&` conjunctions; return the rules that are not yet known to hold.

        The caller must evaluate those one by one.
        """
        held: list[ValidationRule] = []
        for conjunction, group in self._conjunctions:
            with suppress(ExpressionError):
                if conjunction.compiles and conjunction.holds(activation, budget):
                    held += group
        if len(held) == len(self.rules):
            return []
        return [rule for rule in self.rules if rule not in held]


def _conjunction(rules: list[ValidationRule]) -> ValidationRule:
    return ValidationRule({"rule": "&&".join(f"({rule.text}\n)" for rule in rules)}, rules[0].type)


def _format_path(path: str) -> str:
    return path.removeprefix(".") or "<nil>"
