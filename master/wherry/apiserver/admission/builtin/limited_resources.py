"""`limitedResources` of the ResourceQuotaConfiguration: what may be used only under a quota. Pure.

Source: kubernetes `apiserver/pkg/admission/plugin/resourcequota`.
"""

from collections.abc import Sequence
from typing import Literal

import msgspec

from wherry.api import Object
from wherry.api.kinds import Kind
from wherry.kinds.quota_usage import add_usage, in_scope, tracked_resource_names, usage_of
from wherry.kinds.rules.formats import quantity_value


class ScopeRequirement(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """An entry of `matchScopes`, as in a quota's `scopeSelector`."""

    scope_name: Literal[
        "Terminating",
        "NotTerminating",
        "BestEffort",
        "NotBestEffort",
        "PriorityClass",
        "CrossNamespacePodAffinity",
        "VolumeAttributesClass",
    ]
    operator: Literal["In", "NotIn", "Exists", "DoesNotExist"] = "Exists"
    values: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if bool(self.values) != (self.operator in ("In", "NotIn")):
            raise ValueError(
                "values are required with the operators In and NotIn, and forbidden with others"
            )

    def __str__(self) -> str:
        return f"{{{self.scope_name} {self.operator} [{' '.join(self.values)}]}}"


class LimitedResource(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """A resource of which some use needs a quota: by parts of quota names, or by scopes."""

    resource: str
    api_group: str = ""
    match_contains: tuple[str, ...] = ()
    match_scopes: tuple[ScopeRequirement, ...] = ()


class ResourceQuotaConfiguration(
    msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True
):
    """A ResourceQuotaConfiguration; its older versions are of the kind Configuration."""

    api_version: str = ""
    kind: Literal["ResourceQuotaConfiguration", "Configuration"] = "ResourceQuotaConfiguration"
    limited_resources: tuple[LimitedResource, ...] = ()

    def limits_for_kind(self, kind: Kind) -> list[LimitedResource]:
        address = kind.group, kind.plural
        return [one for one in self.limited_resources if (one.api_group, one.resource) == address]


def missing_quota_message(
    limited: Sequence[LimitedResource],
    kind: Kind,
    obj: Object,
    old: Object | None,
    quotas: Sequence[Object],
    *,
    now: float,
) -> str:
    """Return upstream's refusal if `obj` uses what is limited, and no quota covers it; else ""."""
    usage = usage_of(kind, obj, now=now)
    growth = usage if old is None else add_usage(usage, usage_of(kind, old, now=now), -1)
    if not any(quantity_value(amount) > 0 for amount in growth.values()):
        return ""
    matching = [quota for quota in quotas if in_scope(kind, obj, quota)]
    counted = {
        name
        for each in matching
        for name in tracked_resource_names(kind, each["spec"].get("hard", {}))
    }
    names = [
        name
        for name in sorted(usage.keys() - counted)
        if quantity_value(usage[name]) > 0
        and any(part in name for each in limited for part in each.match_contains)
    ]
    if names:
        return f"insufficient quota to consume: {','.join(names)}"
    covered = {
        scope["scopeName"]
        for quota in quotas
        for scope in _quota_scopes(quota)
        if _matches_scope(kind, obj, scope)
    }
    scopes = [
        str(scope)
        for each in limited
        for scope in each.match_scopes
        if scope.scope_name not in covered and _matches_scope(kind, obj, msgspec.to_builtins(scope))
    ]
    return f"insufficient quota to match these scopes: [{' '.join(scopes)}]" if scopes else ""


def _quota_scopes(quota: Object) -> list[Object]:
    spec = quota["spec"]
    plain = [{"scopeName": name, "operator": "Exists"} for name in spec.get("scopes", ())]
    return [*plain, *spec.get("scopeSelector", {}).get("matchExpressions", ())]


def _matches_scope(kind: Kind, obj: Object, scope: Object) -> bool:
    return in_scope(kind, obj, {"spec": {"scopeSelector": {"matchExpressions": [scope]}}})
