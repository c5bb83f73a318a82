"""Finds the change that `wherry undo` takes back, and checks that the history can serve. Pure.

The command's own writes carry the field manager `wherry-undo`, and are passed over. So a second run
chooses the same change as the first, and completes it:

    03:00  changed by alice
    03:10  deleted by bob              <- both runs go back to just before this
    03:20  created by alice (wherry-undo)

Writes with `--to` have another manager. They count as a user's change, which can be taken back.
"""

from collections.abc import Sequence
from typing import Final

import orjson

from wherry.api import Json
from wherry.api import kinds as k
from wherry.api.errors import ConfigError
from wherry.api.history import Change, Span
from wherry.api.times import format_micro_time
from wherry.control.explanation import Ref
from wherry.explain.history_format import format_moment
from wherry.explain.observe.built_in_users import is_built_in
from wherry.explain.observe.change_history import is_deletion
from wherry.explain.observe.deleted_objects import last_deletion
from wherry.undo.user_written_fields import mutable_fields

MANAGER: Final = "wherry-undo"
MANAGER_WITH_TIME: Final = "wherry-undo-to"
BURST_S: Final = 60.0
"""Deletions that are no further apart count as one mistake."""
_DEPLOYERS: Final = ("deploy", "helm")
"""The field managers of the manifests directory and the add-on `helm`, which write for a user."""


def time_just_before(change: Change) -> float:
    """Return the last time at which `change` had not happened."""
    return change.time - 1e-6


def object_of_change(change: Change) -> Json:
    """Return the object in one of an object's changes."""
    obj: Json = orjson.loads(bytes(change.object))
    return obj


def is_by_user(change: Change) -> bool:
    """Tell whether a person or an operator wrote a change, and no built-in controller or undo."""
    if change.subresource in ("status", "binding") or change.manager == MANAGER:
        return False
    user = change.impersonated or change.user
    return not is_built_in(user) or change.manager.lower() in _DEPLOYERS


def change_to_undo(ref: Ref, changes: Sequence[Change]) -> Change | None:
    """Return an object's last deletion or last change by a user, whichever is later.

    A creation is not taken back: if it follows a deletion, the deleted object returns in its place.
    """
    for index in reversed(range(len(changes))):
        change = changes[index]
        if change.manager == MANAGER or change.type == "ADDED":
            continue
        if is_deletion(change):
            return last_deletion(changes[: index + 1])
        if index and is_by_user(change) and _has_effect(ref, changes[index - 1], change):
            return change
    return None


def _has_effect(ref: Ref, before: Change, change: Change) -> bool:
    if ref.kind == k.SECRET:  # the history does not show a change of its values
        return before.revision != change.revision
    return mutable_fields(ref.kind, object_of_change(before)) != mutable_fields(
        ref.kind, object_of_change(change)
    )


def last_deletion_burst(changes: Sequence[Change], namespace: str) -> list[Change]:
    """Return the last run of deletions by one user in a namespace, from a list of all changes."""
    burst: list[Change] = []
    for change in reversed(changes):
        deletes = change.type == "DELETED" or "metadata.deletionTimestamp" in change.fields
        if change.namespace != namespace or change.owner or change.kind == "Event":
            continue
        if deletes and is_by_user(change):
            if burst and (change.user != burst[0].user or burst[0].time - change.time > BURST_S):
                break
            burst.insert(0, change)
    return burst


def check_history_current(span: Span) -> None:
    """Refuse a history that lags: the change to undo may be missing from it."""
    if span.problem:
        raise ConfigError(
            f"the history ends at {format_moment(span.until, None)}: {span.problem}. Try again when "
            "it is recorded, or name another master as the kubeconfig's server"
        )


def check_not_in_gap(ref: Ref, change: Change, span: Span) -> None:
    """Refuse a change that happened in a gap, where the state just before it is unknown."""
    for gap in span.gaps if change.found else ():
        if gap.since < change.time <= gap.until:
            verb = "deleted" if is_deletion(change) else "changed"
            raise ConfigError(
                f"{ref} was {verb} in a gap of the history, from {format_moment(gap.since, None)} to "
                f"{format_moment(gap.until, None)}: {gap.reason}. Another master may have recorded "
                f"it; --to {format_micro_time(gap.since)} gives the state before the gap"
            )
