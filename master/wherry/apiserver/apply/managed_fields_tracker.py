"""Updates field managers with each write, and performs server-side apply. Pure.

    write by M:  M becomes the only owner of the fields that it changed; removed ones have none
    apply by M:  M owns exactly the fields of its configuration. A field that it changes and others
                 own is a conflict; `force` takes it over. A field that it does not name any more
                 is removed, unless others own it

A manager's time changes only when the manager changed something. An object without managers (it is
older than tracking, or a client asked for that with `managedFields: [{}]`) has none until the first
apply, which ascribes the existing fields to `before-first-apply`.

Built-in objects are passed in and returned in their storage version, custom ones in the request's.
A manager's paths are those of the version that it used, so a change is worked out in each version
that has a manager:

    a applies in autoscaling/v1    owns .spec.targetCPUUtilizationPercentage
    b applies in autoscaling/v2    changes .spec.metrics, which in v1 changes a's field: a conflict
"""

from dataclasses import dataclass
from typing import Any

import msgspec
from msgspec.structs import replace

from wherry.api import Object
from wherry.apiserver.apply import last_applied, managed_fields
from wherry.apiserver.apply.custom_versions import CustomVersions
from wherry.apiserver.apply.field_diff import (
    FieldChanges,
    collapse_atomic_fields,
    configured_fields,
    diff_fields,
)
from wherry.apiserver.apply.fieldset import (
    FieldSet,
    difference,
    intersection,
    union,
    without_subtrees,
)
from wherry.apiserver.apply.managed_fields import (
    APPLY,
    UPDATE,
    FieldManager,
    Managed,
    ManagedFieldsEntry,
)
from wherry.apiserver.apply.merge import merge, prune, remove_fields, restore_nulls
from wherry.apiserver.apply.merge_strategies import MergeType, merge_type_of
from wherry.kinds.catalogue import normalize
from wherry.kinds.resource import Conversion
from wherry.kinds.schema import GVK

BEFORE_FIRST_APPLY = "before-first-apply"
_NEVER_CONVERTED: FieldSet = {"f:metadata": {"f:finalizers": {}, "f:ownerReferences": {}}}


@dataclass(frozen=True, slots=True)
class ApplyResult:
    """The result of a server-side apply: the merged object and its `managedFields`."""

    object: Object
    managed: list[managed_fields.Entry]


