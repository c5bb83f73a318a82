"""Updates field managers with each write, and performs server-side apply. Pure.

    write by M:  M becomes the only owner of the fields that it changed; removed ones have none
    apply by M:  M owns exactly the fields of its configuration. A field that it changes and others
                 own is a conflict; `force` takes it over. A field that it does not name any more
                 is removed, unless others own it

A manager's time changes only when the manager changed something. An object without managers (it is
older than tracking, or a client asked for that with `managedFields: [{}]`) has none until the first
apply, which ascribes the existing fields to `before-first-apply`.

Objects are passed in and returned in their storage version. A manager's paths are those of the
version that it used, so a change is worked out in each version that has a manager:

    a applies in autoscaling/v1    owns .spec.targetCPUUtilizationPercentage
    b applies in autoscaling/v2    changes .spec.metrics, which in v1 changes a's field: a conflict
"""

from dataclasses import dataclass
from typing import Any

import msgspec
from msgspec.structs import replace

from wherry.api import Object
from wherry.apiserver.apply import entries, upgrade
from wherry.apiserver.apply.entries import APPLY, UPDATE, Managed, Manager, Owned
from wherry.apiserver.apply.fieldset import FieldSet, difference, intersection, union, without_trees
from wherry.apiserver.apply.merge import merge, prune, remove
from wherry.apiserver.apply.types import Type, type_of
from wherry.apiserver.apply.walk import Changes, changes, configured
from wherry.kinds.catalogue import normalize
from wherry.kinds.custom.version import CustomVersion
from wherry.kinds.resource import Conversion
from wherry.kinds.schema import GVK

BEFORE_FIRST_APPLY = "before-first-apply"


@dataclass(frozen=True, slots=True)
class Applied:
    """The result of a server-side apply: the merged object and its `managedFields`."""

    object: Object
    managed: list[entries.Entry]


