"""Defaults and validation of a ResourceClaim's spec.

Source: kubernetes resource.k8s.io `validateDeviceClaim`.
"""

import re
from collections.abc import Collection, Mapping
from typing import Any, Final

import orjson

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.cel.device_selector import compile_selector
from wherry.kinds.cel.errors import CompileError
from wherry.kinds.pod.volume_source import check_driver_name
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.defaulting import Defaults
from wherry.kinds.rules.validation_table import (
    LABEL,
    PRESENT,
    QUALIFIED,
    REQUIRED,
    SUBDOMAIN,
    TEXT,
    UNIQUE,
    Check,
    MaxItems,
    Row,
    RuleTable,
    max_length,
    one_of,
)

_MAX_ENTRIES = 32
_MAX_BYTES = 10 * 1024
_MAX_IDENTIFIER = 32
_IDENTIFIER = re.compile("[A-Za-z_][A-Za-z0-9_]*")
_IDENTIFIER_TEXT = (
    "a valid C identifier must start with alphabetic character or '_', followed by a string of "
    "alphanumeric characters or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName', regex used for "
    f"validation is '{_IDENTIFIER.pattern}')"
)
_ONE_OF = "exactly one of `exactly` or `firstAvailable` is required"
_REFERENCE = (
    "must be the name of a request in the claim or the name of a request and a subrequest "
    "separated by '/'"
)


def _default_device_count(request: Object) -> None:
    if request["allocationMode"] == "ExactCount" and not request.get("count"):
        request["count"] = 1


_REQUEST = Defaults(
    empty={"allocationMode": "ExactCount"},
    within={"tolerations": Defaults(empty={"operator": "Equal"})},
    then=_default_device_count,
)
CLAIM: Final = Defaults(
    within={
        "devices": Defaults(
            within={"requests": Defaults(within={"exactly": _REQUEST, "firstAvailable": _REQUEST})}
        )
    }
)
"""The defaults of a ResourceClaim's spec."""


def _check_selector_expression(path: str, text: str) -> list[Cause]:
    if len(text.encode()) > _MAX_BYTES:
        return [fields.too_long(path, _MAX_BYTES)]
    try:
        compile_selector(text)
    except CompileError as error:
        return [fields.invalid(path, text, str(error))]
    return []


def check_pool_name(path: str, name: str) -> list[Cause]:
    """Check the name of a device pool: DNS subdomains separated by slashes."""
    return max_length(253)(path, name) + [
        c for part in name.split("/") for c in SUBDOMAIN(path, part)
    ]


def named_values_check(check: Check) -> Check:
    """Return a check of a device's `attributes` or `capacity` map; `check` gets each value.

    The keys are checked as attribute names, which may omit the domain.
    """
    return lambda path, values: [
        cause
        for name, value in values.items()
        for cause in _check_attribute_name(f"{path}[{name}]", name, full=False)
        + check(f"{path}[{name}]", value)
    ]


def check_opaque_parameters(path: str, value: Any) -> list[Cause]:
    """Check a driver's opaque parameters: a JSON object that is not too large."""
    if len(orjson.dumps(value)) > _MAX_BYTES:
        return [fields.too_long(path, _MAX_BYTES)]
    if isinstance(value, dict):
        return []
    return [fields.invalid(path, "<value omitted>", "must be a valid JSON object")]


def check_binding_conditions(path: str, device: Object) -> list[Cause]:
    """Check `bindingConditions` and `bindingFailureConditions`: both or neither, and no overlap."""
    good, bad = (device.get(field, []) for field in _BINDING)
    wrong = _BINDING_CONDITIONS(path, device)
    detail = f"{_BINDING[1]} must not overlap with {_BINDING[0]}"
    wrong += [
        fields.invalid(f"{path}.{_BINDING[1]}[{index}]", condition, detail)
        for index, condition in enumerate(bad)
        if condition in good
    ]
    if bool(good) != bool(bad):
        given, missing = _BINDING if good else reversed(_BINDING)
        detail = f"{missing} are required to use {given}"
        wrong.append(fields.invalid(f"{path}.{missing}", None, detail))
    return wrong


_BINDING = ("bindingConditions", "bindingFailureConditions")
_BINDING_CONDITIONS = RuleTable(
    *((field, MaxItems(4), RuleTable(("[]", QUALIFIED, UNIQUE))) for field in _BINDING)
)
SELECTORS: Final[tuple[Row, ...]] = (
    ("selectors", MaxItems(_MAX_ENTRIES)),
    ("selectors[].cel", PRESENT),
    ("selectors[].cel.expression", TEXT, _check_selector_expression),
)
CONFIGURATION: Final = RuleTable(
    ("opaque", PRESENT),
    ("opaque.driver", REQUIRED, check_driver_name),
    ("opaque.parameters", PRESENT, check_opaque_parameters),
)


def _check_device_count(path: str, request: Object) -> list[Cause]:
    mode = request["allocationMode"]
    count = request.get("count", 0)
    at = f"{path}.count"
    if mode not in ("All", "ExactCount"):
        return [fields.unsupported(f"{path}.allocationMode", mode, ("All", "ExactCount"))]
    if mode == "All" and count:
        return [fields.invalid(at, count, "must not be specified when allocationMode is 'All'")]
    if mode == "ExactCount" and count <= 0:
        return [fields.invalid(at, count, "must be greater than zero")]
    return []


def _check_unique_names(path: str, items: list[Object]) -> list[Cause]:
    taken = [item.get("name", "") for item in items]
    return [
        fields.duplicate(f"{path}[{index}]", name)
        for index, name in enumerate(taken)
        if name in taken[:index]
    ]


