"""Validates `user` and device information in a pod's status.

Source: parts of kubernetes `ValidatePodStatusUpdate`.
"""

from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.formats import check_in_range
from wherry.kinds.rules.validation_table import (
    REQUIRED,
    SUBDOMAIN,
    TEXT,
    UNIQUE,
    FieldTest,
    Required,
    RuleTable,
    max_length,
    one_of,
)

_DEVICES: Final = "allocatedResourcesStatus"
_ID = FieldTest(
    lambda id_: 0 <= id_ < 1 << 32, lambda path, id_: check_in_range(path, id_, 0, (1 << 31) - 1)
)
"""Accepts every Linux user or group id: an image may name one above 2^31, and its pod still
needs a status."""
_USER = RuleTable(("uid", _ID), ("gid", _ID), ("supplementalGroups[]", _ID))
_HEALTH = RuleTable(
    ("resources[].health", TEXT, one_of("Healthy", "Unhealthy", "Unknown")),
    (
        "resources[].message",
        FieldTest(bool, Required("must be non-empty if specified")),
        max_length(1024),
    ),
    ("resources[].resourceID", TEXT, UNIQUE),
)
_NO_CLAIM = (
    "must match one of the container's resource claims in a format 'claim:<claimName>/<request>' "
    "or 'claim:<claimName>' if request is empty"
)
_NO_CONTAINER = (
    "must match the name of an entry in spec.initContainers.name or spec.containers.name"
)
_NO_REQUEST = (
    "must match the extended resource name of an entry in spec.initContainers.resources.requests "
    "or spec.containers.resources.requests"
)


def validate_user_and_devices(sort: str, statuses: list[Object], spec: Object) -> list[Cause]:
    """Check `user` and `allocatedResourcesStatus` in one list of a pod's container statuses.

    `sort` names the list: "container", "initContainer" or "ephemeralContainer".
    """
    wrong: list[Cause] = []
    for index, status in enumerate(statuses):
        at = f"status.{sort}Statuses[{index}]"
        user = status.get("user", {}).get("linux")
        if user is not None and spec.get("os", {}).get("name") == "windows":
            wrong.append(fields.forbidden(f"{at}.user.linux", "cannot be set for a windows pod"))
        elif user is not None:
            wrong += _USER(f"{at}.user.linux", user)
        if not status.get(_DEVICES):
            continue
        if sort == "ephemeralContainer":
            detail = "must not be specified in container status"
            wrong.append(fields.forbidden(f"{at}.{_DEVICES}", detail))
        else:
            asked = _resources_by_name(spec, f"{sort}s").get(status.get("name", ""))
            wrong += _check_device_health(f"{at}.{_DEVICES}", status[_DEVICES], asked)
    return wrong


def _resources_by_name(spec: Object, *lists: str) -> dict[str, Object]:
    return {c["name"]: c.get("resources", {}) for field in lists for c in spec.get(field, ())}


def _check_device_health(path: str, reports: list[Object], resources: Object | None) -> list[Cause]:
    """Check a container's `allocatedResourcesStatus`, the health of its devices.

    `resources` is the container's `resources`; None if the spec has no such container.
    """
    wrong: list[Cause] = []
    for index, report in enumerate(reports):
        at = f"{path}[{index}]"
        name = report.get("name", "")
        if resources is not None and (why := _unrequested_resource_error(name, resources)):
            wrong.append(fields.invalid(f"{at}.name", name, why))
        wrong += _HEALTH(at, report)
    return wrong


def _unrequested_resource_error(name: str, resources: Object) -> str:
    if not name.startswith("claim:"):
        known = name in resources.get("requests", {})
        return "" if known else "must match one of the container's resource requests"
    claims = {
        f"claim:{claim['name']}/{claim.get('request', '')}".removesuffix("/")
        for claim in resources.get("claims", ())
    }
    return "" if name in claims else _NO_CLAIM


_CLAIM = RuleTable(
    ("requestMappings", Required("at least one request mapping is required")),
    ("resourceClaimName", REQUIRED, SUBDOMAIN),
)
_MAPPING: Final = ("containerName", "resourceName", "requestName")


def validate_extended_claim(path: str, status: Object, spec: Object) -> list[Cause]:
    """Check a pod's `extendedResourceClaimStatus` against its containers' requests."""
    asked = _resources_by_name(spec, "initContainers", "containers")
    wrong = _CLAIM(path, status)
    seen: set[tuple[str, ...]] = set()
    for index, mapping in enumerate(status.get("requestMappings", ())):
        at = f"{path}.requestMappings[{index}]"
        container, resource, request = key = tuple(mapping.get(field, "") for field in _MAPPING)
        if container not in asked:
            wrong.append(fields.invalid(f"{at}.containerName", container, _NO_CONTAINER))
        elif resource not in asked[container].get("requests", {}):
            wrong.append(fields.invalid(f"{at}.resourceName", resource, _NO_REQUEST))
        # Kubernetes' path for this error lacks the index of the mapping, too.
        wrong += names.check(f"{path}.requestName", request, names.dns1123_label_errors)
        if key in seen:
            wrong += [fields.duplicate(f"{at}.{f}", mapping.get(f, "")) for f in _MAPPING]
        seen.add(key)
    return wrong
