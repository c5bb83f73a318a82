"""Validates custom resources by the CEL rules in `x-kubernetes-validations`. Pure.

An update pairs each value with the old one at the same place: by name in objects and maps, by keys
in lists of the type `map`. A transition rule (it uses `oldSelf`) runs where there is such a pair.
Any other rule may stay broken by a value that the update leaves as it is (ratcheting), so that a
new rule does not freeze the objects that exist.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from wherry.api.errors import Cause
from wherry.kinds.cel.cost import CostBudget
from wherry.kinds.cel.errors import BudgetError, CostError, ExpressionError
from wherry.kinds.cel.json_conversion import Encoder, encoder_of
from wherry.kinds.cel.rule import KEYWORD, RuleSet, ValidationRule, activation_of
from wherry.kinds.cel.rule_check import check_in_steps, check_validation_rules
from wherry.kinds.cel.types import CelType, Schema, type_of

__all__ = ["Validator", "check_in_steps", "check_validation_rules"]


class Validator:
    """Evaluates the `x-kubernetes-validations` of a schema; falsy if the schema has none.

    `root` says that the schema describes a whole resource.
    """

    def __init__(self, schema: Schema, *, root: bool = True) -> None:
        self._root = _SchemaNode(type_of(schema, resource=root))

    def __bool__(self) -> bool:
        return bool(self._root)

    def compile_in_steps(self) -> Iterator[object]:
        """Compile the schema's CEL rules before their first use; yield after each expression."""
        return self._root.compile_in_steps()

    def __call__(self, value: Any, old: Any = None, path: str = "") -> list[Cause]:
        """Return a field error for each CEL rule that `value` breaks.

        `old` is the stored value in an update. `value` must have passed the schema's other checks.
        """
        run = _ValidationRun()
        self._root.validate(path, value, old, run, unchanged=False)
        return run.wrong


@dataclass(slots=True)
class _ValidationRun:
    wrong: list[Cause] = field(default_factory=list)
    budget: CostBudget = field(default_factory=CostBudget)
    stopped: bool = False


class _SchemaNode:
    """A schema node with its CEL rules, and its children that have rules."""

    def __init__(self, typ: CelType) -> None:
        self._type = typ
        self._rules = [
            ValidationRule(each, typ)
            for each in typ.schema.get(KEYWORD, ())
            if each.get("rule", "").strip()
        ]
        self._sets: dict[tuple[bool, bool], RuleSet] = {}
        self._needs_old = any("oldSelf" in str(rule.source) for rule in self._rules)
        self._properties = {
            k: node for k, each in typ.properties.items() if (node := _SchemaNode(each))
        }
        self._element = _SchemaNode(typ.element_type) if typ.params else None

    def __bool__(self) -> bool:
        return bool(self._rules or self._properties or self._element)

    @cached_property
    def _value_encoder(self) -> Encoder:
        return encoder_of(self._type)

    def compile_in_steps(self) -> Iterator[object]:
        yield from (rule.is_transition for rule in self._rules if "oldSelf" in rule.text)
        if self._rules:
            for paired, unchanged in ((False, False), (True, False), (True, True)):
                rules = self._applicable_rules(
                    paired=paired, unchanged=unchanged
                ).always_evaluated_rules()
                yield from (rule.compiles for rule in rules)
        for node in filter(None, (*self._properties.values(), self._element)):
            yield from node.compile_in_steps()

    def validate(
        self, path: str, value: Any, old: Any, run: _ValidationRun, *, unchanged: bool
    ) -> None:
        if value is None or run.stopped:
            return
        unchanged = unchanged or value == old
        if self._rules:
            self._evaluate_rules(path, value, old, run, unchanged=unchanged)
        if self._properties or self._element:
            for node, step, item, before in self._children_with_old_values(value, old):
                node.validate(path + step, item, before, run, unchanged=unchanged)

    def _children_with_old_values(
        self, value: Any, old: Any
    ) -> Iterator[tuple["_SchemaNode", str, Any, Any]]:
        if isinstance(value, dict):
            old = old if isinstance(old, dict) else {}
            for name, node in self._properties.items():
                yield node, f".{name}", value.get(name), old.get(name)
            if self._element:
                for key, item in value.items():
                    yield self._element, f"[{key}]", item, old.get(key)
        elif isinstance(value, list) and self._element:
            keys = self._type.list_keys
            olds = (
                {_list_item_key(item, keys): item for item in old}
                if keys and isinstance(old, list)
                else {}
            )
            for index, item in enumerate(value):
                yield (
                    self._element,
                    f"[{index}]",
                    item,
                    olds.get(_list_item_key(item, keys)) if olds else None,
                )

    def _applicable_rules(self, *, paired: bool, unchanged: bool) -> RuleSet:
        if (paired, unchanged) not in self._sets:
            rules = [
                rule
                for rule in self._rules
                if ((paired or rule.optional) if rule.is_transition else not unchanged)
            ]
            equal = (known for known in self._sets.values() if known.rules == rules)
            self._sets[paired, unchanged] = next(equal, None) or RuleSet(rules)
        return self._sets[paired, unchanged]

    def _evaluate_rules(
        self, path: str, value: Any, old: Any, run: _ValidationRun, *, unchanged: bool
    ) -> None:
        applying = self._applicable_rules(paired=old is not None, unchanged=unchanged)
        if not applying.rules:
            return
        before = self._value_encoder(old) if self._needs_old and old is not None else None
        activation = activation_of(self._value_encoder(value), before)
        for rule in applying.unproven_rules(activation, run.budget):
            try:
                if not rule.holds(activation, run.budget):
                    message = rule.message(activation, run.budget)
                    run.wrong.append(rule.violation_error(path, value, message))
            except ExpressionError as error:
                run.wrong.append(rule.evaluation_error(path, error))
                if isinstance(error, CostError | BudgetError):
                    run.stopped = True
                    return


def _list_item_key(item: Any, keys: list[str]) -> str:
    return repr([item.get(key) for key in keys] if isinstance(item, dict) else item)
