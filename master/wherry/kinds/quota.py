"""Defaults, validation and `kubectl get` columns of ResourceQuota and LimitRange.

Source: kubernetes core `ValidateResourceQuota` and `ValidateLimitRange`.
"""

from fractions import Fraction
from typing import Any

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.columns import Cell, Obj, build_columns
from wherry.kinds.pod.resources import (
    check_container_resource,
    check_resource_name,
    check_whole_number,
    is_standard_resource,
    may_overcommit,
)
from wherry.kinds.resource import STATUS, Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.formats import parse_quantities, quantity_value
from wherry.kinds.strategy import Strategy

Parsed = dict[str, dict[str, Fraction]]
_SCOPES = (
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
)
_OPPOSITES = ({"BestEffort", "NotBestEffort"}, {"Terminating", "NotTerminating"})
_ONLY_EXIST = frozenset(_SCOPES) - {"PriorityClass", "VolumeAttributesClass"}
_OF_PODS = frozenset(
    {
        "cpu",
        "memory",
        "ephemeral-storage",
        "requests.cpu",
        "requests.memory",
        "requests.ephemeral-storage",
        "limits.cpu",
        "limits.memory",
        "limits.ephemeral-storage",
        "pods",
    }
)
_LIMIT_TYPES = ("Container", "PersistentVolumeClaim", "Pod")
_KINDS = ("max", "min", "default", "defaultRequest", "maxLimitRequestRatio")


class ResourceQuotaStrategy(Strategy):
    """Validates a ResourceQuota, which limits the resources and objects of a namespace."""

    def prepare_create(self, obj: Object) -> None:
        obj["status"] = {}

    def default(self, obj: Object) -> None:
        obj.setdefault("spec", {})

    def validate(self, obj: Object) -> list[Cause]:
        """Check a ResourceQuota's `hard` limits, `scopes` and `scopeSelector`."""
        spec = obj["spec"]
        wrong = _check_hard_limits("spec.hard", spec.get("hard", {}))
        wrong += _check_scopes("spec.scopes", spec.get("scopes", []), spec.get("hard", {}))
        if "scopeSelector" in spec:
            wrong += _check_scope_selector("spec.scopeSelector.matchExpressions", spec)
        return wrong

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Refuse a change of a ResourceQuota's `scopes`."""
        was = old.get("spec", {})
        is_ = new["spec"]
        if set(was.get("scopes", ())) == set(is_.get("scopes", ())):
            return []
        return [fields.invalid("spec.scopes", is_.get("scopes"), fields.IMMUTABLE)]

    def validate_status(self, new: Object, old: Object) -> list[Cause]:  # noqa: ARG002
        """Check the resource names and amounts in `status.hard` and `status.used`."""
        status = new.get("status", {})
        return _check_hard_limits("status.hard", status.get("hard", {})) + _check_hard_limits(
            "status.used", status.get("used", {})
        )


def _check_hard_limits(path: str, hard: Object) -> list[Cause]:
    wrong: list[Cause] = []
    for name in hard:
        at = f"{path}[{name}]"
        bad = check_resource_name(at, name)
        if "/" not in name and (name == "storage" or not is_standard_resource(name)):
            bad.append(fields.invalid(at, name, "must be a standard resource for quota"))
        wrong += bad
    for name, amount in parse_quantities(path, hard, wrong).items():
        wrong += check_whole_number(f"{path}[{name}]", name, hard[name], amount)
    return wrong


def _scope_allows_resource(scope: str, name: str) -> bool:
    """Tell whether a ResourceQuota with this scope may limit this resource."""
    if not is_standard_resource(name):
        return True  # Names that are not standard are not checked.
    if scope == "BestEffort":
        return name == "pods"
    if scope == "VolumeAttributesClass":
        return name in ("persistentvolumeclaims", "requests.storage")
    return scope not in _SCOPES or name in _OF_PODS


def _check_scope_resources(path: str, scope: str, hard: Object, shown: Any) -> list[Cause]:
    detail = "unsupported scope applied to resource"
    return [
        fields.invalid(path, shown, detail)
        for name in sorted(hard)
        if not _scope_allows_resource(scope, name)
    ]


