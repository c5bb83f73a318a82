"""Validates the spec of a PersistentVolumeClaim, also in `volumeClaimTemplates`.

Source: kubernetes core `ValidatePersistentVolumeClaimSpec`.
"""

from collections.abc import Sequence
from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.formats import quantity_value
from wherry.kinds.rules.selector import validate_label_selector
from wherry.kinds.rules.validation_table import SUBDOMAIN, Required, Row, RuleTable, one_of

_MODES = ("ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod")
_CLASSIC_SOURCES = (("", "PersistentVolumeClaim"), ("snapshot.storage.k8s.io", "VolumeSnapshot"))
VOLUME_MODE: Final[Row] = ("volumeMode", one_of("Block", "Filesystem"))


def check_access_modes(path: str, modes: Sequence[str]) -> list[Cause]:
    """Check a volume's `accessModes`: known values, and ReadWriteOncePod only on its own."""
    wrong = [fields.unsupported(path, mode, _MODES) for mode in modes if mode not in _MODES]
    if "ReadWriteOncePod" in modes and len(set(modes) & set(_MODES)) > 1:
        detail = "may not use ReadWriteOncePod with other access modes"
        wrong.append(fields.forbidden(path, detail))
    return wrong


def _check_storage_request(path: str, spec: Object) -> list[Cause]:
    requests = spec.get("resources", {}).get("requests", {})
    at = f"{path}.resources[storage]"
    return check_size(at, requests["storage"]) if "storage" in requests else [fields.required(at)]


def check_size(path: str, shown: str) -> list[Cause]:
    """Require a storage size above zero."""
    if quantity_value(shown) > 0:
        return []
    return [fields.invalid(path, shown, "must be greater than zero")]


def _check_data_source(path: str, source: Object) -> list[Cause]:
    wrong = [fields.required(f"{path}.{name}") for name in ("name", "kind") if not source.get(name)]
    group = source.get("apiGroup", "")
    kind = source.get("kind", "")
    if group:
        wrong += names.check(f"{path}.apiGroup", group, names.dns1123_subdomain_errors)
    elif kind != "PersistentVolumeClaim":
        detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup"
        wrong.append(fields.invalid(path, kind, detail))
    if source.get("namespace"):
        wrong += names.check(f"{path}.namespace", source["namespace"], names.dns1123_label_errors)
    return wrong


def ignored_data_source(spec: Object, was: Object) -> dict[str, str]:
    """Return the data source fields to drop from a PVC's `spec`, each with the reason.

    A `dataSource` without `dataSourceRef` is dropped unless it names a PVC or a VolumeSnapshot. A
    `dataSourceRef` to another namespace is dropped because its feature gate is off. Sources that
    the stored spec `was` already has are kept.
    """
    ignored: dict[str, str] = {}
    if spec.get("dataSourceRef", {}).get("namespace") and "dataSourceRef" not in was:
        ignored["dataSourceRef"] = "a source in another namespace is not supported"
    source = spec.get("dataSource")
    alone = "dataSourceRef" in ignored or "dataSourceRef" not in spec
    if source is None or not alone or "dataSource" in was or "dataSourceRef" in was:
        return ignored
    if (source.get("apiGroup", ""), source.get("kind")) not in _CLASSIC_SOURCES:
        ignored["dataSource"] = (
            "it names no PersistentVolumeClaim or VolumeSnapshot; use dataSourceRef"
        )
    return ignored


def with_mirrored_data_source(spec: Object) -> Object:
    """Return a PVC's `spec` with `dataSource` and `dataSourceRef` filled in from each other.

    A provisioner may read only one of the two. A source in another namespace is not copied.
    """
    source = spec.get("dataSourceRef", spec.get("dataSource"))
    if source is None or source.get("namespace"):
        return spec
    plain = {key: value for key, value in source.items() if key != "namespace"}
    return {"dataSource": plain, "dataSourceRef": dict(plain)} | spec


def _check_data_sources_agree(path: str, spec: Object) -> list[Cause]:
    """Check that a PVC's `dataSource` and `dataSourceRef` name the same object.

    As in Kubernetes, the error quotes a field path in place of the value.
    """
    old = spec.get("dataSource")
    new = spec.get("dataSourceRef")
    if old is None or new is None:
        return []
    shown = f"{path}.dataSource"
    if new.get("namespace"):
        detail = "may not be specified when dataSourceRef.namespace is specified"
        return [fields.invalid(path, shown, detail)]
    if any(old.get(field) != new.get(field) for field in ("apiGroup", "kind", "name")):
        return [fields.invalid(path, shown, "must match dataSourceRef")]
    return []


validate_claim_spec: Final = RuleTable(
    ("accessModes", Required("at least 1 access mode is required")),
    ("selector", validate_label_selector),
    ("accessModes", check_access_modes),
    ("", _check_storage_request),
    ("storageClassName?", SUBDOMAIN),
    VOLUME_MODE,
    ("dataSource", _check_data_source),
    ("dataSourceRef", _check_data_source),
    ("", _check_data_sources_agree),
    ("volumeAttributesClassName?", SUBDOMAIN),
)
