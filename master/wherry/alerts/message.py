"""Formats the titles and bodies of alert messages. Pure."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from wherry.alerts.decide import Due
from wherry.api.times import format_time

MAX_BODY: Final = 1800
"""The longest body of a message, in bytes; Discord allows 2,000 characters with the title."""
_LISTED: Final = 15
_LOOK_ALIKES: Final = str.maketrans(
    "*`[]<>~|#\\", "\u2217\u02cb\uff3b\uff3d\u2039\u203a\u223c\u2223\uff03\u2216"
)
_EMPHASIS: Final = re.compile(r"(?<![^\W_])_|_(?![^\W_])")
"""Matches underscores that Markdown reads as emphasis: those that are not inside a word."""


@dataclass(frozen=True, slots=True)
class Message:
    """An alert message in plain text; `good` marks a resolved alert or a test."""

    title: str
    body: str
    good: bool


TEST: Final = Message(
    "Test: Wherry's alerts", "This destination gets the cluster's alerts.", good=True
)


def format_message(told: Sequence[Due]) -> Message:
    """Return the message for `told`: one alert in full, or a list of titles for several."""
    good = all(each.phase == "ended" for each in told)
    if len(told) > 1:
        lines = [_title(each) for each in told[:_LISTED]]
        if len(told) > _LISTED:
            lines.append(f"and {len(told) - _LISTED} more")
        body = shortened("\n".join(["Run 'wherry why -A' for causes and remedies.", *lines]))
        return Message(f"{len(told)} more changes", body, good)
    alert = told[0].alert
    since = format_time(alert.since_s)
    if good:
        until = format_time(alert.absent_since_s or alert.since_s)
        return Message(_title(told[0]), f"It lasted from {since} to {until}.", good)
    return Message(_title(told[0]), f"{alert.cause.body}\nSince {since}.", good)


def _title(due: Due) -> str:
    return f"{'Resolved' if due.phase == 'ended' else 'Broken'}: {due.alert.cause.title}"


def shortened(text: str) -> str:
    """Truncate an alert's `text` to `MAX_BODY` bytes of UTF-8, ending with "..." if cut."""
    raw = text.encode(errors="replace")
    return text if len(raw) <= MAX_BODY else raw[: MAX_BODY - 3].decode(errors="ignore") + "..."


def without_markup(text: str) -> str:
    """Replace Markdown characters in `text` by look-alikes, so that chats show it literally.

    A zero-width space after `@` ends mentions such as `@everyone`.
    """
    return _EMPHASIS.sub("\u02cd", text.translate(_LOOK_ALIKES)).replace("@", "@\u200b")
