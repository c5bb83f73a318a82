"""Formats the titles and bodies of alert messages. Pure."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from wherry.alerts.decide import DueNotification
from wherry.alerts.own_words import describe_reason, why_remedy
from wherry.api.times import format_time

MAX_BODY: Final = 1800
"""The longest body of a message, in bytes; Discord allows 2,000 characters with the title."""
_LISTED: Final = 15
_LOOK_ALIKES: Final = str.maketrans(
    "*`[]<>~|#\\", "\u2217\u02cb\uff3b\uff3d\u2039\u203a\u223c\u2223\uff03\u2216"
)
_QUERY: Final = re.compile(r"\?[^\s\"]+")
_LOGIN: Final = re.compile(r"://[^\s/]*@")
_EMPHASIS: Final = re.compile(r"(?<![^\W_])_|_(?![^\W_])")
"""Matches underscores that Markdown reads as emphasis: those that are not inside a word."""


@dataclass(frozen=True, slots=True)
class AlertMessage:
    """An alert message in plain text; `good` marks a resolved alert or a test."""

    title: str
    body: str
    good: bool


TEST: Final = AlertMessage(
    "Test: Wherry's alerts", "This destination gets the cluster's alerts.", good=True
)


def format_message(notifications: Sequence[DueNotification], body: str = "") -> AlertMessage:
    """Return the message for `notifications`: one alert in full, or a list of titles for several.

    `body` is the text of the one alert as it is now; "" if its problem is not there to be worded.
    """
    good = all(each.phase == "ended" for each in notifications)
    if len(notifications) > 1:
        lines = [_format_title(each) for each in notifications[:_LISTED]]
        if len(notifications) > _LISTED:
            lines.append(f"and {len(notifications) - _LISTED} more")
        text = truncate_body("\n".join([*lines, "Run 'wherry why -A' for causes and remedies."]))
        return AlertMessage(
            f"{_format_title(notifications[0])}, and {len(notifications) - 1} more", text, good
        )
    alert = notifications[0].alert
    since = format_time(alert.since_s)
    lasted = f"It lasted from {since} to {format_time(alert.absent_since_s or alert.since_s)}."
    if good:
        return AlertMessage(_format_title(notifications[0]), lasted, good)
    cause = alert.cause
    brief = describe_reason(cause.subject, cause.reason)
    if alert.phase == "ended":
        return AlertMessage(
            _format_title(notifications[0]), f"{cause.body or brief}\n{lasted}", good
        )
    body = body or cause.body or f"{brief}\n{why_remedy(cause.namespace)}"
    return AlertMessage(_format_title(notifications[0]), f"{body}\nSince {since}.", good)


def _format_title(due: DueNotification) -> str:
    return f"{'Resolved' if due.phase == 'ended' else 'Broken'}: {due.alert.cause.title}"


def truncate_body(text: str) -> str:
    """Truncate an alert's `text` to `MAX_BODY` bytes of UTF-8, ending with "..." if cut."""
    raw = text.encode(errors="replace")
    return text if len(raw) <= MAX_BODY else raw[: MAX_BODY - 3].decode(errors="ignore") + "..."


def strip_url_secrets(text: str) -> str:
    """Remove the query and the login of each URL in `text`, which may hold keys."""
    return _LOGIN.sub("://", _QUERY.sub("?(hidden)", text))


def neutralize_markdown(text: str) -> str:
    """Replace Markdown characters in `text` by look-alikes, so that chats show it literally.

    A zero-width space after `@` ends mentions such as `@everyone`.
    """
    return _EMPHASIS.sub("\u02cd", text.translate(_LOOK_ALIKES)).replace("@", "@\u200b")
