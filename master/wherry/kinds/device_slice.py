"""Validates the spec of a ResourceSlice.

Source: kubernetes resource.k8s.io `validateResourceSliceSpec`.
"""

from functools import partial
from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.cel.device import parsed
from wherry.kinds.cel.errors import ExpressionError
from wherry.kinds.device_capacity import check_capacity
from wherry.kinds.device_claim import by_name, check_binding, check_pool_name
from wherry.kinds.pod.scheduling import validate_node_selector
from wherry.kinds.pod.volume_source import check_driver_name
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.table import (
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
    Few,
    Rules,
    at_least,
    name,
    one_of,
    short,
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


def _true(path: str, value: bool) -> list[Cause]:  # noqa: FBT001
    return [] if value else [fields.invalid(path, value, "must be either unset or set to true")]


def _node_name(if_empty: str) -> Check:
    return lambda path, text: (
        SUBDOMAIN(path, text) if text else [fields.invalid(path, text, if_empty)]
    )


def _one_term(path: str, terms: list[Object]) -> list[Cause]:
    detail = "must have exactly one node selector term"
    return [] if len(terms) == 1 else [fields.invalid(path, terms or None, detail)]


_NODES_OF_SLICE: Final = Rules(
    ("nodeName", _node_name("must be either unset or set to a non-empty string")),
    ("nodeSelector", validate_node_selector),
    ("nodeSelector.nodeSelectorTerms", LIST, _one_term),
    ("allNodes", _true),
    (_PER_DEVICE, _true),
)
_NODES_OF_DEVICE: Final = Rules(
    ("nodeName", _node_name("must not be empty")),
    ("nodeSelector", validate_node_selector),
    ("nodeSelector.nodeSelectorTerms?", _one_term),  # an allocation merges them into one
    ("allNodes", _true),
)


def _one_place(path: str, struct: Object, if_none: str, if_several: str) -> list[Cause]:
    given = [f"`{p}`" for p in (*_PLACES, _PER_DEVICE) if struct.get(p) not in (None, "", False)]
    if len(given) <= 1:
        return [] if given else [fields.required(path, if_none)]
    return [fields.invalid(path, f"{{{', '.join(given)}}}", if_several)]


def _places(path: str, spec: Object) -> list[Cause]:
    """Check that either a ResourceSlice or each of its devices has exactly one node selection."""
    wrong = _NODES_OF_SLICE(path, spec)
    wrong += _one_place(path, spec, _OF_SLICE, f"{_OF_SLICE}, but multiple fields are set")
    for index, device in enumerate(spec.get("devices", ())):
        at = f"{path}.devices[{index}]"
        if spec.get(_PER_DEVICE):
            wrong += _NODES_OF_DEVICE(at, device) + _one_place(at, device, _OF_DEVICE, _OF_DEVICE)
        elif device.keys() & set(_PLACES):
            detail = f"`nodeName`, `nodeSelector` and `allNodes` can only be set if {_EACH}"
            wrong.append(fields.invalid(at, None, detail))
    return wrong


def _one_value(path: str, attribute: Object) -> list[Cause]:
    if lists := sorted(attribute.keys() - {"bool", "int", "string", "version"}):
        return _alpha(f"{path}.{lists[0]}", None)
    detail = "exactly one value must be specified"
    if not attribute:
        return [fields.required(path, detail)]
    return [] if len(attribute) == 1 else [fields.invalid(path, attribute, detail)]


def _alpha(path: str, _value: object) -> list[Cause]:
    return [fields.forbidden(path, "is an alpha feature that is not supported")]


def _version(path: str, text: str) -> list[Cause]:
    try:
        parsed("semver", text)
    except ExpressionError:
        return [
            fields.invalid(path, text, "must be a string compatible with semver.org spec 2.0.0")
        ]
    return []


def _properties(path: str, device: Object) -> list[Cause]:
    capacity = device.get("capacity", {})
    shared = device.get("allowMultipleAllocations", False)
    wrong = by_name(partial(check_capacity, shared=shared))(f"{path}.capacity", capacity)
    if (count := len(capacity) + len(device.get("attributes", ()))) > _MAX_PROPERTIES:
        detail = f"the total number of attributes and capacities must not exceed {_MAX_PROPERTIES}"
        wrong.append(fields.invalid(path, count, detail))
    return wrong


def _counter_names(path: str, counters: Object) -> list[Cause]:
    return [cause for key in counters for cause in LABEL(f"{path}[{key}]", key)]


_ATTRIBUTE: Final = Rules(("", _one_value), ("string", short(64)), ("version", short(64), _version))
_DEVICE: Final = Rules(
    ("", _properties),
    ("attributes", by_name(_ATTRIBUTE)),
    ("taints", Few(16)),
    ("taints[].key", TEXT, QUALIFIED),
    ("taints[].value", name(names.label_value)),
    ("taints[].effect", REQUIRED, one_of("NoExecute", "NoSchedule", "None")),
    ("consumesCounters", Few(2)),
    ("consumesCounters[].counterSet", REQUIRED, LABEL, UNIQUE),
    ("consumesCounters[].counters", REQUIRED, Few(32), _counter_names),
    ("", check_binding),
    ("nodeAllocatableResourceMappings?", _alpha),
)
_POOL: Final = Rules(
    ("name", REQUIRED, check_pool_name),
    ("resourceSliceCount", NUMBER, at_least(1, "must be greater than zero")),
    ("generation", at_least(0, "must be greater than or equal to zero")),
)
validate_slice: Final = Rules(
    ("driver", REQUIRED, check_driver_name),
    ("pool", STRUCT, _POOL),
    ("", _places),
    ("devices", Few(128)),
    ("devices[].name", TEXT, LABEL, UNIQUE),
    ("devices[]", _DEVICE),
    ("sharedCounters", Few(8)),
    ("sharedCounters[].name", REQUIRED, LABEL, UNIQUE),
    ("sharedCounters[].counters", REQUIRED, Few(32), _counter_names),
)
