"""Defaults, validation and columns of Role, ClusterRole and their bindings.

Source: kubernetes rbac `ValidateRole` and `ValidateRoleBinding`.
"""

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.columns import Cell, Obj, build_columns
from wherry.kinds.resource import Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.defaulting import Defaults
from wherry.kinds.rules.selector import validate_label_selector
from wherry.kinds.rules.validation_table import (
    REQUIRED,
    SEGMENT,
    SUBDOMAIN,
    TEXT,
    Required,
    Row,
    RuleTable,
    one_of,
)
from wherry.kinds.strategy import Strategy

_GROUP = "rbac.authorization.k8s.io"
_NAMED = ("Group", "User")


def _check_rule_targets(path: str, rule: Object) -> list[Cause]:
    urls = rule.get("nonResourceURLs")
    at = f"{path}.nonResourceURLs"
    if not urls:
        return _RESOURCES(path, rule)
    if not (rule.get("apiGroups") or rule.get("resources") or rule.get("resourceNames")):
        return []
    detail = "rules cannot apply to both regular resources and non-resource URLs"
    return [fields.invalid(at, urls, detail)]


def _forbid_non_resource_urls(path: str, urls: list[str]) -> list[Cause]:
    return [fields.invalid(path, urls, "namespaced rules cannot apply to non-resource URLs")]


_RESOURCES = RuleTable(
    ("apiGroups", Required("resource rules must supply at least one api group")),
    ("resources", Required("resource rules must supply at least one resource")),
)
_VERBS = ("rules[].verbs", Required("verbs must contain at least one value"))


def _check_aggregation_selector(path: str, selector: Object) -> list[Cause]:
    wrong = validate_label_selector(path, selector)
    return wrong and [*wrong, fields.invalid(path, None, "invalid label selector.")]


class RoleStrategy(Strategy):
    """Validates an RBAC Role, whose rules may not name `nonResourceURLs`."""

    create_on_update = True
    check_name = staticmethod(names.path_segment_errors)
    rules = RuleTable(
        _VERBS,
        ("rules[].nonResourceURLs?", _forbid_non_resource_urls),
        ("rules[]", _check_rule_targets),
    )

    def prepare_create(self, obj: Object) -> None:
        """Store empty `rules` as null, as Kubernetes returns them.

        Argo CD tells null from [] and from no field, and would never find the role in sync.
        """
        obj["rules"] = obj.get("rules") or None

    def prepare_update(self, new: Object, old: Object) -> None:  # noqa: ARG002
        self.prepare_create(new)


class ClusterRoleStrategy(RoleStrategy):
    """Validates an RBAC ClusterRole, which may have `nonResourceURLs` and `aggregationRule`."""

    rules = RuleTable(
        _VERBS,
        ("rules[]", _check_rule_targets),
        ("aggregationRule.clusterRoleSelectors[]", _check_aggregation_selector),
        (
            "aggregationRule.clusterRoleSelectors",
            Required("at least one clusterRoleSelector required if aggregationRule is non-nil"),
        ),
    )


def _default_api_groups(obj: Object) -> None:
    ref = obj.setdefault("roleRef", {})
    for each in (ref, *(s for s in obj.get("subjects", ()) if s.get("kind") in _NAMED)):
        if not each.get("apiGroup"):
            each["apiGroup"] = _GROUP


def _role_ref_rules(*roles: str) -> tuple[Row, ...]:
    return (
        ("roleRef.apiGroup", one_of(_GROUP)),
        ("roleRef.kind", TEXT, one_of(*roles)),
        ("roleRef.name", REQUIRED, SEGMENT),
    )


def _check_subject(path: str, subject: Object) -> list[Cause]:
    kind = subject.get("kind", "")
    if kind == "ServiceAccount":
        return _ACCOUNT(path, subject)
    allowed = ("ServiceAccount", "User", "Group")
    return (
        _NAMED_SUBJECT(path, subject)
        if kind in _NAMED
        else [fields.unsupported(f"{path}.kind", kind, allowed)]
    )


_ACCOUNT = RuleTable(("name?", SUBDOMAIN), ("apiGroup?", one_of("")))
_NAMED_SUBJECT = RuleTable(("apiGroup", TEXT, one_of(_GROUP)))


def _require_subject_namespace(path: str, subject: Object) -> list[Cause]:
    if subject.get("kind") != "ServiceAccount" or subject.get("namespace"):
        return []
    return [fields.required(f"{path}.namespace")]


class RoleBindingStrategy(Strategy):
    """Defaults and validates a RoleBinding, whose `roleRef` is immutable."""

    create_on_update = True
    check_name = staticmethod(names.path_segment_errors)
    defaults = Defaults(then=_default_api_groups)
    rules = RuleTable(
        *_role_ref_rules("Role", "ClusterRole"),
        ("subjects[].name", REQUIRED),
        ("subjects[]", _check_subject),
    )

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Refuse a change of `roleRef`."""
        if new.get("roleRef") == old.get("roleRef"):
            return []
        return [fields.invalid("roleRef", new.get("roleRef"), "cannot change roleRef")]


class ClusterRoleBindingStrategy(RoleBindingStrategy):
    """Defaults and validates a ClusterRoleBinding, whose `roleRef` must be a ClusterRole."""

    rules = RuleTable(
        *_role_ref_rules("ClusterRole"),
        ("subjects[].name", REQUIRED),
        ("subjects[]", _check_subject, _require_subject_namespace),
    )


def _role_cell(obj: Obj, _: float) -> str:
    role = obj.get("roleRef") or {}
    return f"{role.get('kind', '')}/{role.get('name', '')}"


def _subjects_cell(kind: str) -> Cell:
    def cell(obj: Obj, _: float) -> str:
        found = [s for s in obj.get("subjects") or () if s.get("kind") == kind]
        prefixes = [f"{s.get('namespace', '')}/" if kind == "ServiceAccount" else "" for s in found]
        return ", ".join(p + s.get("name", "") for p, s in zip(prefixes, found, strict=True))

    return cell


_BINDING_COLUMNS = build_columns(
    "Name",
    ("Role", _role_cell),
    "Age",
    ("Users+", _subjects_cell("User")),
    ("Groups+", _subjects_cell("Group")),
    ("ServiceAccounts+", _subjects_cell("ServiceAccount")),
)
ROWS = (
    Resource(kinds.CLUSTER_ROLE, ClusterRoleStrategy(), effect="RBAC; aggregation controller"),
    Resource(
        kinds.CLUSTER_ROLE_BINDING, ClusterRoleBindingStrategy(), _BINDING_COLUMNS, effect="RBAC"
    ),
    Resource(kinds.ROLE, RoleStrategy(), effect="RBAC"),
    Resource(kinds.ROLE_BINDING, RoleBindingStrategy(), _BINDING_COLUMNS, effect="RBAC"),
)
