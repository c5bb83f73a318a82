"""Builds field errors (the `causes` of a 422 Status), worded as in `util/validation/field`.

A list of a million empty entries takes three bytes an entry, and a cause for each a hundred times
as much. So `collect_errors` ends the checks after `MAX_CAUSES` causes.
"""

from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Any, Final

import orjson

from wherry.api.errors import Cause

IMMUTABLE = "field is immutable"
MAX_CAUSES: Final = 500
"""The most validation errors that one response lists."""
_found: ContextVar[list[Cause] | None] = ContextVar("found", default=None)


class _TooManyCausesError(Exception):
    """Stops validation once `MAX_CAUSES` errors are found."""


def collect_errors(*checks: Callable[[], list[Cause]]) -> list[Cause]:
    """Run the validation `checks` and return their field errors, stopping at `MAX_CAUSES`."""
    found: list[Cause] = []
    token = _found.set(found)
    try:
        return [cause for check in checks for cause in check()]
    except _TooManyCausesError:
        return found
    finally:
        _found.reset(token)


def _record_cause(reason: str, message: str, field: str) -> Cause:
    cause = Cause(reason, message, field)
    found = _found.get()
    if found is not None:
        found.append(cause)
        if len(found) >= MAX_CAUSES:
            raise _TooManyCausesError
    return cause


def required(field: str, detail: str = "") -> Cause:
    """Return a `FieldValueRequired` error: `field` must be set."""
    return _record_cause("FieldValueRequired", _with_detail("Required value", detail), field)


def invalid(field: str, value: Any, detail: str) -> Cause:
    """Return a `FieldValueInvalid` error for `field`, quoting its `value`."""
    return _record_cause(
        "FieldValueInvalid", _with_detail(f"Invalid value: {_quote(value)}", detail), field
    )


def type_invalid(field: str, value: Any, detail: str) -> Cause:
    """Return a `FieldValueTypeInvalid` error: `value` lacks the schema's type or format."""
    return _record_cause(
        "FieldValueTypeInvalid", f"Invalid value: {_quote(value)}: {detail}", field
    )


def invalid_without_value(field: str, detail: str) -> Cause:
    """Report an invalid field without quoting its value, for values that are too large to show."""
    return _record_cause("FieldValueInvalid", _with_detail("Invalid value", detail), field)


def duplicate(field: str, value: Any, detail: str = "") -> Cause:
    """Return a `FieldValueDuplicate` error: `value` must be unique, but occurs twice."""
    return _record_cause(
        "FieldValueDuplicate", _with_detail(f"Duplicate value: {_quote(value)}", detail), field
    )


def unsupported(field: str, value: Any, allowed: Iterable[str]) -> Cause:
    """Report an unsupported value, and list the `allowed` ones in the order given."""
    values = ", ".join(f'"{v}"' for v in allowed)
    message = f"Unsupported value: {_quote(value)}: supported values: {values}"
    return _record_cause("FieldValueNotSupported", message, field)


def forbidden(field: str, detail: str) -> Cause:
    """Return a `FieldValueForbidden` error: `field` may not be set, or not be changed."""
    return _record_cause("FieldValueForbidden", _with_detail("Forbidden", detail), field)


def too_long(field: str, most: int) -> Cause:
    """Return a `FieldValueTooLong` error: `field` is longer than `most` bytes."""
    return _record_cause("FieldValueTooLong", f"Too long: may not be more than {most} bytes", field)


def too_many(field: str, count: int, most: int) -> Cause:
    """Return a `FieldValueTooMany` error: `field` has `count` items, more than `most`."""
    return _record_cause(
        "FieldValueTooMany", f"Too many: {count}: must have at most {most} items", field
    )


def not_found(field: str, value: Any, detail: str = "") -> Cause:
    """Return a `FieldValueNotFound` error: `field` refers to something that does not exist."""
    return _record_cause(
        "FieldValueNotFound", _with_detail(f"Not found: {_quote(value)}", detail), field
    )


def _with_detail(word: str, detail: str) -> str:
    return f"{word}: {detail}" if detail else word


def _quote(value: Any) -> str:
    return orjson.dumps(value).decode()
