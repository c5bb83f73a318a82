"""The RBAC authorizer: an index of roles and bindings, and the decisions made from it. Pure.

A request is allowed if a rule matches it in any role that is bound to the user, or to one of the
user's groups, cluster-wide or in the request's namespace. No rule denies.

Bindings are indexed by subject, so the roles of other users cost nothing. The decision for a user's
verb on a resource is cached until a role or binding changes, for all names at once. Source:
kubernetes `plugin/pkg/auth/authorizer/rbac`.
"""

from collections.abc import Iterator
from typing import NamedTuple

from wherry.api import Object
from wherry.apiserver.access.authorization.decision_cache import DecisionCache
from wherry.apiserver.access.authorization.rule import PolicyRule, parse_role_rules
from wherry.apiserver.access.gate import AuthorizationDecision
from wherry.apiserver.verbs import RequestAttributes, User

RoleKey = tuple[str, str]
"""Namespace and name; a ClusterRole and a ClusterRoleBinding have the namespace ""."""
Subject = tuple[str, str, str]
"""The binding's namespace, User or Group, and a name."""


class Grant(NamedTuple):
    """The role that a binding gives to one subject, and the decision that names the binding."""

    role: RoleKey
    decision: AuthorizationDecision


class _DecisionsByName(NamedTuple):
    by_name: dict[str, AuthorizationDecision]
    otherwise: AuthorizationDecision


class RbacAuthorizer:
    """The roles and bindings of a cluster, indexed by subject."""

    def __init__(self) -> None:
        self._roles: dict[RoleKey, tuple[PolicyRule, ...]] = {}
        self._grants: dict[Subject, dict[str, Grant]] = {}
        """The granted roles, by subject and then by the name of the binding."""
        self._answers = DecisionCache(self._compute_decisions)

    def add(self, obj: Object) -> None:
        """Add a role or binding to the index, after `remove` of its old version."""
        self._answers.clear()
        if "roleRef" not in obj:
            self._roles[_object_key(obj)] = parse_role_rules(obj)
            return
        for subject, grant in grants_by_subject(obj).items():
            self._grants.setdefault(subject, {})[obj["metadata"]["name"]] = grant

    def remove(self, obj: Object) -> None:
        """Remove from the index a role or binding that was passed to `add`."""
        self._answers.clear()
        if "roleRef" not in obj:
            del self._roles[_object_key(obj)]
            return
        for subject in grants_by_subject(obj):
            del self._grants[subject][obj["metadata"]["name"]]
            if not self._grants[subject]:
                del self._grants[subject]

    def authorize(self, user: User, attributes: RequestAttributes) -> AuthorizationDecision:
        """Decide by RBAC whether `user` may make the request `attributes`.

        The decision's reason names the binding that allows the request, or the bound roles that do
        not exist.
        """
        answer = self._answers.get(user, attributes)
        return answer.by_name.get(attributes.name, answer.otherwise)

    def rules_for_user(self, user: User, namespace: str) -> list[PolicyRule]:
        """Return the user's RBAC rules in `namespace`; with "" only the cluster-wide rules."""
        roles = (
            self._roles.get(grant.role, ()) for grant in self._grants_for_user(user, namespace)
        )
        return list(dict.fromkeys(rule for rules in roles for rule in rules))

    def _compute_decisions(self, user: User, attributes: RequestAttributes) -> _DecisionsByName:
        by_name: dict[str, AuthorizationDecision] = {}
        missing: set[RoleKey] = set()
        for role, decision in self._grants_for_user(user, attributes.namespace):
            if role not in self._roles:
                missing.add(role)
            for rule in self._roles.get(role, ()):
                if not rule.allows_request(attributes):
                    continue
                if attributes.path or not rule.resource_names:
                    return _DecisionsByName({}, decision)
                by_name |= dict.fromkeys(rule.resource_names, decision)
        return _DecisionsByName(
            by_name, AuthorizationDecision(allowed=False, reason=_missing_roles_message(missing))
        )

    def _grants_for_user(self, user: User, namespace: str) -> Iterator[Grant]:
        subjects = [("User", user.name), *(("Group", group) for group in user.groups)]
        for scope in ("", namespace) if namespace else ("",):
            for kind, name in subjects:
                yield from self._grants.get((scope, kind, name), {}).values()


def _object_key(obj: Object) -> RoleKey:
    return obj["metadata"].get("namespace", ""), obj["metadata"]["name"]


def grants_by_subject(binding: Object) -> dict[Subject, Grant]:
    """Return what a RoleBinding or ClusterRoleBinding gives to each of its subjects."""
    namespace, name = _object_key(binding)
    ref = binding["roleRef"]
    role = (namespace if ref["kind"] == "Role" else "", ref["name"])
    by = f'RoleBinding "{name}/{namespace}"' if namespace else f'ClusterRoleBinding "{name}"'
    reason = f'RBAC: allowed by {by} of {ref["kind"]} "{ref["name"]}"'
    grants = {}
    for subject in binding.get("subjects") or ():
        kind = subject["kind"]
        who = subject["name"]
        shown = subject["name"]
        if kind == "ServiceAccount":
            home = subject.get("namespace") or namespace
            kind, who, shown = "User", f"system:serviceaccount:{home}:{who}", f"{who}/{home}"
        decision = AuthorizationDecision(
            allowed=True, reason=f'{reason} to {subject["kind"]} "{shown}"'
        )
        grants[namespace, kind, who] = Grant(role, decision)
    return grants


def _missing_roles_message(roles: set[RoleKey]) -> str:
    each = [
        f'{"role" if namespace else "clusterrole"}.rbac.authorization.k8s.io "{name}" not found'
        for namespace, name in sorted(roles)
    ]
    if not each:
        return ""
    return f"RBAC: {each[0]}" if len(each) == 1 else f"RBAC: [{', '.join(each)}]"
