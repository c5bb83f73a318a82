"""Validates the spec of a ResourceSlice.

Source: kubernetes resource.k8s.io `validateResourceSliceSpec`.
"""

from functools import partial
from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.cel.device_selector import parse_with_cel
from wherry.kinds.cel.errors import ExpressionError
from wherry.kinds.device_capacity import check_capacity
from wherry.kinds.pod.scheduling import validate_node_selector
from wherry.kinds.pod.volume_source import check_driver_name
from wherry.kinds.resource_claim_spec import (
    check_binding_conditions,
    check_pool_name,
    named_values_check,
)
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.validation_table import (
    LABEL,
    LIST,
    NUMBER,
    QUALIFIED,
    REQUIRED,
    STRUCT,
    SUBDOMAIN,
    TEXT,
    UNIQUE,
    Check,
    MaxItems,
    RuleTable,
    at_least,
    max_length,
    name_rule_test,
    one_of,
)

_PLACES: Final = ("nodeName", "nodeSelector", "allNodes")
_PER_DEVICE: Final = "perDeviceNodeSelection"
_MAX_PROPERTIES: Final = 32
_EACH: Final = f"`{_PER_DEVICE}` is set to true in the ResourceSlice spec"
_OF_SLICE: Final = (
    f"exactly one of `nodeName`, `nodeSelector`, `allNodes`, `{_PER_DEVICE}` is required"
)
_OF_DEVICE: Final = (
    f"exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when {_EACH}"
)


def _require_true(path: str, value: bool) -> list[Cause]:  # noqa: FBT001
    return [] if value else [fields.invalid(path, value, "must be either unset or set to true")]


def _node_name_check(if_empty: str) -> Check:
    return lambda path, text: (
        SUBDOMAIN(path, text) if text else [fields.invalid(path, text, if_empty)]
    )


def _require_one_term(path: str, terms: list[Object]) -> list[Cause]:
    detail = "must have exactly one node selector term"
    return [] if len(terms) == 1 else [fields.invalid(path, terms or None, detail)]


_NODES_OF_SLICE: Final = RuleTable(
    ("nodeName", _node_name_check("must be either unset or set to a non-empty string")),
    ("nodeSelector", validate_node_selector),
    ("nodeSelector.nodeSelectorTerms", LIST, _require_one_term),
    ("allNodes", _require_true),
    (_PER_DEVICE, _require_true),
)
_NODES_OF_DEVICE: Final = RuleTable(
    ("nodeName", _node_name_check("must not be empty")),
    ("nodeSelector", validate_node_selector),
    ("nodeSelector.nodeSelectorTerms?", _require_one_term),  # an allocation merges them into one
    ("allNodes", _require_true),
)


def _require_one_node_selection(
    path: str, struct: Object, if_none: str, if_several: str
) -> list[Cause]:
    given = [f"`{p}`" for p in (*_PLACES, _PER_DEVICE) if struct.get(p) not in (None, "", False)]
    if len(given) <= 1:
        return [] if given else [fields.required(path, if_none)]
    return [fields.invalid(path, f"{{{', '.join(given)}}}", if_several)]


def _check_node_selection(path: str, spec: Object) -> list[Cause]:
    """Check that either a ResourceSlice or each of its devices has exactly one node selection."""
    wrong = _NODES_OF_SLICE(path, spec)
    wrong += _require_one_node_selection(
        path, spec, _OF_SLICE, f"{_OF_SLICE}, but multiple fields are set"
    )
    for index, device in enumerate(spec.get("devices", ())):
        at = f"{path}.devices[{index}]"
        if spec.get(_PER_DEVICE):
            wrong += _NODES_OF_DEVICE(at, device) + _require_one_node_selection(
                at, device, _OF_DEVICE, _OF_DEVICE
            )
        elif device.keys() & set(_PLACES):
            detail = f"`nodeName`, `nodeSelector` and `allNodes` can only be set if {_EACH}"
            wrong.append(fields.invalid(at, None, detail))
    return wrong


def _require_one_value(path: str, attribute: Object) -> list[Cause]:
    if lists := sorted(attribute.keys() - {"bool", "int", "string", "version"}):
        return _forbid_alpha_field(f"{path}.{lists[0]}", None)
    detail = "exactly one value must be specified"
    if not attribute:
        return [fields.required(path, detail)]
    return [] if len(attribute) == 1 else [fields.invalid(path, attribute, detail)]


def _forbid_alpha_field(path: str, _value: object) -> list[Cause]:
    return [fields.forbidden(path, "is an alpha feature that is not supported")]


def _check_semver(path: str, text: str) -> list[Cause]:
    try:
        parse_with_cel("semver", text)
    except ExpressionError:
        return [
            fields.invalid(path, text, "must be a string compatible with semver.org spec 2.0.0")
        ]
    return []


def _check_device_properties(path: str, device: Object) -> list[Cause]:
    capacity = device.get("capacity", {})
    shared = device.get("allowMultipleAllocations", False)
    wrong = named_values_check(partial(check_capacity, shared=shared))(f"{path}.capacity", capacity)
    if (count := len(capacity) + len(device.get("attributes", ()))) > _MAX_PROPERTIES:
        detail = f"the total number of attributes and capacities must not exceed {_MAX_PROPERTIES}"
        wrong.append(fields.invalid(path, count, detail))
    return wrong


def _check_counter_names(path: str, counters: Object) -> list[Cause]:
    return [cause for key in counters for cause in LABEL(f"{path}[{key}]", key)]


_ATTRIBUTE: Final = RuleTable(
    ("", _require_one_value), ("string", max_length(64)), ("version", max_length(64), _check_semver)
)
_DEVICE: Final = RuleTable(
    ("", _check_device_properties),
    ("attributes", named_values_check(_ATTRIBUTE)),
    ("taints", MaxItems(16)),
    ("taints[].key", TEXT, QUALIFIED),
    ("taints[].value", name_rule_test(names.label_value_errors)),
    ("taints[].effect", REQUIRED, one_of("NoExecute", "NoSchedule", "None")),
    ("consumesCounters", MaxItems(2)),
    ("consumesCounters[].counterSet", REQUIRED, LABEL, UNIQUE),
    ("consumesCounters[].counters", REQUIRED, MaxItems(32), _check_counter_names),
    ("", check_binding_conditions),
    ("nodeAllocatableResourceMappings?", _forbid_alpha_field),
)
_POOL: Final = RuleTable(
    ("name", REQUIRED, check_pool_name),
    ("resourceSliceCount", NUMBER, at_least(1, "must be greater than zero")),
    ("generation", at_least(0, "must be greater than or equal to zero")),
)
validate_slice: Final = RuleTable(
    ("driver", REQUIRED, check_driver_name),
    ("pool", STRUCT, _POOL),
    ("", _check_node_selection),
    ("devices", MaxItems(128)),
    ("devices[].name", TEXT, LABEL, UNIQUE),
    ("devices[]", _DEVICE),
    ("sharedCounters", MaxItems(8)),
    ("sharedCounters[].name", REQUIRED, LABEL, UNIQUE),
    ("sharedCounters[].counters", REQUIRED, MaxItems(32), _check_counter_names),
)