def _check_conflicting_scopes(path: str, given: set[str], shown: Any) -> list[Cause]:
    return [
        fields.invalid(path, shown, "conflicting scopes") for pair in _OPPOSITES if pair <= given
    ]


def _check_scopes(path: str, scopes: list[str], hard: Object) -> list[Cause]:
    wrong: list[Cause] = []
    for scope in scopes:
        if scope not in _SCOPES:
            wrong.append(fields.invalid(path, scopes, "unsupported scope"))
        wrong += _check_scope_resources(path, scope, hard, scopes)
    return wrong + _check_conflicting_scopes(path, set(scopes), scopes)


def _check_scope_selector(path: str, spec: Object) -> list[Cause]:
    """Check a ResourceQuota's `scopeSelector`; as in Kubernetes, error paths have no index."""
    selector = spec["scopeSelector"]
    found = selector.get("matchExpressions", [])
    wrong: list[Cause] = []
    for each in found:
        wrong += _check_scope_expression(path, each, spec.get("hard", {}), selector)
    return wrong + _check_conflicting_scopes(
        path, {each.get("scopeName", "") for each in found}, spec.get("scopes")
    )


def _check_scope_expression(path: str, each: Object, hard: Object, selector: Object) -> list[Cause]:
    scope = each.get("scopeName", "")
    operator = each.get("operator", "")
    values = each.get("values", [])
    wrong: list[Cause] = []
    if scope not in _SCOPES:
        wrong.append(fields.invalid(f"{path}.scopeName", scope, "unsupported scope"))
    wrong += _check_scope_resources(path, scope, hard, selector)
    if scope in _ONLY_EXIST and operator != "Exists":
        detail = (
            "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, "
            "ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, "
            "ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity"
        )
        wrong.append(fields.invalid(f"{path}.operator", operator, detail))
    if operator in ("In", "NotIn"):
        if not values:
            detail = (
                "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector"
            )
            wrong.append(fields.required(f"{path}.values", detail))
    elif operator in ("Exists", "DoesNotExist"):
        if values:
            detail = (
                "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector"
            )
            wrong.append(fields.invalid(f"{path}.values", values, detail))
    else:
        wrong.append(fields.invalid(f"{path}.operator", operator, "not a valid selector operator"))
    return wrong


class LimitRangeStrategy(Strategy):
    """Defaults and validates a LimitRange, which bounds single containers, pods and PVCs."""

    create_on_update = True

    def default(self, obj: Object) -> None:
        """Fill in the default limits and requests of containers.

        `default` comes from `max`. `defaultRequest` comes from `default`, or else from `min`.
        """
        spec = obj.setdefault("spec", {})
        for item in spec.get("limits", ()):
            if item.get("type") != "Container":
                continue
            limits = item.setdefault("default", {})
            requests = item.setdefault("defaultRequest", {})
            for name, most in item.get("max", {}).items():
                limits.setdefault(name, most)
            for name, amount in limits.items():
                requests.setdefault(name, amount)
            for name, least in item.get("min", {}).items():
                requests.setdefault(name, least)

    def validate(self, obj: Object) -> list[Cause]:
        """Check each entry of a LimitRange, and that no type occurs twice."""
        limits = obj["spec"].get("limits", [])
        wrong: list[Cause] = []
        seen: set[str] = set()
        for index, item in enumerate(limits):
            kind = item.get("type", "")
            if kind in seen:
                wrong.append(fields.duplicate(f"spec.limits[{index}].type", kind))
            seen.add(kind)
            wrong += _check_limit_item(f"spec.limits[{index}]", item)
        return wrong


def _check_limit_item(path: str, item: Object) -> list[Cause]:
    kind = item.get("type", "")
    wrong = names.check(f"{path}.type", kind, names.qualified_name_errors)
    if not wrong and "/" not in kind and kind not in _LIMIT_TYPES:
        detail = "must be a standard limit type or fully qualified"
        wrong.append(fields.invalid(f"{path}.type", kind, detail))
    check = check_container_resource if kind in ("Pod", "Container") else check_resource_name
    for field in _KINDS:
        if kind == "Pod" and field in ("default", "defaultRequest"):
            if item.get(field):
                detail = "may not be specified when `type` is 'Pod'"
                wrong.append(fields.forbidden(f"{path}.{field}", detail))
            continue
        for name in item.get(field, {}):
            wrong += check(f"{path}.{field}[{name}]", name)
    bounded = {*item.get("min", {}), *item.get("max", {})}
    if kind == "PersistentVolumeClaim" and "storage" not in bounded:
        detail = "either minimum or maximum storage value is required, but neither was provided"
        wrong.append(fields.required(f"{path}.limits", detail))
    return wrong + _check_limit_bounds(path, item)


