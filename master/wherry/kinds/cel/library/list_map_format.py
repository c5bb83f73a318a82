"""Prints lists and maps as cel-go's `format` does: `["a", 1.500000, {"k":null}]`. Pure."""

import math
import re
from datetime import datetime, timedelta
from typing import Any, Final

from wherry.kinds.cel.library.function_overload import HANDLE, Table

_ESCAPES: Final = dict(zip('\a\b\f\n\r\t\v"\\', 'abfnrtv"\\', strict=True))


def _quote_string(text: str) -> str:
    return f'"{"".join(map(_escape_character, text))}"'


def _escape_character(character: str) -> str:
    if character in _ESCAPES:
        return f"\\{_ESCAPES[character]}"
    if character.isprintable():
        return character
    code = ord(character)
    return (
        f"\\x{code:02x}" if code < 0x80 else f"\\u{code:04x}" if code < 2**16 else f"\\U{code:08x}"
    )


def _format_value(value: Any) -> str:
    match value:
        case list():
            return f"[{', '.join(map(_format_value, value))}]"
        case dict():
            if HANDLE in value:
                raise ValueError("no formatting function for this type")
            entries = sorted(
                (_format_value(key), _format_value(each)) for key, each in value.items()
            )
            return f"{{{', '.join(map(':'.join, entries))}}}"
        case str():
            return _quote_string(value)
        case bytearray():
            return f"b{_quote_string(value.decode())}"
        case datetime() | timedelta():
            return _format_time(value)
        case _:
            return _format_scalar(value)


def _format_time(value: datetime | timedelta) -> str:
    if isinstance(value, timedelta):
        function = "duration"
        text = f"{value.total_seconds():.6f}"
        unit = "s"
    else:
        function = "timestamp"
        text = value.isoformat(timespec="microseconds")[:26]
        unit = "Z"
    return f'{function}("{re.sub(r"[.]?0{1,6}$", "", text)}{unit}")'


def _format_scalar(value: Any) -> str:
    if value is None:
        return "null"
    if not isinstance(value, float):  # an integer, a bool, or a type such as `LIST<DYN>`
        return str(value).partition("<")[0].lower()
    if math.isfinite(value):
        return f"{value:.6f}"
    return '"NaN"' if math.isnan(value) else '"+Inf"' if value > 0 else '"-Inf"'


TABLE: Final[Table] = {"@written(T) string": _format_value}
