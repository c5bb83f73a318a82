"""Validates a Job's `podFailurePolicy` and `successPolicy`.

Source: kubernetes batch `validatePodFailurePolicy` and `validateSuccessPolicy`.
"""

from collections.abc import Collection
from typing import Any

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.rules import fields
from wherry.kinds.rules.formats import check_not_negative
from wherry.kinds.rules.validation_table import (
    QUALIFIED,
    TEXT,
    MaxItems,
    Part,
    Required,
    RuleTable,
    one_of,
)

_MAX_RULES = 20
_MAX_CODES = 255
_MAX_INDEXES_TEXT = 64 * 1024
_LONGEST_INDEX = 18
"""The most digits of a completion index; a longer one exceeds every bound and is slow to parse."""
_CONTAINERS = ("containers", "initContainers")


class IndexesError(ValueError):
    """A list of completion indexes such as `1,3-5` cannot be parsed; the message says why."""


def _required_enum_rules(*allowed: str) -> tuple[Part, ...]:
    shown = " ".join(f'"{each}"' for each in allowed)
    return (TEXT, Required(f"valid values: [{shown}]"), one_of(*allowed))


_RULES = RuleTable(("rules", MaxItems(20)))
_ACTION = RuleTable(("action", *_required_enum_rules("Count", "FailIndex", "FailJob", "Ignore")))
_PATTERNS = RuleTable(
    ("onPodConditions", MaxItems(20)),
    ("onPodConditions[].type", TEXT, QUALIFIED),
    ("onPodConditions[].status", *_required_enum_rules("False", "True", "Unknown")),
)
_OPERATOR = RuleTable(("operator", *_required_enum_rules("In", "NotIn")))


def validate_failure_policy(path: str, spec: Object) -> list[Cause]:
    """Check the `podFailurePolicy` of a Job's spec."""
    policy = spec["podFailurePolicy"]
    pod = spec.get("template", {}).get("spec", {})
    known = {c.get("name") for field in _CONTAINERS for c in pod.get(field, ())}
    wrong = _RULES(path, policy)
    for index, rule in enumerate(policy.get("rules", ())):
        wrong += _check_failure_rule(f"{path}.rules[{index}]", rule, spec, known)
    return wrong


def _check_failure_rule(
    path: str, rule: Object, spec: Object, known: Collection[Any]
) -> list[Cause]:
    wrong = _ACTION(path, rule)
    if rule.get("action") == "FailIndex" and "backoffLimitPerIndex" not in spec:
        detail = "requires the backoffLimitPerIndex to be set"
        wrong.append(fields.invalid(f"{path}.action", "FailIndex", detail))
    has_codes = "onExitCodes" in rule
    has_patterns = bool(rule.get("onPodConditions"))
    if has_codes:
        wrong += _check_exit_codes(f"{path}.onExitCodes", rule["onExitCodes"], known)
    wrong += _PATTERNS(path, rule)
    if has_codes == has_patterns:
        what = "both" if has_codes else "one of"
        end = "not supported" if has_codes else "required"
        detail = f"specifying {what} OnExitCodes and OnPodConditions is {end}"
        wrong.append(fields.invalid_without_value(path, detail))
    return wrong


def _check_exit_codes(path: str, codes: Object, known: Collection[Any]) -> list[Cause]:
    operator = codes.get("operator", "")
    values = codes.get("values", [])
    at = f"{path}.values"
    wrong = _OPERATOR(path, codes)
    if "containerName" in codes and codes["containerName"] not in known:
        detail = "must be one of the container or initContainer names in the pod template"
        wrong.append(fields.invalid(f"{path}.containerName", codes["containerName"], detail))
    if not values:
        wrong.append(fields.invalid(at, codes.get("values"), "at least one value is required"))
    elif len(values) > _MAX_CODES:
        wrong.append(fields.too_many(at, len(values), _MAX_CODES))
    seen: set[int] = set()
    for index, value in enumerate(values):
        if operator == "In" and value == 0:
            detail = "must not be 0 for the In operator"
            wrong.append(fields.invalid(f"{at}[{index}]", value, detail))
        if value in seen:
            wrong.append(fields.duplicate(f"{at}[{index}]", value))
        seen.add(value)
    if values != sorted(values):
        wrong.append(fields.invalid(at, values, "must be ordered"))
    return wrong