def _check_limit_bounds(path: str, item: Object) -> list[Cause]:
    wrong: list[Cause] = []
    parsed: Parsed = {
        kind: {name: quantity_value(shown) for name, shown in item.get(kind, {}).items()}
        for kind in _KINDS
    }
    if item.get("type") == "Pod":  # refused as such
        parsed["default"] = parsed["defaultRequest"] = {}
    for name in sorted({name for amounts in parsed.values() for name in amounts}):
        for low, high, where, detail in _PAIRS:
            if name not in parsed[low] or name not in parsed[high]:
                continue
            if parsed[low][name] > parsed[high][name]:
                text = detail.format(low=item[low][name], high=item[high][name])
                bound = low if low == "min" else high
                shown = item[bound if where == "default" else where][name]  # as upstream shows it
                wrong.append(fields.invalid(f"{path}.{where}[{name}]", shown, text))
        wrong += _check_limit_ratio(f"{path}.maxLimitRequestRatio[{name}]", name, item, parsed)
        given = parsed["default"].get(name)
        asked = parsed["defaultRequest"].get(name)
        if not may_overcommit(name) and None not in (given, asked) and given != asked:
            shown = item["defaultRequest"][name]
            text = (
                f"default value {item['default'][name]} must equal to defaultRequest value "
                f"{shown} in {name}"
            )
            wrong.append(fields.invalid(f"{path}.defaultRequest[{name}]", shown, text))
    return wrong


def _check_limit_ratio(path: str, name: str, item: Object, parsed: Parsed) -> list[Cause]:
    ratio = parsed["maxLimitRequestRatio"].get(name)
    if ratio is None:
        return []
    shown = item["maxLimitRequestRatio"][name]
    wrong: list[Cause] = []
    if ratio < 1:
        wrong.append(fields.invalid(path, shown, f"ratio {shown} is less than 1"))
    least = parsed["min"].get(name)
    most = parsed["max"].get(name)
    if least and most is not None and ratio > most / least:
        text = f"ratio {shown} is greater than max/min = {float(most / least):f}"
        wrong.append(fields.invalid(path, shown, text))
    return wrong


_PAIRS = (
    ("min", "max", "min", "min value {low} is greater than max value {high}"),
    (
        "min",
        "defaultRequest",
        "defaultRequest",
        "min value {low} is greater than default request value {high}",
    ),
    (
        "defaultRequest",
        "max",
        "defaultRequest",
        "default request value {low} is greater than max value {high}",
    ),
    (
        "defaultRequest",
        "default",
        "defaultRequest",
        "default request value {low} is greater than default limit value {high}",
    ),
    ("min", "default", "default", "min value {low} is greater than default value {high}"),
    ("default", "max", "default", "default value {low} is greater than max value {high}"),
)


def _usage_cell(*, limits: bool) -> Cell:
    def cell(obj: Obj, _: float) -> str:
        status = obj.get("status", {})
        hard = status.get("hard") or {}
        used = status.get("used") or {}
        return ", ".join(
            f"{name}: {used.get(name, '0')}/{hard[name]}"
            for name in sorted(hard)
            if name.startswith("limits") == limits
        )

    return cell


ROWS = (
    Resource(
        kinds.LIMIT_RANGE,
        LimitRangeStrategy(),
        short_names=("limits",),
        effect="defaults and bounds for new pods and PVCs",
    ),
    Resource(
        kinds.RESOURCE_QUOTA,
        ResourceQuotaStrategy(),
        build_columns(
            "Name",
            ("Request", _usage_cell(limits=False)),
            ("Limit", _usage_cell(limits=True)),
            "Age",
        ),
        short_names=("quota",),
        subresources=(STATUS,),
        returns_deleted=True,
        effect="limits what is created in a namespace",
    ),
)
