"""The spec of a ResourceSlice: resource.k8s.io `validateResourceSliceSpec`."""

from collections.abc import Sequence
from typing import Final

from wherry.api.errors import Cause
from wherry.kinds.cel.device import parsed
from wherry.kinds.cel.errors import ExpressionError
from wherry.kinds.device_claim import by_name, check_pool_name
from wherry.kinds.pod.scheduling import validate_node_selector
from wherry.kinds.pod.volume_source import check_driver_name
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.formats import amount_of
from wherry.kinds.rules.table import (
    LABEL,
    NOT_NEGATIVE,
    NUMBER,
    PRESENT,
    QUALIFIED,
    REQUIRED,
    STRUCT,
    SUBDOMAIN,
    TEXT,
    UNIQUE,
    Few,
    Row,
    Rules,
    at_least,
    name,
    one_of,
    short,
)
from wherry.kinds.strategy import Object

_PLACES: Final = ("nodeName", "nodeSelector", "allNodes")
_PER_DEVICE: Final = "perDeviceNodeSelection"
_MOST_PROPERTIES: Final = 32


def _one_place(path: str, struct: Object, places: Sequence[str]) -> list[Cause]:
    detail = f"exactly one of {', '.join(f'`{place}`' for place in places)} is required"
    given = [place for place in places if struct.get(place)]
    if len(given) <= 1:
        return [] if given else [fields.required(path, detail)]
    shown = f"{{{', '.join(f'`{place}`' for place in given)}}}"
    return [fields.invalid(path, shown, f"{detail}, but multiple fields are set")]


def _places(path: str, spec: Object) -> list[Cause]:
    wrong = _one_place(path, spec, (*_PLACES, _PER_DEVICE))
    for index, device in enumerate(spec.get("devices", ())):
        at = f"{path}.devices[{index}]"
        if spec.get(_PER_DEVICE):
            wrong += _one_place(at, device, _PLACES)
        elif device.keys() & set(_PLACES):
            which = "`nodeName`, `nodeSelector` and `allNodes`"
            detail = f"{which} can only be set if `{_PER_DEVICE}` is set to true in the ResourceSlice spec"
            wrong.append(fields.invalid(at, None, detail))
    return wrong


def _one_term(path: str, terms: list[Object]) -> list[Cause]:
    detail = "must have exactly one node selector term"
    return [fields.invalid(path, terms, detail)] if len(terms) > 1 else []


def _one_value(path: str, attribute: Object) -> list[Cause]:
    if lists := sorted(attribute.keys() - {"bool", "int", "string", "version"}):
        return _alpha(f"{path}.{lists[0]}", None)
    detail = "exactly one value must be specified"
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
    wrong = [
        fields.forbidden(
            f"{path}.capacity[{key}].requestPolicy", "allowMultipleAllocations must be true"
        )
        for key, each in capacity.items()
        if "requestPolicy" in each and not device.get("allowMultipleAllocations")
    ]
    if (count := len(capacity) + len(device.get("attributes", ()))) > _MOST_PROPERTIES:
        detail = f"the total number of attributes and capacities must not exceed {_MOST_PROPERTIES}"
        wrong.append(fields.invalid(path, count, detail))
    return wrong


def _policy(path: str, policy: Object) -> list[Cause]:
    given = [field for field in ("validValues", "validRange") if field in policy]
    if len(given) > 1:
        both = 'cannot specify "validValues" and "validRange" at the same time'
        return [fields.forbidden(path, f"exactly one policy can be specified, {both}")]
    if given and "default" not in policy:
        return [fields.required(f"{path}.default", f"required when {given[0]} is defined")]
    return []


def _step(path: str, shown: str) -> list[Cause]:
    return (
        [] if amount_of(shown) > 0 else [fields.invalid(path, shown, "must be greater than zero")]
    )


_NODES: Final[tuple[Row, ...]] = (
    ("nodeName", SUBDOMAIN),
    ("nodeSelector", validate_node_selector),
    ("nodeSelector.nodeSelectorTerms", _one_term),
)
_ATTRIBUTE: Final = Rules(("", _one_value), ("string", short(64)), ("version", short(64), _version))
_CAPACITY: Final = Rules(
    ("requestPolicy", _policy),
    ("requestPolicy.validValues", Few(10)),
    ("requestPolicy.validRange.min", PRESENT),
    ("requestPolicy.validRange.step", _step),
)
_DEVICE: Final = Rules(
    ("", _properties),
    ("attributes", by_name(_ATTRIBUTE)),
    ("capacity", by_name(_CAPACITY)),
    ("taints", Few(16)),
    ("taints[].key", TEXT, QUALIFIED),
    ("taints[].value", name(names.label_value)),
    ("taints[].effect", REQUIRED, one_of("NoExecute", "NoSchedule", "None")),
    ("consumesCounters", Few(2)),
    ("consumesCounters[].counterSet", REQUIRED, LABEL, UNIQUE),
    ("consumesCounters[].counters", REQUIRED, Few(32)),
    *_NODES,
    ("bindingConditions", Few(4)),
    ("bindingFailureConditions", Few(4)),
    ("nodeAllocatableResourceMappings?", _alpha),
)
_POOL: Final = Rules(
    ("name", REQUIRED, check_pool_name),
    ("resourceSliceCount", NUMBER, at_least(1, "must be greater than zero")),
    ("generation", NOT_NEGATIVE),
)
validate_slice: Final = Rules(
    ("driver", REQUIRED, check_driver_name),
    ("pool", STRUCT, _POOL),
    *_NODES,
    ("", _places),
    ("devices", Few(128)),
    ("devices[].name", REQUIRED, LABEL, UNIQUE),
    ("devices[]", _DEVICE),
    ("sharedCounters", Few(8)),
    ("sharedCounters[].name", REQUIRED, LABEL, UNIQUE),
    ("sharedCounters[].counters", REQUIRED, Few(32)),
)