def validate_success_policy(path: str, spec: Object) -> list[Cause]:
    """Check the `successPolicy` of an indexed Job's spec."""
    rules = spec["successPolicy"].get("rules", [])
    at = f"{path}.rules"
    wrong: list[Cause] = []
    if not rules:
        detail = "at least one rules must be specified when the successPolicy is specified"
        wrong.append(fields.required(at, detail))
    if len(rules) > _MAX_RULES:
        wrong.append(fields.too_many(at, len(rules), _MAX_RULES))
    for index, rule in enumerate(rules):
        wrong += _check_success_rule(f"{at}[{index}]", rule, spec.get("completions", 0))
    return wrong


def _check_success_rule(path: str, rule: Object, completions: int) -> list[Cause]:
    indexes = rule.get("succeededIndexes")
    count = rule.get("succeededCount")
    wrong: list[Cause] = []
    if indexes is None and count is None:
        detail = "at least one of succeededCount or succeededIndexes must be specified"
        wrong.append(fields.required(path, detail))
    total = 0
    if indexes is not None:
        at = f"{path}.succeededIndexes"
        if len(indexes) > _MAX_INDEXES_TEXT:
            wrong.append(fields.too_long(at, _MAX_INDEXES_TEXT))
        try:
            total = sum(last - first + 1 for first, last in parse_indexes(indexes, completions))
        except IndexesError as error:
            detail = f"error parsing succeededIndexes: {error}"
            wrong.append(fields.invalid(at, indexes, detail))
    if count is not None:
        at = f"{path}.succeededCount"
        wrong += check_not_negative(path, rule, "succeededCount")
        if count > completions:
            detail = (
                f"must be less than or equal to {completions} (the number of specified completions)"
            )
            wrong.append(fields.invalid(at, count, detail))
        if indexes is not None and count > total:
            detail = (
                f"must be less than or equal to {total} (the number of indexes in the specified "
                "succeededIndexes field)"
            )
            wrong.append(fields.invalid(at, count, detail))
    return wrong


def parse_indexes(text: str, completions: int) -> list[tuple[int, int]]:
    """Parse a Job's completion indexes, such as `1,3-5`, into inclusive (first, last) pairs.

    Raises:
        IndexesError: `text` is malformed, out of order, or has an index of `completions` or more.
    """
    found: list[tuple[int, int]] = []
    for part in text.split(",") if text else ():
        first, last = _parse_interval(part, completions)
        if found and found[-1][1] >= first:
            raise IndexesError(f"non-increasing order, previous: {found[-1][1]}, current: {first}")
        found.append((first, last))
    return found


def _parse_interval(text: str, completions: int) -> tuple[int, int]:
    ends = text.split("-")
    if len(ends) > 2:
        raise IndexesError(
            f'the fragment "{text}" violates the requirement that an index interval can have at '
            "most two parts separated by '-'"
        )
    first = _parse_index(ends[0], completions)
    last = _parse_index(ends[-1], completions)
    if len(ends) == 2 and first >= last:
        raise IndexesError(f"non-increasing order, previous: {first}, current: {last}")
    return first, last


def _parse_index(text: str, completions: int) -> int:
    digits = text[1:] if text[:1] == "+" else text
    if not (digits.isascii() and digits.isdecimal() and len(digits) <= _LONGEST_INDEX):
        raise IndexesError(f'cannot convert string to integer for index: "{text}"')
    if int(digits) >= completions:
        raise IndexesError(f'too large index: "{text}"')
    return int(digits)
