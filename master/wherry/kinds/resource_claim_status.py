"""Validates updates of a ResourceClaim's status.

Source: kubernetes resource.k8s.io `validateResourceClaimStatusUpdate`.
"""

import re
from typing import Final

import msgspec

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.api.objects.resource_claim import MAX_CONSUMERS, MAX_DEVICES, Allocation
from wherry.kinds.pod.scheduling import validate_node_selector
from wherry.kinds.pod.volume_source import check_driver_name
from wherry.kinds.resource_claim_spec import (
    CONFIGURATION,
    check_binding_conditions,
    check_opaque_parameters,
    check_pool_name,
    check_reference,
    check_references,
    request_names,
)
from wherry.kinds.rules import fields
from wherry.kinds.rules.conditions import validate_conditions
from wherry.kinds.rules.formats import parse_cidr, parse_ip
from wherry.kinds.rules.validation_table import (
    LABEL,
    REQUIRED,
    TEXT,
    UNIQUE,
    MaxItems,
    RuleTable,
    max_length,
    one_of,
)

_UID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_UID_LENGTHS: Final = (32, 36, 38, 45)
"""The lengths of a UUID without dashes, with dashes, in braces, and as a URN."""
_UID_TEXT: Final = (
    "uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with "
    "lowercase hexadecimal characters"
)
_IDENTITY: Final = ("driver", "pool", "device", "shareID")


def _check_uid(path: str, text: str) -> list[Cause]:
    if (size := len(text.encode())) not in _UID_LENGTHS:
        return [fields.invalid(path, text, f"error validating uid: invalid UUID length: {size}")]
    return [] if _UID.fullmatch(text) else [fields.invalid(path, text, _UID_TEXT)]


def _check_interface_address(path: str, text: str) -> list[Cause]:
    network = parse_cidr(text)
    if network is None:
        detail = "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)"
        return [fields.invalid(path, text, detail)]
    form = f"{parse_ip(text.rpartition('/')[0])}/{network.prefixlen}"
    return (
        []
        if text == form
        else [fields.invalid(path, text, f'must be in canonical form ("{form}")')]
    )


_DEVICE: Final = RuleTable(
    ("driver", REQUIRED, check_driver_name),
    ("pool", REQUIRED, check_pool_name),
    ("device", TEXT, LABEL),
    ("shareID", _check_uid),
)
_STATUS: Final = RuleTable(
    ("reservedFor", MaxItems(MAX_CONSUMERS)),
    ("reservedFor[].resource", REQUIRED),
    ("reservedFor[].name", REQUIRED),
    ("reservedFor[].uid", REQUIRED, UNIQUE),
    ("devices[]", _DEVICE),
    ("devices[].conditions", MaxItems(8), validate_conditions),
    ("devices[].data", check_opaque_parameters),
    ("devices[].networkData.interfaceName", max_length(256)),
    ("devices[].networkData.hardwareAddress", max_length(128)),
    (
        "devices[].networkData.ips",
        MaxItems(16),
        RuleTable(("[]", _check_interface_address, UNIQUE)),
    ),
)
_ALLOCATION: Final = RuleTable(
    ("devices.results", MaxItems(MAX_DEVICES)),
    ("devices.results[]", _DEVICE, check_binding_conditions),
    ("devices.config", MaxItems(64)),
    ("devices.config[].source", REQUIRED, one_of("FromClaim", "FromClass")),
    ("devices.config[]", CONFIGURATION),
    ("nodeSelector", validate_node_selector),
)


def allocation_results(claim: Object) -> list[Object]:
    """Return a ResourceClaim's `status.allocation.devices.results`; [] if it is not allocated."""
    return list(claim.get("status", {}).get("allocation", {}).get("devices", {}).get("results", ()))


def _device_share_key(device: Object) -> tuple[str, ...]:
    return tuple(device.get(key, "") for key in _IDENTITY)


def _check_reported_devices(claim: Object) -> list[Cause]:
    """Check that a ResourceClaim's `status.devices` lists only allocated devices, each once."""
    allocated = set(map(_device_share_key, allocation_results(claim)))
    seen = set[tuple[str, ...]]()
    wrong: list[Cause] = []
    for index, share in enumerate(
        map(_device_share_key, claim.get("status", {}).get("devices", ()))
    ):
        at = f"status.devices[{index}]"
        shown = dict(zip(_IDENTITY, share, strict=True))
        if share not in allocated:
            wrong.append(fields.invalid(at, shown, "must be an allocated device in the claim"))
        if share in seen:
            wrong.append(fields.duplicate(at, shown))
        seen.add(share)
    return wrong


def drop_deallocated(new: Object, old: Object) -> None:
    """Remove the entries of `status.devices` for devices that the claim has just lost."""
    lost = set(map(_device_share_key, allocation_results(old))) - set(
        map(_device_share_key, allocation_results(new))
    )
    status = new.get("status", {})
    if kept := [each for each in status.pop("devices", ()) if _device_share_key(each) not in lost]:
        status["devices"] = kept


def _allocations_equal(one: Object, other: Object) -> bool:
    """Tell whether two allocations of a ResourceClaim are equal, ignoring empty fields.

    Go clients add or drop empty lists and structs.
    """
    return msgspec.convert(one, Allocation) == msgspec.convert(other, Allocation)


def validate_claim_status(new: Object, old: Object) -> list[Cause]:
    """Check a ResourceClaim's status update; `allocation` may be set or removed, not changed."""
    status = new.get("status", {})
    was = old.get("status", {})
    wrong = _STATUS("status", status) + _check_reported_devices(new)
    consumers = status.get("reservedFor", [])
    if consumers and "allocation" not in status:
        detail = "may not be specified when `allocated` is not set"
        wrong.append(fields.forbidden("status.reservedFor", detail))
    added = any(each not in was.get("reservedFor", ()) for each in consumers)
    if added and "deletionTimestamp" in new["metadata"]:
        detail = (
            "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are "
            "set"
        )
        wrong.append(fields.forbidden("status.reservedFor", detail))
    allocation = status.get("allocation")
    at = "status.allocation"
    if allocation is None or (
        "allocation" in was and _allocations_equal(allocation, was["allocation"])
    ):
        return wrong
    if "allocation" in was:
        return [*wrong, fields.invalid(at, allocation, fields.IMMUTABLE)]
    known = request_names(new.get("spec", {}))
    for index, each in enumerate(allocation_results(new)):
        where = f"{at}.devices.results[{index}].request"
        wrong += check_reference(where, each.get("request", ""), known)
    for index, each in enumerate(allocation.get("devices", {}).get("config", ())):
        where = f"{at}.devices.config[{index}].requests"
        wrong += check_references(where, each.get("requests", []), known)
    return wrong + _ALLOCATION(at, allocation)
