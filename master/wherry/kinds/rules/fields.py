"""Causes of a refusal, one for each wrong field, with the messages of `util/validation/field`.

A list of a million empty entries takes three bytes an entry, and a cause for each a hundred times
as much. So `collect` ends the checks after `MAX_CAUSES` causes.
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


class _EnoughError(Exception):
    """Stops validation once `MAX_CAUSES` errors are found."""


def collect(*checks: Callable[[], list[Cause]]) -> list[Cause]:
    """Return what all checks find, or the first `MAX_CAUSES` causes where there are more."""
    found: list[Cause] = []
    token = _found.set(found)
    try:
        return [cause for check in checks for cause in check()]
    except _EnoughError:
        return found
    finally:
        _found.reset(token)


def _cause(reason: str, message: str, field: str) -> Cause:
    cause = Cause(reason, message, field)
    found = _found.get()
    if found is not None:
        found.append(cause)
        if len(found) >= MAX_CAUSES:
            raise _EnoughError
    return cause


def required(field: str, detail: str = "") -> Cause:
    """Say that the field must be set."""
    return _cause("FieldValueRequired", _with("Required value", detail), field)


def invalid(field: str, value: Any, detail: str) -> Cause:
    """Report a field's value as invalid."""
    return _cause("FieldValueInvalid", _with(f"Invalid value: {_quote(value)}", detail), field)


def type_invalid(field: str, value: Any, detail: str) -> Cause:
    """Say that the value has another type or format than its schema."""
    return _cause("FieldValueTypeInvalid", f"Invalid value: {_quote(value)}: {detail}", field)


def invalid_whole(field: str, detail: str) -> Cause:
    """Report an invalid field without quoting its value, for values that are too large to show."""
    return _cause("FieldValueInvalid", _with("Invalid value", detail), field)


def duplicate(field: str, value: Any, detail: str = "") -> Cause:
    """Say that another entry has this value, which must be unique."""
    return _cause("FieldValueDuplicate", _with(f"Duplicate value: {_quote(value)}", detail), field)


def unsupported(field: str, value: Any, allowed: Iterable[str]) -> Cause:
    """Report an unsupported value, and list the `allowed` ones in the order given."""
    values = ", ".join(f'"{v}"' for v in allowed)
    message = f"Unsupported value: {_quote(value)}: supported values: {values}"
    return _cause("FieldValueNotSupported", message, field)


def forbidden(field: str, detail: str) -> Cause:
    """Say that the field may not be set, or not changed."""
    return _cause("FieldValueForbidden", _with("Forbidden", detail), field)


def too_long(field: str, most: int) -> Cause:
    """Say that the text is longer than `most` bytes."""
    return _cause("FieldValueTooLong", f"Too long: may not be more than {most} bytes", field)


def too_many(field: str, count: int, most: int) -> Cause:
    """Say that the list is longer than `most`."""
    return _cause("FieldValueTooMany", f"Too many: {count}: must have at most {most} items", field)


def not_found(field: str, value: Any, detail: str = "") -> Cause:
    """Report that a field refers to something that does not exist."""
    return _cause("FieldValueNotFound", _with(f"Not found: {_quote(value)}", detail), field)


def _with(word: str, detail: str) -> str:
    return f"{word}: {detail}" if detail else word


def _quote(value: Any) -> str:
    return orjson.dumps(value).decode()