class ManagedFieldsTracker(msgspec.Struct, frozen=True):
    """Computes `managedFields` for the create, update or apply of one request.

    Attributes:
        gvk: The kind, in the API version of the request.
        manager: The name of the request's field manager.
        now: The time for the manager's entry, in RFC 3339.
        subresource: The subresource of the request.
        custom: The versions of a custom kind. With them, a method may raise
            `ConversionNeededError`.
        conversion: The conversion between the API versions of a kind that has two.
        unowned: Paths that the manager never owns, nor any path below them.
        has_status: The kind has the status subresource.
    """

    gvk: GVK
    manager: str
    now: str
    subresource: str = ""
    custom: CustomVersions | None = None
    conversion: Conversion | None = None
    unowned: FieldSet | None = None
    has_status: bool = False

    @property
    def _type(self) -> MergeType:
        return self.custom.type_in(self._api_version) if self.custom else merge_type_of(self.gvk)

    @property
    def _api_version(self) -> str:
        group, version, _ = self.gvk
        return f"{group}/{version}" if group else version

    def _field_manager(self, operation: str, name: str = "", *, bare: bool = False) -> FieldManager:
        subresource = "" if bare else self.subresource
        return FieldManager(name or self.manager, operation, self._api_version, subresource)

    def fields_after_create(self, obj: Object) -> list[managed_fields.Entry]:
        """Return `managedFields` for a new object: one manager that owns all its fields."""
        fields = self._changes_in_version({}, obj, self._api_version).changed
        entry = ManagedFieldsEntry(self._field_manager(UPDATE), fields, self.now)
        return managed_fields.encode({(): entry})  # type: ignore[dict-item]

    def fields_after_update(
        self, old: Object, new: Object, sent: Any
    ) -> list[managed_fields.Entry]:
        """Return the `managedFields` of an object after an update.

        Args:
            old: The stored object, with its `managedFields`.
            new: The object after the update.
            sent: The `managedFields` that the client sent. If valid they replace the stored ones,
                except in a request to a subresource.
        """
        had = old["metadata"].get("managedFields") or []
        if not self.subresource and sent is not None and sent != had:
            if managed_fields.is_reset(sent):
                return []
            if managed_fields.is_well_formed(sent):
                had = sent
        if not had:
            return []
        diff = self._changes_in_version(old, new, self._api_version)
        unchanged = not diff.changed and not diff.removed
        if unchanged and self.custom is None:
            return had
        managed = self._decode(had)
        if unchanged and managed == (managed_fields.decode(had) or {}):
            return had
        managed = _without_changed_fields(
            managed, diff, self._changes_by_other_version(managed, old, new, diff)
        )
        if diff.changed:
            me = self._field_manager(UPDATE)
            mine = managed.get(me.identity)
            fields = union(mine.fields, diff.changed) if mine else diff.changed
            managed[me.identity] = ManagedFieldsEntry(me, fields, self.now)
        return managed_fields.encode(managed_fields.cap_update_managers(managed))

    def apply(self, live: Object, config: Object, *, force: bool) -> ApplyResult:
        """Server-side apply `config` to the object `live`.

        `config` must have passed `problems`. `live` is `{"metadata": {}}` if the object does not
        exist yet.

        Raises:
            ConflictError: other managers own fields that `config` changes, and `force` is false.
        """
        typ = self._type
        managed = self._current_managers(live)
        me = self._field_manager(APPLY)
        last = managed.get(me.identity)
        fields = without_subtrees(configured_fields(config, typ), self.unowned or {})
        mine = ManagedFieldsEntry(me, fields, last.time if last else "")
        managed[me.identity] = mine
        shown = self._to_served_version(live, self._api_version)
        merged = merge(shown, config, typ)
        if last is not None and self.custom is not None:
            pruned = self.custom.prune(merged, last, managed.values())
            if pruned is not merged:
                merged = restore_nulls(pruned, config, typ)
        elif last is not None:
            owned: FieldSet = {}
            for each in managed.values():
                owned = union(owned, self._convert_field_set(each, live))
            merged = prune(merged, self._convert_field_set(last, live), owned, typ)
        diff = self._ownable_changes(diff_fields(shown, merged, typ, exact=self.custom is not None))
        merged = self._to_storage_version(merged, self._api_version)
        others = {i: o for i, o in managed.items() if i != me.identity}
        elsewhere = self._changes_by_other_version(others, live, merged, diff)
        if not force:
            self._check_conflicts(others, diff, elsewhere, shown)
        touched = diff.changed or diff.removed
        after = _without_changed_fields(others, diff, elsewhere) if touched else others
        if touched or last is None or last.fields != mine.fields:
            mine = replace(mine, time=self.now)
        after[me.identity] = mine
        if self._is_kubectl and last_applied.last_applied_annotation(live):
            merged = last_applied.with_last_applied(merged, config)
        return ApplyResult(merged, managed_fields.encode(after))

    @property
    def _is_kubectl(self) -> bool:
        return self.manager == last_applied.KUBECTL and not self.subresource

    def _decode(self, entries: list[managed_fields.Entry]) -> Managed:
        """Parse `managedFields`, which may be older than the schema of a custom kind."""
        managed = managed_fields.decode(entries) or {}
        if self.custom is not None:
            for identity, owned in managed.items():
                typ = self.custom.type_in(owned.manager.api_version)
                managed[identity] = replace(owned, fields=collapse_atomic_fields(owned.fields, typ))
        return managed

    def _current_managers(self, live: Object) -> Managed:
        managed = self._decode(live["metadata"].get("managedFields") or [])
        if managed or not live["metadata"]:
            return managed
        before = self._changes_in_version({}, live, self._api_version).changed
        of_custom_status = self.custom is not None and self.subresource == "status"
        if of_custom_status:
            before = without_subtrees(before, {"f:metadata": {}, "f:spec": {}})
        elif self.has_status and not self.subresource:
            before = without_subtrees(before, {"f:status": {}})
        first = self._field_manager(UPDATE, BEFORE_FIRST_APPLY, bare=not of_custom_status)
        return {first.identity: ManagedFieldsEntry(first, before, self.now)} if before else {}

    def _check_conflicts(
        self, others: Managed, diff: FieldChanges, elsewhere: dict[str, FieldChanges], live: Object
    ) -> None:
        if not diff.changed:
            return
        allowed: FieldSet = {}
        if self._is_kubectl and last_applied.last_applied_annotation(live):
            allowed = last_applied.unchanged_last_applied_fields(live, self._type)
        found = []
        for owned in others.values():
            changed = elsewhere.get(owned.manager.api_version, diff).changed
            both = difference(intersection(owned.fields, changed), allowed)
            if both:
                found.append(replace(owned, fields=both))
        if found:
            raise managed_fields.apply_conflict_error(found)

    def _ownable_changes(self, diff: FieldChanges) -> FieldChanges:
        if self.unowned is None:
            return diff
        return FieldChanges(
            *(without_subtrees(each, self.unowned) for each in (diff.changed, diff.removed))
        )

    # -- versions ---------------------------------------------------------------------------

    def _changes_in_version(self, old: Object, new: Object, version: str) -> FieldChanges:
        """Return the fields that differ between two stored objects, as seen in `version`."""
        if self.conversion is not None:
            old = self._to_served_version(old, version)
            new = self._to_served_version(new, version)
        elif self.custom is not None:
            old = self.custom.convert(old, version)
            new = self.custom.convert(new, version)
        diff = diff_fields(old, new, self._type_in_version(version), exact=self.custom is not None)
        return self._ownable_changes(diff)

    def _changes_by_other_version(
        self, managed: Managed, old: Object, new: Object, diff: FieldChanges
    ) -> dict[str, FieldChanges]:
        """Return the changed fields in each other API version that a manager has used.

        The result is keyed by apiVersion, and is empty if `diff`, the change in the request's
        version, holds for all.
        """
        if self.conversion is None and (self.custom is None or _is_same_in_all_versions(diff)):
            return {}
        versions = {owned.manager.api_version for owned in managed.values()} - {self._api_version}
        return {
            version: self._changes_in_version(old, new, version) for version in sorted(versions)
        }

    def _convert_field_set(self, owned: ManagedFieldsEntry, live: Object) -> FieldSet:
        """Convert a manager's field set to the request's API version.

        The fields are removed from `live`, and the result is compared with `live` in that version.
        """
        version = owned.manager.api_version
        if self.conversion is None or version == self._api_version:
            return owned.fields
        rest = remove_fields(
            self._to_served_version(live, version), owned.fields, self._type_in_version(version)
        )
        diff = self._changes_in_version(
            live, self._to_storage_version(rest, version), self._api_version
        )
        return union(diff.changed, diff.removed)

    def _type_in_version(self, version: str) -> MergeType:
        if self.custom is not None:
            return self.custom.type_in(version)
        if self.conversion is None:
            return self._type
        shown = self.conversion.kind
        kind = shown if version == shown.api_version else self.conversion.stored
        return merge_type_of((kind.group, kind.version, kind.kind))

    def _to_served_version(self, obj: Object, version: str) -> Object:
        if self.conversion is None or version != self.conversion.kind.api_version:
            return obj
        shown = self.conversion.to_served_object(obj)
        return {name: value for name, value in shown.items() if name != "status" or name in obj}

    def _to_storage_version(self, obj: Object, version: str) -> Object:
        if self.conversion is None or version != self.conversion.kind.api_version:
            return obj
        return self.conversion.to_stored_object(normalize(self.conversion.kind, obj, "Ignore")[0])


def _is_same_in_all_versions(diff: FieldChanges) -> bool:
    """Tell whether a write changes only metadata that no conversion webhook may change."""
    return not without_subtrees(union(diff.changed, diff.removed), _NEVER_CONVERTED)


def _without_changed_fields(
    managed: Managed, diff: FieldChanges, elsewhere: dict[str, FieldChanges]
) -> Managed:
    """Return the managers without the changed and removed fields; empty managers are dropped.

    `elsewhere` has the same change in other API versions, for the managers that used those.
    """
    out: Managed = {}
    fields = union(diff.changed, diff.removed)
    for identity, owned in managed.items():
        other = elsewhere.get(owned.manager.api_version)
        left = difference(owned.fields, union(other.changed, other.removed) if other else fields)
        if left is owned.fields:
            out[identity] = owned
        elif left:
            out[identity] = replace(owned, fields=left)
    return out
