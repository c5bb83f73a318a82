"""Validates lists of standard `metav1.Condition`, as `ValidateConditions` does upstream."""

import re

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.rules import fields, names

_STATUSES = ("False", "True", "Unknown")
_MAX_REASON = 1024
_MAX_MESSAGE = 32 * 1024
_REASON = re.compile(r"[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?")
_REASON_TEXT = (
    "a condition reason must start with alphabetic character, optionally followed by a string of "
    "alphanumeric characters or '_,:', and must end with an alphanumeric character or '_' (e.g. "
    f"'my_name',  or 'MY_NAME',  or 'MyName',  or 'ReasonA,ReasonB',  or 'ReasonA:ReasonB', regex "
    f"used for validation is '{_REASON.pattern}')"
)


def validate_conditions(path: str, conditions: list[Object]) -> list[Cause]:
    """Check each `metav1.Condition` in a list, and that no `type` occurs twice."""
    wrong: list[Cause] = []
    seen: set[str] = set()
    for index, condition in enumerate(conditions):
        at = f"{path}[{index}]"
        kind = condition.get("type", "")
        if kind in seen:
            wrong.append(fields.duplicate(f"{at}.type", kind))
        seen.add(kind)
        wrong += _check_condition(at, condition)
    return wrong


def _check_condition(path: str, condition: Object) -> list[Cause]:
    wrong = names.check(f"{path}.type", condition.get("type", ""), names.qualified_name_errors)
    status = condition.get("status", "")
    reason = condition.get("reason", "")
    if status not in _STATUSES:
        wrong.append(fields.unsupported(f"{path}.status", status, _STATUSES))
    observed = condition.get("observedGeneration", 0)
    if observed < 0:
        detail = "must be greater than or equal to zero"
        wrong.append(fields.invalid(f"{path}.observedGeneration", observed, detail))
    if not condition.get("lastTransitionTime"):
        wrong.append(fields.required(f"{path}.lastTransitionTime"))
    at = f"{path}.reason"
    if not reason:
        wrong.append(fields.required(at))
    else:
        if not _REASON.fullmatch(reason):
            wrong.append(fields.invalid(at, reason, _REASON_TEXT))
        if len(reason) > _MAX_REASON:
            wrong.append(fields.too_long(at, _MAX_REASON))
    if len(condition.get("message", "")) > _MAX_MESSAGE:
        wrong.append(fields.too_long(f"{path}.message", _MAX_MESSAGE))
    return wrong
