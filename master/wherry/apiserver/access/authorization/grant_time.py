"""Since when RBAC has allowed a request without a break. Pure.

A right exists while a binding names the user and that binding's role has the rule. Either can be
older than the right:

    binding "readers"   created 1 ---- names ann 4 ------------------------- now
    role "reader"       created 2 --------------- lists ConfigMaps 6 ------- now
    binding "ann"                                   5 ------ deleted 7

If the role of the binding "ann" always had the rule, ann has held the right since 5, because the
spans 5 to 7 and 6 to now overlap. Without that binding it is 6.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from wherry.api import Object
from wherry.apiserver.access.authorization.rbac import RoleKey, Subject, grants_by_subject
from wherry.apiserver.access.authorization.rule import PolicyRule, parse_role_rules
from wherry.apiserver.verbs import RequestAttributes, User


class RbacVersion(NamedTuple):
    """A role or binding as it was from `since` on; None if it was deleted then."""

    key: str
    since: int
    object: Object | None


class _Span(NamedTuple):
    since: int
    until: float


@dataclass(slots=True)
class RbacPast:
    """The versions of some roles and bindings, each with the time in which it held."""

    roles: dict[RoleKey, list[tuple[_Span, Sequence[PolicyRule]]]] = field(
        default_factory=lambda: defaultdict(list)
    )
    bindings: dict[Subject, list[tuple[_Span, RoleKey]]] = field(
        default_factory=lambda: defaultdict(list)
    )


def index_versions(versions: Iterable[RbacVersion]) -> RbacPast:
    """Index versions by role and by subject. An object does not exist before its first version."""
    past = RbacPast()
    replaced_at: dict[str, int] = {}
    for key, since, obj in sorted(versions, key=lambda each: each.since, reverse=True):
        span = _Span(since, replaced_at.get(key, math.inf))
        replaced_at[key] = since
        if obj is None:
            continue
        try:
            if "roleRef" in obj:
                for subject, grant in grants_by_subject(obj).items():
                    past.bindings[subject].append((span, grant.role))
            else:
                role = obj["metadata"].get("namespace", ""), obj["metadata"]["name"]
                past.roles[role].append((span, parse_role_rules(obj)))
        except (KeyError, TypeError, msgspec.ValidationError):
            continue  # stored without validation; the authorizer ignores it too
    return past


def granted_since(pasts: Sequence[RbacPast], user: User, asked: RequestAttributes) -> int | None:
    """Return since when `user` may make the request `asked`; None if RBAC does not allow it now."""
    names = [("User", user.name), *(("Group", group) for group in user.groups)]
    subjects = [(scope, *name) for scope in {"", asked.namespace} for name in names]
    bound: dict[RoleKey, list[_Span]] = defaultdict(list)
    for past in pasts:
        for subject in subjects:
            for span, role in past.bindings.get(subject, ()):
                bound[role].append(span)
    held = []
    for role, spans in bound.items():
        allowing = _merge(
            span
            for past in pasts
            for span, rules in past.roles.get(role, ())
            if any(rule.allows_request(asked) and rule.has_name(asked.name) for rule in rules)
        )
        for binding in _merge(spans):
            both = (
                _Span(max(binding.since, a.since), min(binding.until, a.until)) for a in allowing
            )
            held += [span for span in both if span.since < span.until]
    return next((span.since for span in _merge(held) if span.until == math.inf), None)


def _merge(spans: Iterable[_Span]) -> list[_Span]:
    """Join the spans that overlap or touch."""
    merged: list[_Span] = []
    for span in sorted(spans):
        if merged and span.since <= merged[-1].until:
            merged[-1] = _Span(merged[-1].since, max(merged[-1].until, span.until))
        else:
            merged.append(span)
    return merged