def _check_toleration(path: str, toleration: Object) -> list[Cause]:
    operator = toleration["operator"]
    value = toleration.get("value", "")
    at = f"{path}.value"
    if operator == "Exists" and value:
        return [fields.invalid(at, value, "must be empty for operator `Exists`")]
    return names.check(at, value, names.label_value_errors) if operator == "Equal" else []


_ASKED = RuleTable(
    ("deviceClassName", REQUIRED, SUBDOMAIN),
    *SELECTORS,
    ("", _check_device_count),
    ("tolerations", MaxItems(16)),
    ("tolerations[].key?", QUALIFIED),
    ("tolerations[].operator", one_of("Equal", "Exists")),
    ("tolerations[].effect?", one_of("NoExecute", "NoSchedule", "None")),
    ("tolerations[]", _check_toleration),
)
_SOME = RuleTable(
    ("firstAvailable", MaxItems(8)),
    ("firstAvailable[].name", TEXT, LABEL),
    ("firstAvailable[]", _ASKED),
    ("firstAvailable", _check_unique_names),
)


def _check_request_form(path: str, request: Object) -> list[Cause]:
    exactly = request.get("exactly")
    some = request.get("firstAvailable")
    if exactly is not None and some:
        return [fields.invalid(path, None, f"{_ONE_OF}, but multiple fields are set")]
    if exactly is not None:
        return _ASKED(f"{path}.exactly", exactly)
    return _SOME(path, request) if some else [fields.required(path, _ONE_OF)]


_REQUESTS = RuleTable(
    ("requests", MaxItems(_MAX_ENTRIES)),
    ("requests[].name", TEXT, LABEL),
    ("requests[]", _check_request_form),
    ("requests", _check_unique_names),
)


def validate_claim(path: str, spec: Object) -> list[Cause]:
    """Check the requests, constraints and config of a ResourceClaim's defaulted spec."""
    devices = spec.get("devices", {})
    at = f"{path}.devices"
    known = request_names(spec)
    wrong = _REQUESTS(at, devices)
    for field, check in (("constraints", _check_constraint), ("config", CONFIGURATION)):
        found = devices.get(field, [])
        if len(found) > _MAX_ENTRIES:
            wrong.append(fields.too_many(f"{at}.{field}", len(found), _MAX_ENTRIES))
        for index, each in enumerate(found):
            where = f"{at}.{field}[{index}]"
            wrong += check_references(f"{where}.requests", each.get("requests", []), known)
            wrong += check(where, each)
    return wrong


def _check_constraint(path: str, each: Object) -> list[Cause]:
    for field in ("matchAttribute", "distinctAttribute"):
        if field in each:
            return _check_attribute_name(f"{path}.{field}", each[field])
    detail = (
        'exactly one of "matchAttribute" or "distinctAttribute" is required, but multiple fields '
        "are set"
    )
    return [fields.required(path, detail)]


def request_names(spec: Object) -> Mapping[str, Collection[Any]]:
    """Map each request name in a ResourceClaim's spec to its `firstAvailable` subrequest names."""
    return {
        request.get("name", ""): {sub.get("name") for sub in request.get("firstAvailable", ())}
        for request in spec.get("devices", {}).get("requests", ())
    }


def check_reference(path: str, name: str, known: Mapping[str, Collection[Any]]) -> list[Cause]:
    """Check that `name`, written `request` or `request/subrequest`, names a claim's request.

    `known` maps the ResourceClaim's request names to the names of their subrequests.
    """
    request, slash, sub = name.partition("/")
    if "/" in sub:
        return [fields.invalid(path, name, _REFERENCE)]
    wrong: list[Cause] = []
    for part in name.split("/"):
        wrong += LABEL(path, part)
    if request not in known or (slash and sub not in known[request]):
        wrong.append(fields.invalid(path, name, _REFERENCE))
    return wrong


def check_references(
    path: str, found: list[str], known: Mapping[str, Collection[Any]]
) -> list[Cause]:
    """Check the `requests` that a claim's constraint or config names: known, and not repeated."""
    wrong = [] if len(found) <= _MAX_ENTRIES else [fields.too_many(path, len(found), _MAX_ENTRIES)]
    for index, name in enumerate(found):
        wrong += check_reference(f"{path}[{index}]", name, known)
    return wrong + [
        fields.duplicate(f"{path}[{index}]", name)
        for index, name in enumerate(found)
        if name in found[:index]
    ]


def _check_attribute_name(path: str, text: str, *, full: bool = True) -> list[Cause]:
    """Check a device attribute's name, `domain/identifier`; only `full` requires the domain."""
    if not text:
        return [fields.required(path, "name required")]
    domain, slash, name = text.rpartition("/")
    if "/" in domain:
        detail = "a fully qualified name must be a domain and a name separated by a slash"
        return [fields.invalid(path, text, detail)]
    wrong: list[Cause] = []
    if slash and not domain:
        wrong.append(fields.invalid(path, "", "the domain must not be empty"))
    elif slash:
        wrong += check_driver_name(path, domain)
    if not name:
        return [*wrong, fields.invalid(path, "", "the name must not be empty")]
    if len(name) > _MAX_IDENTIFIER:
        wrong.append(fields.too_long(path, _MAX_IDENTIFIER))
    if not _IDENTIFIER.fullmatch(name):
        wrong.append(fields.invalid(path, name, _IDENTIFIER_TEXT))
    return (
        wrong
        if slash or not full
        else [*wrong, fields.invalid(path, text, "must include a domain")]
    )
