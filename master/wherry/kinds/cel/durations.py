"""Durations in whole nanoseconds, which neither a float nor a `timedelta` can hold. Pure."""

import re
from typing import Final

NS_PER_S: Final = 10**9
INT64: Final = range(-(2**63), 2**63)
_UNITS_NS: Final = {
    "ns": 1,
    **dict.fromkeys(("us", "\N{MICRO SIGN}s", "\N{GREEK SMALL LETTER MU}s"), 1000),
    "ms": 10**6,
    "s": NS_PER_S,
    "m": 60 * NS_PER_S,
    "h": 3600 * NS_PER_S,
}
_PART: Final = rf"(?=\.?[0-9])([0-9]*)(?:\.([0-9]*))?({'|'.join(_UNITS_NS)})"


def duration_ns(text: str) -> int:
    """Parse a duration as Go's `time.ParseDuration` does, or raise `ValueError`."""
    if not re.fullmatch(f"[+-]?(?:0|(?:{_PART})+)", text):
        raise ValueError("invalid duration")
    total = 0
    for whole, fraction, unit in re.findall(_PART, text):
        size = _UNITS_NS[unit]
        digits = fraction[:18]
        total += int(whole or 0) * size + int(int(digits or 0) * (size / 10 ** len(digits)))
    total = -total if text.startswith("-") else total
    if total not in INT64:
        raise ValueError("invalid duration")
    return total


def duration_text(nanoseconds: int) -> str:
    """Return a duration in seconds, with all nine decimals."""
    seconds, rest = divmod(abs(nanoseconds), NS_PER_S)
    return f"{'-' if nanoseconds < 0 else ''}{seconds}.{rest:09}s"
