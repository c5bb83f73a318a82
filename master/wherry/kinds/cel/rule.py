"""One entry of `x-kubernetes-validations`. Pure.

Source: apiextensions-apiserver `pkg/apiserver/schema/cel/compilation.go` and `validation.go`.
"""

import re
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

from wherry.api.errors import Cause
from wherry.kinds.cel.checker import Checked, check
from wherry.kinds.cel.cost import Budget
from wherry.kinds.cel.errors import BudgetError, CompileError, CostError, ExpressionError
from wherry.kinds.cel.message import as_message
from wherry.kinds.cel.program import Activation, Program
from wherry.kinds.cel.types import Type
from wherry.kinds.rules import fields

KEYWORD: Final = "x-kubernetes-validations"
_STEP: Final = re.compile(r"\.([^.\[\]]+)|\['((?:\\['\\]|[^'\\])*)'\]")


def activation_of(value: Any, old: Any) -> Activation:
    """Return the variables of a rule. Python cannot pass an optional, so `olds` is a list."""
    return Activation({"self": value, "oldSelf": old, "olds": [] if old is None else [old]})


class Rule:
    """A rule for values of one type. It compiles at its first use, which may raise `CompileError`."""

    def __init__(self, source: dict[str, Any], typ: Type) -> None:
        self.source = source
        self.type = typ
        self.text: str = source.get("rule", "")
        self.optional = bool(source.get("optionalOldSelf"))

    def __str__(self) -> str:
        return str(self.source.get("message") or self.text).strip()

    def compile(self, field: str) -> tuple[Checked, Program]:
        """Compile the `rule` or the `messageExpression`."""
        old = Type("optional_type", (self.type,)) if self.optional else self.type
        checked = check(self.source.get(field, ""), {"self": self.type, "oldSelf": old})
        if field == "rule" and checked.result.name != "bool":
            raise CompileError("cel expression must evaluate to a bool")
        if field != "rule" and checked.result.name != "string":
            raise CompileError("must evaluate to a string")
        if not self.optional:
            return checked, Program(checked)
        first = check("olds[?0]", {"olds": Type("list", (self.type,))})
        return checked, Program(checked, {"oldSelf": first})

    @cached_property
    def _program(self) -> Program:
        return self.compile("rule")[1]

    @cached_property
    def is_transition(self) -> bool:
        """Tell whether the rule compares with the old value."""
        try:
            return "oldSelf" in self.text and self.compile("rule")[0].uses("oldSelf")
        except CompileError:
            return False  # `holds` reports it

    def holds(self, activation: Activation, budget: Budget) -> bool:
        """Evaluate the rule; raises `ExpressionError` where it has no value."""
        return self._program.evaluate(activation, budget) is True

    @cached_property
    def _message_program(self) -> Program:
        return self.compile("messageExpression")[1]

    @cached_property
    def field_path(self) -> str | None:
        """Return `fieldPath` as it is appended to a path; None if it names no field."""
        text, path, typ = self.source.get("fieldPath", ""), "", self.type
        if _STEP.sub("", text):
            return None
        for plain, quoted in _STEP.findall(text):
            name = plain or re.sub(r"\\(.)", r"\1", quoted)
            if typ.name == "map":
                path, typ = f"{path}[{name}]", typ.element
            elif name in typ.properties:
                path, typ = f"{path}.{name}", typ.properties[name]
            else:
                return None
        return path

    def message(self, activation: Activation, budget: Budget) -> str:
        """Return what is said of a value that breaks the rule."""
        plain = str(self) if self.source.get("message") else f"failed rule: {self}"
        if not self.source.get("messageExpression"):
            return plain
        try:
            return as_message(self._message_program.evaluate(activation, budget)) or plain
        except ExpressionError:
            return plain

    def violation(self, path: str, value: Any, message: str) -> Cause:
        """Return the cause for a value that breaks the rule."""
        path = _shown(path + (self.field_path or ""))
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
                return fields.invalid_whole(path, message)
            case _:
                return fields.invalid(path, value, message)

    def failure(self, path: str, error: ExpressionError) -> Cause:
        """Return the cause for a rule that has no value."""
        if isinstance(error, BudgetError):
            detail = str(error)
        elif isinstance(error, CompileError):
            detail = f"rule compile error: {error}"
        elif isinstance(error, CostError):
            detail = f"'{error}': no further validation rules will be run due to call cost exceeds limit for rule: {self}"
        elif str(error) == "no such overload":
            detail = f"'{error}': call arguments did not match a supported operator, function or macro signature for rule: {self}"
        else:
            detail = f"{error} evaluating rule: {self}"
        return fields.invalid(_shown(path), self.type.schema.get("type", ""), detail)


class RuleSet:
    """Rules for the same value.

    Entering the engine costs more than a typical rule does, and nearly every object is valid. So
    the rules are first evaluated as one conjunction, and singly only where that is not true.
    """

    def __init__(self, rules: list[Rule]) -> None:
        self.rules = rules
        self._apart = [rule for rule in rules if rule.optional]  # their oldSelf has another type
        self._conjunction: Program | None = None
        texts = [f"({rule.text}\n)" for rule in rules if not rule.optional]
        if len(texts) > 1:
            with suppress(CompileError):
                self._conjunction = Rule({"rule": "&&".join(texts)}, rules[0].type).compile("rule")[
                    1
                ]

    def in_doubt(self, activation: Activation, budget: Budget) -> list[Rule]:
        """Return the rules that have to be evaluated singly."""
        with suppress(ExpressionError):
            if self._conjunction and self._conjunction.evaluate(activation, budget) is True:
                return self._apart
        return self.rules


def _shown(path: str) -> str:
    return path.removeprefix(".") or "<nil>"