class Tracker(msgspec.Struct, frozen=True):
    """Computes `managedFields` for the create, update or apply of one request.

    Attributes:
        gvk: The kind, in the API version of the request.
        manager: The name of the request's field manager.
        now: The time for the manager's entry, in RFC 3339.
        subresource: The subresource of the request.
        custom: The schema, if the kind is a custom resource.
        conversion: The conversion between the API versions of a kind that has two.
        unowned: Paths that the manager never owns, nor any path below them.
    """

    gvk: GVK
    manager: str
    now: str
    subresource: str = ""
    custom: CustomVersion | None = None
    conversion: Conversion | None = None
    unowned: FieldSet | None = None

    @property
    def _type(self) -> Type:
        return type_of(self.gvk, self.custom)

    @property
    def _version(self) -> str:
        group, version, _ = self.gvk
        return f"{group}/{version}" if group else version

    def _manager(self, operation: str, name: str = "", *, bare: bool = False) -> Manager:
        subresource = "" if bare else self.subresource
        return Manager(name or self.manager, operation, self._version, subresource)

    def created(self, obj: Object) -> list[entries.Entry]:
        """Return `managedFields` for a new object: one manager that owns all its fields."""
        fields = self._changes({}, obj, self._version).changed
        return entries.encode({(): Owned(self._manager(UPDATE), fields, self.now)})  # type: ignore[dict-item]

    def updated(self, old: Object, new: Object, sent: Any) -> list[entries.Entry]:
        """Return the `managedFields` of an object after an update.

        Args:
            old: The stored object, with its `managedFields`.
            new: The object after the update.
            sent: The `managedFields` that the client sent. If valid they replace the stored ones,
                except in a request to a subresource.
        """
        had = old["metadata"].get("managedFields") or []
        if not self.subresource and sent is not None and sent != had:
            if entries.is_reset(sent):
                return []
            if entries.valid(sent):
                had = sent
        if not had:
            return []
        diff = self._changes(old, new, self._version)
        if not diff.changed and not diff.removed:
            return had
        managed = entries.decode(had) or {}
        managed = _without(managed, diff, self._in_other_version(managed, old, new))
        if diff.changed:
            me = self._manager(UPDATE)
            mine = managed.get(me.identity)
            fields = union(mine.fields, diff.changed) if mine else diff.changed
            managed[me.identity] = Owned(me, fields, self.now)
        return entries.encode(entries.cap(managed))

    def apply(self, live: Object, config: Object, *, force: bool) -> Applied:
        """Server-side apply `config` to the object `live`.

        `config` must have passed `problems`. `live` is `{"metadata": {}}` if the object does not
        exist yet.

        Raises:
            ConflictError: other managers own fields that `config` changes, and `force` is false.
        """
        typ = self._type
        managed = self._managed(live)
        me = self._manager(APPLY)
        last = managed.get(me.identity)
        fields = without_trees(configured(config, typ), self.unowned or {})
        mine = Owned(me, fields, last.time if last else "")
        managed[me.identity] = mine
        shown = self._shown(live, self._version)
        merged = merge(shown, config, typ)
        if last is not None:
            owned: FieldSet = {}
            for each in managed.values():
                owned = union(owned, self._converted(each, live))
            merged = prune(merged, self._converted(last, live), owned, typ)
        diff = self._ownable(changes(shown, merged, typ, exact=self.custom is not None))
        merged = self._stored(merged, self._version)
        others = {i: o for i, o in managed.items() if i != me.identity}
        elsewhere = self._in_other_version(others, live, merged)
        if not force:
            self._check_conflicts(others, diff, elsewhere, shown)
        touched = diff.changed or diff.removed
        after = _without(others, diff, elsewhere) if touched else others
        if touched or last is None or last.fields != mine.fields:
            mine = replace(mine, time=self.now)
        after[me.identity] = mine
        if self._is_kubectl and upgrade.last_applied(live):
            merged = upgrade.with_last_applied(merged, config)
        return Applied(merged, entries.encode(after))

    @property
    def _is_kubectl(self) -> bool:
        return self.manager == upgrade.KUBECTL and not self.subresource

    def _managed(self, live: Object) -> Managed:
        managed = entries.decode(live["metadata"].get("managedFields") or []) or {}
        if not managed:
            before = self._changes({}, live, self._version).changed if live["metadata"] else {}
            if before:
                first = self._manager(UPDATE, BEFORE_FIRST_APPLY, bare=True)
                managed[first.identity] = Owned(first, before, self.now)
        return managed

    def _check_conflicts(
        self, others: Managed, diff: Changes, elsewhere: dict[str, Changes], live: Object
    ) -> None:
        if not diff.changed:
            return
        allowed: FieldSet = {}
        if self._is_kubectl and upgrade.last_applied(live):
            allowed = upgrade.unchanged_since(live, self._type)
        found = []
        for owned in others.values():
            changed = elsewhere.get(owned.manager.api_version, diff).changed
            both = difference(intersection(owned.fields, changed), allowed)
            if both:
                found.append(replace(owned, fields=both))
        if found:
            raise entries.conflict(found)

    def _ownable(self, diff: Changes) -> Changes:
        if self.unowned is None:
            return diff
        return Changes(
            *(without_trees(each, self.unowned) for each in (diff.changed, diff.removed))
        )

    # -- versions ---------------------------------------------------------------------------

    def _changes(self, old: Object, new: Object, version: str) -> Changes:
        """Return the fields that differ between two stored objects, as seen in `version`."""
        if self.conversion is not None:
            old, new = self._shown(old, version), self._shown(new, version)
        diff = changes(old, new, self._type_in(version), exact=self.custom is not None)
        return self._ownable(diff)

    def _in_other_version(self, managed: Managed, old: Object, new: Object) -> dict[str, Changes]:
        """Return the changed fields in each other API version that a manager has used.

        The result is keyed by apiVersion, and is empty for a kind with only one version.
        """
        if self.conversion is None:
            return {}
        versions = {owned.manager.api_version for owned in managed.values()} - {self._version}
        return {version: self._changes(old, new, version) for version in versions}

    def _converted(self, owned: Owned, live: Object) -> FieldSet:
        """Convert a manager's field set to the request's API version.

        The fields are removed from `live`, and the result is compared with `live` in that version.
        """
        version = owned.manager.api_version
        if self.conversion is None or version == self._version:
            return owned.fields
        rest = remove(self._shown(live, version), owned.fields, self._type_in(version))
        diff = self._changes(live, self._stored(rest, version), self._version)
        return union(diff.changed, diff.removed)

    def _type_in(self, version: str) -> Type:
        if self.conversion is None:
            return self._type
        shown = self.conversion.kind
        kind = shown if version == shown.api_version else self.conversion.stored
        return type_of((kind.group, kind.version, kind.kind))

    def _shown(self, obj: Object, version: str) -> Object:
        if self.conversion is None or version != self.conversion.kind.api_version:
            return obj
        shown = self.conversion.shown_object(obj)
        return {name: value for name, value in shown.items() if name != "status" or name in obj}

    def _stored(self, obj: Object, version: str) -> Object:
        if self.conversion is None or version != self.conversion.kind.api_version:
            return obj
        return self.conversion.stored_object(normalize(self.conversion.kind, obj, "Ignore")[0])


def _without(managed: Managed, diff: Changes, elsewhere: dict[str, Changes]) -> Managed:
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
