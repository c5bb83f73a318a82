"""The tab with an object's history: who changed what, as diffs."""

import asyncio
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from wherry.api.history import Change
from wherry.api.times import format_micro_time
from wherry.client import history
from wherry.dashboard.extension import Subject
from wherry.dashboard.rows import Tone
from wherry.dashboard.session import Session
from wherry.dashboard.source import PASSING
from wherry.dashboard.widgets import Moment, badge, box, diff, icon, link, state, text
from wherry.explain.changes import diff as diff_of

MOST_CHANGES: Final = 100
MOST_LINES: Final = 400
_OPEN: Final = 3
"""How many of the newest changes that are not of the status show their diffs at once."""


async def show_changes(session: Session, subject: Subject) -> None:
    """Draw the changes up to the chosen moment, the newest first, and add new ones."""
    place = box("w-card w-changes w-loading")
    changes, total = await _read(session, subject, None)
    place.classes(remove="w-loading")
    if total > MOST_CHANGES:
        older = session.place.changed(at=format_micro_time(changes[0].time)).url
        link(f"{total - MOST_CHANGES:,} earlier changes", older, "w-muted")
    with place:
        empty = state("history", "No changes are recorded")
    last = changes[0] if total > MOST_CHANGES else None
    changes = changes[-MOST_CHANGES:]
    while True:
        opened = [c for c in changes if c.type == "MODIFIED" and not c.subresource][-_OPEN:]
        for change in changes:
            with place:  # the style sheet reverses the order
                _show_change(session, last, change, opened=change in opened)
            last = change
        empty.visible = last is None
        while len(place.default_slot.children) > MOST_CHANGES + 1:
            place.remove(1)
        if session.at is not None:
            return
        await asyncio.sleep(1)
        changes = ()
        with suppress(*PASSING):
            changes, _ = await _read(session, subject, last)


async def _read(
    session: Session, subject: Subject, after: Change | None
) -> tuple[Sequence[Change], int]:
    """Return the newest changes with the one before them, and how many there are in all."""
    kept: deque[Change] = deque(maxlen=MOST_CHANGES + 1)
    token, total = "", 0
    while True:
        page = await history.changes(
            session.api,
            subject.kind,
            subject.name,
            subject.namespace,
            since=after.time if after else 0.0,
            until=session.at or 0.0,
            continue_token=token,
        )
        newer = [each for each in page.items if after is None or each.revision > after.revision]
        kept += newer
        total += len(newer)
        if not (token := page.continue_token):
            return list(kept), total


def _what(change: Change) -> tuple[str, Tone]:
    if change.type == "DELETED":
        return "deleted", "broken"
    if change.found:
        return "first seen" if change.type == "ADDED" else "found so", "plain"
    if change.type == "ADDED":
        return "created", "fine"
    return (
        ("status", "plain")
        if change.subresource == "status"
        else (change.subresource or "changed", "waiting")
    )


def _show_change(session: Session, before: Change | None, change: Change, *, opened: bool) -> None:
    def fill() -> None:
        if len(entry.default_slot.children) == 1:
            with entry:
                lines = diff_of(before, change)
                if len(lines) > MOST_LINES:
                    lines[MOST_LINES:] = ["@@ wherry history shows the rest"]
                diff(lines or ["@@ No field of the manifest changed"])

    # The state right after a deletion has no object to show.
    at = change.time - 1e-6 * (change.type == "DELETED")
    with box("w-change", "details", open=opened) as entry, box(tag="summary"):
        icon("chevron_right")
        Moment(change.time).classes("w-muted")
        badge(*_what(change))
        user = (change.impersonated or change.user).removeprefix("system:serviceaccount:")
        text(user or ("" if change.found else "unknown"), "w-name", title=change.user)
        text(change.manager if change.manager not in user else "", "w-muted w-wide")
        text(", ".join(change.fields), "w-muted w-mono w-fields w-wide")
        link("View then", session.place.changed(at=format_micro_time(at), tab="").url)
    entry.on("toggle", fill, [])
    if opened:
        fill()
