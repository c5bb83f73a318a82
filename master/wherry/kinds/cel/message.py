"""Checks the `message` and `messageExpression` of CEL rules, which must be one line. Pure."""

from typing import Final

_MAX_BYTES: Final = 5 * 1024


def has_line_break(text: str) -> bool:
    """Tell whether `text` has a line break, ignoring leading and trailing white space."""
    return any(character in text.strip() for character in "\n\r")


def as_message(value: object) -> str:
    """Return a `messageExpression`'s result as a message; "" unless one line of at most 5 KiB."""
    text = value.strip() if isinstance(value, str) else ""
    return "" if has_line_break(text) or len(text.encode()) > _MAX_BYTES else text
