"""PersistentVolumeClaim specs, also in templates: core `ValidatePersistentVolumeClaimSpec`."""

from collections.abc import Sequence
from typing import Any, Final

from wherry.api.errors import Cause
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.formats import amount_of
from wherry.kinds.rules.selector import validate_label_selector
from wherry.kinds.rules.table import SUBDOMAIN, Required, Row, Rules, one_of

Object = dict[str, Any]
_MODES = ("ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod")
VOLUME_MODE: Final[Row] = ("volumeMode", one_of("Block", "Filesystem"))


def check_access_modes(path: str, modes: Sequence[str]) -> list[Cause]:
    """Check the access modes."""
    wrong = [fields.unsupported(path, mode, _MODES) for mode in modes if mode not in _MODES]
    if "ReadWriteOncePod" in modes and len(set(modes) & set(_MODES)) > 1:
        detail = "may not use ReadWriteOncePod with other access modes"
        wrong.append(fields.forbidden(path, detail))
    return wrong


def _requested(path: str, spec: Object) -> list[Cause]:
    requests, at = spec.get("resources", {}).get("requests", {}), f"{path}.resources[storage]"
    return check_size(at, requests["storage"]) if "storage" in requests else [fields.required(at)]


def check_size(path: str, shown: str) -> list[Cause]:
    """Check that there is any storage at all."""
    if amount_of(shown) > 0:
        return []
    return [fields.invalid(path, shown, "must be greater than zero")]


def _source(path: str, source: Object) -> list[Cause]:
    wrong = [fields.required(f"{path}.{name}") for name in ("name", "kind") if not source.get(name)]
    group, kind = source.get("apiGroup", ""), source.get("kind", "")
    if group:
        wrong += names.check(f"{path}.apiGroup", group, names.dns1123_subdomain)
    elif kind != "PersistentVolumeClaim":
        detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup"
        wrong.append(fields.invalid(path, kind, detail))
    if source.get("namespace"):
        wrong += names.check(f"{path}.namespace", source["namespace"], names.dns1123_label)
    return wrong


def mirror_data_source(spec: Object) -> None:
    """Copy `dataSource` and `dataSourceRef` to each other; a provisioner may read only one."""
    source = spec.get("dataSourceRef") or spec.get("dataSource")
    if source and not source.get("namespace") and not _source("", source):
        for field in ("dataSource", "dataSourceRef"):
            spec.setdefault(field, {key: source[key] for key in source if key != "namespace"})


def _same_source(path: str, spec: Object) -> list[Cause]:
    """Check that `dataSource` and `dataSourceRef` agree; upstream shows a path as the value."""
    old, new = spec.get("dataSource"), spec.get("dataSourceRef")
    if old is None or new is None:
        return []
    shown = f"{path}.dataSource"
    if new.get("namespace"):
        detail = "may not be specified when dataSourceRef.namespace is specified"
        return [fields.invalid(path, shown, detail)]
    if any(old.get(field) != new.get(field) for field in ("apiGroup", "kind", "name")):
        return [fields.invalid(path, shown, "must match dataSourceRef")]
    return []


validate_claim_spec: Final = Rules(
    ("accessModes", Required("at least 1 access mode is required")),
    ("selector", validate_label_selector),
    ("accessModes", check_access_modes),
    ("", _requested),
    ("storageClassName?", SUBDOMAIN),
    VOLUME_MODE,
    ("dataSource", _source),
    ("dataSourceRef", _source),
    ("", _same_source),
    ("volumeAttributesClassName?", SUBDOMAIN),
)
