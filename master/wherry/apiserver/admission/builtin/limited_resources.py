"""`limitedResources` of the ResourceQuotaConfiguration: what may be used only under a quota. Pure.

Source: kubernetes `apiserver/pkg/admission/plugin/resourcequota`.
"""

from collections.abc import Sequence
from typing import Literal

import msgspec

from wherry.api import Object
from wherry.api.kinds import Kind
from wherry.kinds.rules.formats import amount_of
from wherry.kinds.usage import add, in_scope, tracked, usage_of


class Scope(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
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


class Limited(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """A resource of which some use needs a quota: by parts of quota names, or by scopes."""

    resource: str
    api_group: str = ""
    match_contains: tuple[str, ...] = ()
    match_scopes: tuple[Scope, ...] = ()


class Configuration(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """A ResourceQuotaConfiguration; its older versions are of the kind Configuration."""

    api_version: str = ""
    kind: Literal["ResourceQuotaConfiguration", "Configuration"] = "ResourceQuotaConfiguration"
    limited_resources: tuple[Limited, ...] = ()

    def of(self, kind: Kind) -> list[Limited]:
        address = kind.group, kind.plural
        return [one for one in self.limited_resources if (one.api_group, one.resource) == address]


def uncovered(
    limited: Sequence[Limited],
    kind: Kind,
    obj: Object,
    old: Object | None,
    quotas: Sequence[Object],
    *,
    now: float,
) -> str:
    """Return upstream's refusal if `obj` uses what is limited, and no quota covers it; else ""."""
    usage = usage_of(kind, obj, now=now)
    growth = usage if old is None else add(usage, usage_of(kind, old, now=now), -1)
    if not any(amount_of(amount) > 0 for amount in growth.values()):
        return ""
    matching = [quota for quota in quotas if in_scope(kind, obj, quota)]
    counted = {name for each in matching for name in tracked(kind, each["spec"].get("hard", {}))}
    names = [
        name
        for name in sorted(usage.keys() - counted)
        if amount_of(usage[name]) > 0
        and any(part in name for each in limited for part in each.match_contains)
    ]
    if names:
        return f"insufficient quota to consume: {','.join(names)}"
    covered = {
        scope["scopeName"] for quota in quotas for scope in _scopes(quota) if _has(kind, obj, scope)
    }
    scopes = [
        str(scope)
        for each in limited
        for scope in each.match_scopes
        if scope.scope_name not in covered and _has(kind, obj, msgspec.to_builtins(scope))
    ]
    return f"insufficient quota to match these scopes: [{' '.join(scopes)}]" if scopes else ""


def _scopes(quota: Object) -> list[Object]:
    spec = quota["spec"]
    plain = [{"scopeName": name, "operator": "Exists"} for name in spec.get("scopes", ())]
    return [*plain, *spec.get("scopeSelector", {}).get("matchExpressions", ())]


def _has(kind: Kind, obj: Object, scope: Object) -> bool:
    return in_scope(kind, obj, {"spec": {"scopeSelector": {"matchExpressions": [scope]}}})
