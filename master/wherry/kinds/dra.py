"""Dynamic resource allocation: ResourceClaim and its template, DeviceClass, ResourceSlice."""

from typing import ClassVar

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.columns import UNSET, Obj, build_columns
from wherry.kinds.pod.resources import is_extended_resource
from wherry.kinds.resource import STATUS, Resource
from wherry.kinds.resource_claim_spec import (
    CLAIM,
    CONFIGURATION,
    SELECTORS,
    validate_claim,
)
from wherry.kinds.resource_claim_status import drop_deallocated, validate_claim_status
from wherry.kinds.resource_slice_spec import validate_slice
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.defaulting import Defaults
from wherry.kinds.rules.validation_table import STRUCT, MaxItems, RuleTable
from wherry.kinds.strategy import Strategy

_CLAIM = Defaults(within={"spec": CLAIM})


class ResourceClaimStrategy(Strategy):
    """Defaults and validates a ResourceClaim, whose spec is immutable."""

    status_metadata = ()
    first_status: ClassVar[Object] = {}
    defaults = _CLAIM
    fixed = ("spec",)

    def validate_create(self, obj: Object) -> list[Cause]:
        return validate_claim("spec", obj.get("spec", {}))

    def prepare_status(self, new: Object, old: Object) -> None:
        """Drop the entries of a ResourceClaim's `status.devices` that are no longer allocated."""
        drop_deallocated(new, old)

    def validate_status(self, new: Object, old: Object) -> list[Cause]:
        return validate_claim_status(new, old)


class ResourceClaimTemplateStrategy(Strategy):
    """Validates a ResourceClaimTemplate, whose spec is immutable."""

    defaults = Defaults(within={"spec": _CLAIM})
    fixed = ("spec",)

    def validate_create(self, obj: Object) -> list[Cause]:
        """Check the template's claim spec; its metadata may have only labels and annotations."""
        spec = obj.get("spec", {})
        meta = spec.get("metadata", {})
        wrong = names.check_labels("spec.metadata.labels", meta.get("labels", {}))
        wrong += names.check_annotations("spec.metadata.annotations", meta.get("annotations", {}))
        others = [name for name in meta if name not in ("labels", "annotations")]
        wrong += [fields.forbidden(f"spec.metadata.{name}", "cannot be set") for name in others]
        return wrong + validate_claim("spec.spec", spec.get("spec", {}))


def _check_extended_resource(path: str, name: str) -> list[Cause]:
    detail = "must be a valid extended resource name"
    return [] if is_extended_resource(name) else [fields.invalid(path, name, detail)]


class DeviceClassStrategy(Strategy):
    """Validates a DeviceClass."""

    generation = True
    rules = RuleTable(
        (
            "spec",
            RuleTable(
                *SELECTORS,
                ("config", MaxItems(32)),
                ("config[]", CONFIGURATION),
                ("extendedResourceName", _check_extended_resource),
            ),
        )
    )


class ResourceSliceStrategy(Strategy):
    """Validates a ResourceSlice, whose driver, node and pool are immutable."""

    generation = True
    rules = RuleTable(("spec", STRUCT, validate_slice))
    fixed = ("spec.driver", "spec.nodeName", "spec.pool.name")

    def set_timestamps(self, new: Object, old: Object | None, now: str) -> None:
        """Set `timeAdded` of new device taints; a stored taint without it stays as it is."""
        stored = _device_taints(old or {})
        for device, taint in _device_taints(new):
            if "timeAdded" not in taint and (device, taint) not in stored:
                taint["timeAdded"] = now


def _device_taints(slice_: Object) -> list[tuple[str, Object]]:
    devices = slice_.get("spec", {}).get("devices", ())
    return [(each.get("name", ""), taint) for each in devices for taint in each.get("taints", ())]


def _claim_state_cell(obj: Obj, _: float) -> str:
    status = obj.get("status", {})
    deleted = bool(obj["metadata"].get("deletionTimestamp"))
    words = ["deleted"] if deleted else []
    if status.get("allocation"):
        words += ["allocated", "reserved"] if status.get("reservedFor") else ["allocated"]
    elif not deleted:
        words.append("pending")
    return ",".join(words)


ROWS = (
    Resource(
        kinds.DEVICE_CLASS,
        DeviceClassStrategy(),
        build_columns("Name", "Age"),
        returns_deleted=True,
        effect="selects and configures the devices of claims",
    ),
    Resource(
        kinds.RESOURCE_CLAIM,
        ResourceClaimStrategy(),
        build_columns("Name", ("State", _claim_state_cell), "Age"),
        subresources=(STATUS,),
        returns_deleted=True,
        effect="allocated by the scheduler, prepared by the agent",
    ),
    Resource(
        kinds.RESOURCE_CLAIM_TEMPLATE,
        ResourceClaimTemplateStrategy(),
        build_columns("Name", "Age"),
        returns_deleted=True,
        effect="gives each pod a ResourceClaim",
    ),
    Resource(
        kinds.RESOURCE_SLICE,
        ResourceSliceStrategy(),
        build_columns(
            "Name",
            ("Node", "spec.nodeName", UNSET),
            ("Driver", "spec.driver", ""),
            ("Pool", "spec.pool.name", ""),
            "Age",
        ),
        field_selectors=("spec.nodeName", "spec.driver"),
        unknown_field_words=(
            "field label not supported for resource.k8s.io/v1, Kind=ResourceSlice: {path}"
        ),
        returns_deleted=True,
        effect="the devices that the scheduler allocates",
    ),
)
