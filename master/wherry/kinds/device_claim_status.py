"""The status of a ResourceClaim: resource.k8s.io `validateResourceClaimStatusUpdate`."""

from typing import Final

import msgspec

from wherry.api.errors import Cause
from wherry.api.objects.resource_claim import MOST_CONSUMERS, MOST_DEVICES, Allocation
from wherry.kinds.device_claim import CONFIGURATION, check_pool_name, check_reference, request_names
from wherry.kinds.pod.scheduling import validate_node_selector
from wherry.kinds.pod.volume_source import check_driver_name
from wherry.kinds.rules import fields
from wherry.kinds.rules.conditions import validate_conditions
from wherry.kinds.rules.table import LABEL, REQUIRED, UNIQUE, Few, Rules, one_of
from wherry.kinds.strategy import Object

_STATUS: Final = Rules(
    ("reservedFor", Few(MOST_CONSUMERS)),
    ("reservedFor[].resource", REQUIRED),
    ("reservedFor[].name", REQUIRED),
    ("reservedFor[].uid", REQUIRED, UNIQUE),
    ("devices[].conditions", Few(8), validate_conditions),
)
_ALLOCATION: Final = Rules(
    ("devices.results", Few(MOST_DEVICES)),
    ("devices.results[].driver", REQUIRED, check_driver_name),
    ("devices.results[].pool", REQUIRED, check_pool_name),
    ("devices.results[].device", REQUIRED, LABEL),
    ("devices.config", Few(64)),
    ("devices.config[].source", REQUIRED, one_of("FromClaim", "FromClass")),
    ("devices.config[]", CONFIGURATION),
    ("nodeSelector", validate_node_selector),
)


def results_of(claim: Object) -> list[Object]:
    """Return the allocated devices of a claim."""
    return list(claim.get("status", {}).get("allocation", {}).get("devices", {}).get("results", ()))


def _share(device: Object) -> str:
    return "/".join(device[key] for key in ("driver", "pool", "device", "shareID") if key in device)


def drop_deallocated(new: Object, old: Object) -> None:
    """Remove what drivers had reported about devices that the claim has just lost."""
    lost = set(map(_share, results_of(old))) - set(map(_share, results_of(new)))
    status = new.get("status", {})
    if kept := [each for each in status.pop("devices", ()) if _share(each) not in lost]:
        status["devices"] = kept


def _same(one: Object, other: Object) -> bool:
    """Compare allocations; a Go client drops empty lists from what it has read, and adds structs."""
    return msgspec.convert(one, Allocation) == msgspec.convert(other, Allocation)


def validate_claim_status(new: Object, old: Object) -> list[Cause]:
    """Check a status update. An allocation is set or removed, and never changed."""
    status, was = new.get("status", {}), old.get("status", {})
    wrong = _STATUS("status", status)
    allocated = set(map(_share, results_of(new)))
    wrong += [
        fields.invalid(
            f"status.devices[{index}]", share, "must be an allocated device in the claim"
        )
        for index, share in enumerate(map(_share, status.get("devices", ())))
        if share not in allocated
    ]
    consumers = status.get("reservedFor", [])
    if consumers and "allocation" not in status:
        detail = "may not be specified when `allocated` is not set"
        wrong.append(fields.forbidden("status.reservedFor", detail))
    added = any(each not in was.get("reservedFor", ()) for each in consumers)
    if added and "deletionTimestamp" in new["metadata"]:
        detail = "new entries may not be added while `deletionTimestamp` is set"
        wrong.append(fields.forbidden("status.reservedFor", detail))
    allocation, at = status.get("allocation"), "status.allocation"
    if allocation is None or ("allocation" in was and _same(allocation, was["allocation"])):
        return wrong
    if "allocation" in was:
        return [*wrong, fields.invalid(at, allocation, fields.IMMUTABLE)]
    known = request_names(new.get("spec", {}))
    for index, each in enumerate(results_of(new)):
        where = f"{at}.devices.results[{index}].request"
        wrong += check_reference(where, each.get("request", ""), known)
    return wrong + _ALLOCATION(at, allocation)
