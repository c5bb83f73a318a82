"""Finds the change that `wherry undo` takes back, and checks that the history can serve. Pure.

The command's own writes carry the field manager `wherry-undo`, and are passed over. So a second run
chooses the same change as the first, and completes it:

    03:00  changed by alice
    03:10  deleted by bob              <- both runs go back to just before this
    03:20  created by alice (wherry-undo)

Writes with `--to` have another manager. They count as a user's change, which can be taken back.
"""

import re
from collections.abc import Collection, Iterable, Sequence
from itertools import dropwhile, pairwise
from typing import Final, Literal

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
from wherry.undo.user_written_fields import lasting_finalizers, mutable_fields

MANAGER: Final = "wherry-undo"
MANAGER_WITH_TIME: Final = "wherry-undo-to"
BURST_S: Final = 60.0
"""Deletions that are no further apart count as one mistake."""
_PANIC_S: Final = 3600.0
_HELM_RECORD_PREFIX: Final = "sh.helm.release.v1."
_DEPLOYERS: Final = ("deploy", "helm")
"""The field managers of the manifests directory and the add-on `helm`, which write for a user."""
_BY_HAND: Final = ("kubectl", "wherry", "k9s")
_WITH_DATA: Final = (k.SECRET.kind, k.PERSISTENT_VOLUME_CLAIM.kind)
_OF_A_REPLACEMENT: Final = ("metadata.ownerReferences", "metadata.finalizers", "metadata.deletion")
_BUILT_IN_VERSIONS: Final = frozenset(kind.api_version for kind in k.KINDS)
Rewrite = Literal["created", "changed", "deleted"]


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
    operators = _operators(changes)
    begun_by = {e.uid: e.manager for e in reversed(changes) if begins_deletion(e)}
    for index in reversed(range(len(changes))):
        change = changes[index]
        if change.manager == MANAGER or change.type == "ADDED":
            continue
        if is_deletion(change):
            if begun_by.get(change.uid) != MANAGER:
                return last_deletion(changes[: index + 1])
        elif index and is_by_user(change) and not _is_bookkeeping(change, operators):
            before = changes[index - 1]
            if _has_effect(ref, before, change) or removed_finalizers(before, change):
                return change
    return None


def reverted_edit(ref: Ref, changes: Sequence[Change], last: Change) -> Change | None:
    """Return the user's edit that `last` has taken back by hand, at most `_PANIC_S` later."""
    index = changes.index(last)
    earlier = change_to_undo(ref, changes[:index])
    if earlier is None or is_deletion(earlier) or is_deletion(last):
        return None
    original = object_of_change(changes[changes.index(earlier) - 1])
    is_reverted = original.get("spec") == object_of_change(last).get("spec")
    is_recent = last.time - earlier.time <= _PANIC_S
    return earlier if is_reverted and is_recent and _edits_spec(earlier) else None


def _edits_spec(change: Change) -> bool:
    return any(each.startswith("spec") for each in change.fields)


def has_name_part(name: str, part: str) -> bool:
    """Tell whether `name` has `part` between `-` or `.`, as `data-pg-0` has `pg`."""
    return re.search(rf"(^|[-.]){re.escape(part)}($|[-.])", name) is not None


def deletes_claim_of(change: Change, owner_name: str) -> bool:
    """Tell whether a user or an operator deletes a PVC that carries an object's name."""
    is_claim = change.kind == k.PERSISTENT_VOLUME_CLAIM.kind
    is_named = has_name_part(change.name, owner_name)
    return is_claim and is_named and begins_deletion(change) and is_by_user(change)


def _operators(changes: Sequence[Change]) -> set[tuple[str, str]]:
    """Return user and field manager of the programs that look after an object.

    They write its status, add a finalizer, or have created it for an owner.
    """
    found = [e for e in changes if e.subresource == "status" or (e.type == "ADDED" and e.owner)]
    for before, change in pairwise(changes):
        if "metadata.finalizers" in change.fields and removed_finalizers(change, before):
            found.append(change)
    deployers = {(e.user, e.manager) for e in changes if e.type == "ADDED" and not e.owner}
    return {(e.user, e.manager) for e in found if not e.manager.startswith(_BY_HAND)} - deployers


def _is_bookkeeping(change: Change, operators: Collection[tuple[str, str]]) -> bool:
    """Tell whether an operator has only noted something in an object's metadata."""
    if change.kind == k.SECRET.kind or not change.fields:  # its values may have changed too
        return False
    if not all(each.startswith(("metadata.", "status")) for each in change.fields):
        return False
    return (change.user, change.manager) in operators or change.manager == "kopf"


def _has_effect(ref: Ref, before: Change, change: Change) -> bool:
    if ref.kind == k.SECRET:  # the history does not show a change of its values
        return before.revision != change.revision
    return mutable_fields(ref.kind, object_of_change(before)) != mutable_fields(
        ref.kind, object_of_change(change)
    )


def removed_finalizers(before: Change, change: Change) -> list[str]:
    """Return the finalizers that an object had after `before`, and lacks after `change`."""
    left = lasting_finalizers(object_of_change(change))
    return [each for each in lasting_finalizers(object_of_change(before)) if each not in left]


def passed_over(ref: Ref, changes: Sequence[Change], cause: Change) -> list[Change]:
    """Return the changes by controllers and operators that follow the one which is taken back."""
    return [
        change
        for before, change in pairwise(changes)
        if change.time > cause.time and change.type == "MODIFIED" and change.manager != MANAGER
        if not is_deletion(change) and _has_effect(ref, before, change)
    ]


