"""Defaults, validation and columns of Role, ClusterRole and their bindings.

Source: kubernetes rbac `ValidateRole` and `ValidateRoleBinding`.
"""

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.columns import Cell, Obj, columns
from wherry.kinds.resource import Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.defaulting import Defaults
from wherry.kinds.rules.selector import validate_label_selector
from wherry.kinds.rules.table import (
    REQUIRED,
    SEGMENT,
    SUBDOMAIN,
    TEXT,
    Required,
    Row,
    Rules,
    one_of,
)
from wherry.kinds.strategy import Strategy

_GROUP = "rbac.authorization.k8s.io"
_NAMED = ("Group", "User")


def _urls(path: str, rule: Object) -> list[Cause]:
    urls, at = rule.get("nonResourceURLs"), f"{path}.nonResourceURLs"
    if not urls:
        return _RESOURCES(path, rule)
    if not (rule.get("apiGroups") or rule.get("resources") or rule.get("resourceNames")):
        return []
    detail = "rules cannot apply to both regular resources and non-resource URLs"
    return [fields.invalid(at, urls, detail)]


def _no_urls(path: str, urls: list[str]) -> list[Cause]:
    return [fields.invalid(path, urls, "namespaced rules cannot apply to non-resource URLs")]


_RESOURCES = Rules(
    ("apiGroups", Required("resource rules must supply at least one api group")),
    ("resources", Required("resource rules must supply at least one resource")),
)
_VERBS = ("rules[].verbs", Required("verbs must contain at least one value"))


def _selector(path: str, selector: Object) -> list[Cause]:
    wrong = validate_label_selector(path, selector)
    return wrong and [*wrong, fields.invalid(path, None, "invalid label selector.")]


class RoleStrategy(Strategy):
    """Validates an RBAC Role, whose rules may not name `nonResourceURLs`."""

    create_on_update = True
    check_name = staticmethod(names.path_segment)
    rules = Rules(_VERBS, ("rules[].nonResourceURLs?", _no_urls), ("rules[]", _urls))


class ClusterRoleStrategy(RoleStrategy):
    """Validates an RBAC ClusterRole, which may have `nonResourceURLs` and `aggregationRule`."""

    rules = Rules(
        _VERBS,
        ("rules[]", _urls),
        ("aggregationRule.clusterRoleSelectors[]", _selector),
        (
            "aggregationRule.clusterRoleSelectors",
            Required("at least one clusterRoleSelector required if aggregationRule is non-nil"),
        ),
    )


def _groups(obj: Object) -> None:
    ref = obj.setdefault("roleRef", {})
    for each in (ref, *(s for s in obj.get("subjects", ()) if s.get("kind") in _NAMED)):
        if not each.get("apiGroup"):
            each["apiGroup"] = _GROUP


def _bound_to(*roles: str) -> tuple[Row, ...]:
    return (
        ("roleRef.apiGroup", one_of(_GROUP)),
        ("roleRef.kind", TEXT, one_of(*roles)),
        ("roleRef.name", REQUIRED, SEGMENT),
    )


def _subject(path: str, subject: Object) -> list[Cause]:
    kind = subject.get("kind", "")
    if kind == "ServiceAccount":
        return _ACCOUNT(path, subject)
    allowed = ("ServiceAccount", "User", "Group")
    return (
        _NAMED_SUBJECT(path, subject)
        if kind in _NAMED
        else [fields.unsupported(f"{path}.kind", kind, allowed)]
    )


_ACCOUNT = Rules(("name?", SUBDOMAIN), ("apiGroup?", one_of("")))
_NAMED_SUBJECT = Rules(("apiGroup", TEXT, one_of(_GROUP)))


def _placed(path: str, subject: Object) -> list[Cause]:
    if subject.get("kind") != "ServiceAccount" or subject.get("namespace"):
        return []
    return [fields.required(f"{path}.namespace")]


class RoleBindingStrategy(Strategy):
    """Defaults and validates a RoleBinding, whose `roleRef` is immutable."""

    create_on_update = True
    check_name = staticmethod(names.path_segment)
    defaults = Defaults(then=_groups)
    rules = Rules(
        *_bound_to("Role", "ClusterRole"), ("subjects[].name", REQUIRED), ("subjects[]", _subject)
    )

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Refuse a change of `roleRef`."""
        if new.get("roleRef") == old.get("roleRef"):
            return []
        return [fields.invalid("roleRef", new.get("roleRef"), "cannot change roleRef")]


class ClusterRoleBindingStrategy(RoleBindingStrategy):
    """Defaults and validates a ClusterRoleBinding, whose `roleRef` must be a ClusterRole."""

    rules = Rules(
        *_bound_to("ClusterRole"),
        ("subjects[].name", REQUIRED),
        ("subjects[]", _subject, _placed),
    )


def _role(obj: Obj, _: float) -> str:
    role = obj.get("roleRef") or {}
    return f"{role.get('kind', '')}/{role.get('name', '')}"


def _subjects(kind: str) -> Cell:
    def cell(obj: Obj, _: float) -> str:
        found = [s for s in obj.get("subjects") or () if s.get("kind") == kind]
        prefixes = [f"{s.get('namespace', '')}/" if kind == "ServiceAccount" else "" for s in found]
        return ", ".join(p + s.get("name", "") for p, s in zip(prefixes, found, strict=True))

    return cell


_BINDING_COLUMNS = columns(
    "Name",
    ("Role", _role),
    "Age",
    ("Users+", _subjects("User")),
    ("Groups+", _subjects("Group")),
    ("ServiceAccounts+", _subjects("ServiceAccount")),
)
ROWS = (
    Resource(kinds.CLUSTER_ROLE, ClusterRoleStrategy(), effect="RBAC; aggregation controller"),
    Resource(
        kinds.CLUSTER_ROLE_BINDING, ClusterRoleBindingStrategy(), _BINDING_COLUMNS, effect="RBAC"
    ),
    Resource(kinds.ROLE, RoleStrategy(), effect="RBAC"),
    Resource(kinds.ROLE_BINDING, RoleBindingStrategy(), _BINDING_COLUMNS, effect="RBAC"),
)
