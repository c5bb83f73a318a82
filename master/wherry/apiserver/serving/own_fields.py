"""Makes the API server the field manager of its default objects. Pure.

At the first server-side apply, the fields of an object without managers go to `before-first-apply`.
Flux takes that manager's fields over, and its next apply removes those that its manifest lacks: one
label in git would empty a ClusterRole. Earlier releases recorded no manager, so an existing
object may be at any of these stages:

    no manager              the API server gets all fields
    before-first-apply      the API server gets that manager's fields
    taken over by Flux      the API server shares those that the default object has
"""

from typing import Final

from wherry.api import Object
from wherry.api.kinds import Kind
from wherry.apiserver.apply import ManagedFieldsTracker, managed_fields
from wherry.apiserver.apply.fieldset import FieldSet, intersection, union
from wherry.apiserver.apply.managed_fields import UPDATE, FieldManager, ManagedFieldsEntry
from wherry.apiserver.apply.managed_fields_tracker import BEFORE_FIRST_APPLY

_FLUX: Final = "kustomize-controller"


def with_own_manager(
    kind: Kind, actual: Object, default: Object, manager: str, time: str
) -> Object:
    """Return `actual` with an entry of `manager`; unchanged if it has one, or a user created it."""
    own = FieldManager(manager, UPDATE, kind.api_version)
    managed = managed_fields.decode(actual["metadata"].get("managedFields") or []) or {}
    if own.identity in managed:
        return actual
    fields = {} if managed else _fields_of(kind, actual)
    for identity, entry in list(managed.items()):
        if entry.manager.name == BEFORE_FIRST_APPLY:
            fields = union(fields, managed.pop(identity).fields)
        elif entry.manager.name == _FLUX:
            fields = union(fields, intersection(entry.fields, _fields_of(kind, default)))
    if not fields:
        return actual
    managed[own.identity] = ManagedFieldsEntry(own, fields, time)
    return _with_entries(actual, managed_fields.encode(managed))


def with_own_changes(kind: Kind, old: Object, new: Object, manager: str, time: str) -> Object:
    """Return `new` with `manager` as the owner of the fields that differ from `old`."""
    tracker = ManagedFieldsTracker((kind.group, kind.version, kind.kind), manager, time)
    return _with_entries(new, tracker.fields_after_update(old, new, None))


def _fields_of(kind: Kind, obj: Object) -> FieldSet:
    tracker = ManagedFieldsTracker((kind.group, kind.version, kind.kind), "", "")
    entries = tracker.fields_after_create({k: v for k, v in obj.items() if k != "status"})
    return next((each["fieldsV1"] for each in entries), {})


def _with_entries(obj: Object, entries: list[managed_fields.Entry]) -> Object:
    return obj | {"metadata": obj["metadata"] | {"managedFields": entries}}