def rewritten_how(changes: Iterable[Change]) -> Rewrite | None:
    """Tell from an object's changes since its deletion what others have made of it.

    `created` means that git, an operator or a person was there before any undo.
    """
    state: Rewrite | Literal["restored"] | None = None
    for change in dropwhile(lambda each: each.type != "ADDED", changes):
        if change.manager == MANAGER:
            if change.type == "DELETED":
                state = None
            elif not change.fields or not all(
                each.startswith(_OF_A_REPLACEMENT) for each in change.fields
            ):
                state = "restored"
        elif change.type == "ADDED" and state is None:
            state = "created" if is_by_user(change) else None
        elif change.type == "DELETED":
            state = None if state == "created" and change.kind in _WITH_DATA else "deleted"
        elif is_by_user(change) and state != "created" and not begins_deletion(change):
            state = "changed"
    return None if state == "restored" else state


def begins_deletion(change: Change) -> bool:
    """Tell whether a change deletes an object, or marks it for deletion; it needs no object."""
    return change.type == "DELETED" or "metadata.deletionTimestamp" in change.fields


def may_be_prune(change: Change) -> bool:
    """Tell whether a program that is not Wherry's own has made a change."""
    return is_by_user(change) and not change.manager.startswith(_BY_HAND)


def deletions_around(deletion: Change, changes: Sequence[Change]) -> list[Change]:
    """Return the requests in a list of all changes by which users began other deletions.

    An object that was created again before `deletion` was replaced on purpose, and is left out.
    """
    first: dict[tuple[str, str, str], Change] = {}
    for change in changes:
        key = change.kind, change.namespace, change.name
        if change.type == "ADDED" and change.time < deletion.time:
            first.pop(key, None)
        elif begins_deletion(change):
            first.setdefault(key, change)
    found = (each for each in first.values() if each.uid != deletion.uid and is_by_user(each))
    return sorted(found, key=lambda each: each.time)


def burst_around(deletion: Change, others: Sequence[Change]) -> list[Change]:
    """Return `deletion` among those of `others` that no pause of `BURST_S` separates from it."""
    burst: list[Change] = []
    for change in sorted([deletion, *others], key=lambda each: each.time):
        if burst and change.time - burst[-1].time > BURST_S:
            if change.time > deletion.time:
                break
            burst = []
        burst.append(change)
    return burst


def last_deletion_burst(changes: Sequence[Change], namespace: str) -> list[Change]:
    """Return the last run of deletions by one user in a namespace, from a list of all changes.

    The run also takes in the deletion of a custom object after which a program has cleaned up, and
    the edit with which the deletions began.
    """
    burst: list[Change] = []
    for change in reversed(changes):
        if change.namespace != namespace or change.owner or change.kind == "Event":
            continue
        if burst and _has_begun(change, burst):
            burst.insert(0, change)
        elif begins_deletion(change) and is_by_user(change):
            if burst and burst[0].time - change.time > BURST_S:
                break
            if burst and change.user != burst[0].user:
                is_custom = change.api_version not in _BUILT_IN_VERSIONS
                if not (is_custom and may_be_prune(burst[0])):
                    break
            burst.insert(0, change)
    return burst


def deletions_after_undo(changes: Sequence[Change], namespace: str) -> list[Change]:
    """Return the last run of deletions in a namespace, unless an undo has written there since."""
    burst = last_deletion_burst(changes, namespace)
    undone_at = (each.time for each in changes if each.manager.startswith(MANAGER))
    return burst if burst and burst[-1].time > max(undone_at, default=0.0) else []


def _has_begun(change: Change, burst: Sequence[Change]) -> bool:
    """Tell whether the deletions of `burst` follow from an edit just before them.

    An operator deletes PVCs when its object is scaled down. `helm uninstall` first marks its record
    of the release, which would otherwise come back as `uninstalling`.
    """
    is_edit = change.type == "MODIFIED" and not begins_deletion(change) and is_by_user(change)
    if not is_edit or not begins_deletion(burst[0]) or burst[0].time - change.time > BURST_S:
        return False
    if change.kind == k.SECRET.kind and change.name.startswith(_HELM_RECORD_PREFIX):
        return any(each.uid == change.uid for each in burst)
    is_custom = change.api_version not in _BUILT_IN_VERSIONS
    return (
        is_custom and _edits_spec(change) and any(deletes_claim_of(e, change.name) for e in burst)
    )


def check_history_current(span: Span) -> None:
    """Refuse a history that lags: the change to undo may be missing from it."""
    if span.problem:
        raise ConfigError(
            f"the history ends at {format_moment(span.until, None)}: {span.problem}. Try again "
            "when it is recorded, or name another master as the kubeconfig's server"
        )


def check_not_in_gap(ref: Ref, change: Change, span: Span) -> None:
    """Refuse a change that happened in a gap, where the state just before it is unknown."""
    for gap in span.gaps if change.found else ():
        if gap.since < change.time <= gap.until:
            verb = "deleted" if is_deletion(change) else "changed"
            raise ConfigError(
                f"{ref} was {verb} in a gap of the history, from {format_moment(gap.since, None)} "
                f"to {format_moment(gap.until, None)}: {gap.reason}. Another master may have "
                f"recorded it; --to {format_micro_time(gap.since)} gives the state before the gap"
            )
