"""Entries of `metadata.managedFields`: reading, writing, limits, and names in conflicts."""

from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec
import orjson

from wherry.api.errors import Cause, ConflictError
from wherry.apiserver.apply.fieldset import (
    FieldSet,
    format_path,
    is_valid,
    iter_paths,
    union,
)

APPLY: Final = "Apply"
UPDATE: Final = "Update"
MAX_UPDATERS: Final = 10
ANCIENT: Final = "ancient-changes"
"""The field manager into which the oldest managers are merged when there are too many."""

Entry = dict[str, Any]


class FieldManager(msgspec.Struct, frozen=True):
    """A field manager: name, operation (Apply or Update), API version and subresource.

    An Apply manager has the same identity in every API version.
    """

    name: str
    operation: str
    api_version: str
    subresource: str = ""

    @property
    def identity(self) -> tuple[str, str, str, str]:
        """Return the manager's key: (name, operation, API version or "", subresource).

        The API version is "" for the operation Apply.
        """
        version = "" if self.operation == APPLY else self.api_version
        return (self.name, self.operation, version, self.subresource)


class ManagedFieldsEntry(msgspec.Struct, frozen=True):
    """A `managedFields` entry: a manager, its fields, and its time (RFC 3339, "" if unknown)."""

    manager: FieldManager
    fields: FieldSet
    time: str = ""


Managed = dict[tuple[str, str, str, str], ManagedFieldsEntry]


def decode(entries: Any) -> Managed | None:
    """Parse `managedFields` into entries by manager identity; None if it is malformed."""
    if not isinstance(entries, list):
        return None
    out: Managed = {}
    for entry in entries:
        owned = _parse_entry(entry)
        if owned is None:
            return None
        out[owned.manager.identity] = owned
    return out


def _parse_entry(entry: Any) -> ManagedFieldsEntry | None:
    if not isinstance(entry, dict) or entry.get("operation") not in (APPLY, UPDATE):
        return None
    fields = entry.get("fieldsV1") or {}
    if entry.get("fieldsType", "FieldsV1") != "FieldsV1" or not entry.get("apiVersion"):
        return None
    manager = FieldManager(
        entry.get("manager") or "",
        entry["operation"],
        entry["apiVersion"],
        entry.get("subresource") or "",
    )
    return ManagedFieldsEntry(manager, fields, entry.get("time") or "")


def is_well_formed(entries: Any) -> bool:
    """Tell whether the `managedFields` that a client sent are well-formed and not empty."""
    found = decode(entries)
    return bool(found) and all(is_valid(owned.fields) for owned in (found or {}).values())


def is_reset(entries: Any) -> bool:
    """Tell whether `managedFields` is `[{}]`, by which a client clears all managers."""
    return bool(entries == [{}])


def encode(managed: Managed) -> list[Entry]:
    """Encode `managedFields`: Apply entries first, then ordered by time and name.

    Managers that own no fields are left out.
    """
    ordered = sorted(
        (owned for owned in managed.values() if owned.fields),
        key=lambda o: (o.manager.operation, o.time, o.manager.identity),
    )
    return [_encode_entry(owned) for owned in ordered]


def _encode_entry(owned: ManagedFieldsEntry) -> Entry:
    manager = owned.manager
    entry: Entry = {
        "manager": manager.name,
        "operation": manager.operation,
        "apiVersion": manager.api_version,
    }
    if owned.time:
        entry["time"] = owned.time
    entry["fieldsType"] = "FieldsV1"
    # Go clients compare these as bytes, and their conversions sort the keys.
    entry["fieldsV1"] = orjson.loads(orjson.dumps(owned.fields, option=orjson.OPT_SORT_KEYS))
    if manager.subresource:
        entry["subresource"] = manager.subresource
    return entry


def cap_update_managers(managed: Managed) -> Managed:
    """Merge the oldest Update managers into `ancient-changes` until `MAX_UPDATERS` remain.

    Only managers of the same API version are merged.
    """
    updaters = [o for o in managed.values() if o.manager.operation == UPDATE and o.fields]
    surplus = len(updaters) - MAX_UPDATERS
    if surplus <= 0:
        return managed
    out = dict(managed)
    firsts: dict[str, ManagedFieldsEntry] = {}
    for owned in sorted(updaters, key=lambda o: (o.time, o.manager.identity)):
        version = owned.manager.api_version
        first = firsts.get(version)
        if first is None:
            firsts[version] = owned
            continue
        bucket = FieldManager(ANCIENT, UPDATE, version)
        if owned.manager == bucket:
            continue  # what was ancient before is in it already
        fields = union(first.fields, owned.fields)
        for gone in (first, owned):
            out.pop(gone.manager.identity, None)
        if (before := out.get(bucket.identity)) is not None:
            fields = union(before.fields, fields)
        firsts[version] = out[bucket.identity] = ManagedFieldsEntry(bucket, fields, owned.time)
        surplus -= 1
        if surplus == 0:
            break
    return out


MAX_CONFLICTS = 100
"""The most conflicting fields that a refused apply lists; the rest are only counted."""


def apply_conflict_error(conflicts: Sequence[ManagedFieldsEntry]) -> ConflictError:
    """Return the 409 for a server-side apply, listing the fields that other managers own."""
    found = sorted(
        (_describe_manager(owned.manager), format_path(path))
        for owned in conflicts
        for path in iter_paths(owned.fields)
    )
    count = len(found)
    found = found[:MAX_CONFLICTS]
    causes = [Cause("FieldManagerConflict", f"conflict with {who}", path) for who, path in found]
    if count == 1:
        who, path = found[0]
        why = f"Apply failed with 1 conflict: conflict with {who}: {path}"
    else:
        by_manager = "\n".join(
            _format_manager_conflicts(who, found) for who in _unique(who for who, _ in found)
        )
        why = f"Apply failed with {count} conflicts: {by_manager}"
        why += f"\nand {count - len(found)} more" if count > len(found) else ""
    return ConflictError(why, causes=causes)


def _format_manager_conflicts(who: str, found: Iterable[tuple[str, str]]) -> str:
    lines = [f"- {path}" for other, path in found if other == who]
    return "\n".join([f"conflicts with {who}:", *lines])


def _unique(names: Iterable[str]) -> list[str]:
    return list(dict.fromkeys(names))


def _describe_manager(manager: FieldManager) -> str:
    who = f'"{manager.name}"'
    if manager.subresource:
        who += f' with subresource "{manager.subresource}"'
    if manager.operation == UPDATE:
        who += f" using {manager.api_version}"
    return who
