"""Single RBAC decisions with their reasons, their cache, and the edges of constrained
impersonation.
"""

import pytest

from wherry.apiserver.access.authorization import decision_cache
from wherry.apiserver.access.authorization.decision_cache import DecisionCache
from wherry.apiserver.access.authorization.rbac import RbacAuthorizer
from wherry.apiserver.access.authorization.rule import PolicyRule, uncovered_rules
from wherry.apiserver.access.constrained_impersonation import impersonation_modes
from wherry.apiserver.verbs import RequestAttributes, User

ANN = User("ann")
GET_PODS = RequestAttributes("get", resource="pods", namespace="shop")


def role(name, **rule):
    return {"metadata": {"name": name}, "rules": [{"verbs": ["get"], "apiGroups": [""], **rule}]}


def binding(role_name, kind="ClusterRole", **meta):
    return {
        "metadata": {"name": f"to-{role_name}", **meta},
        "roleRef": {"kind": kind, "name": role_name},
        "subjects": [{"kind": "User", "name": "ann"}],
    }


def authorizer(*objects):
    made = RbacAuthorizer()
    for each in objects:
        made.add(each)
    return made


MISSING = 'clusterrole.rbac.authorization.k8s.io "a" not found'


@pytest.mark.parametrize(
    ("objects", "reason"),
    [
        (
            [role("a", resources=["pods"]), binding("a")],
            'RBAC: allowed by ClusterRoleBinding "to-a" of ClusterRole "a" to User "ann"',
        ),
        ([role("a", resources=["secrets"]), binding("a")], ""),
        ([role("a", resources=["*/"]), binding("a")], ""),
        ([binding("a")], f"RBAC: {MISSING}"),
        (
            [binding("a"), binding("b", "Role", namespace="shop")],
            f'RBAC: [{MISSING}, role.rbac.authorization.k8s.io "b" not found]',
        ),
    ],
)
def test_reason_names_the_cluster_role_binding_or_only_the_roles_that_are_missing(objects, reason):
    assert authorizer(*objects).authorize(ANN, GET_PODS).reason == reason


def test_resource_names_do_not_restrict_a_non_resource_url():
    rbac = authorizer(role("a", nonResourceURLs=["/metrics"], resourceNames=["x"]), binding("a"))
    assert rbac.authorize(ANN, RequestAttributes("get", path="/metrics")).allowed


def test_removed_binding_leaves_nothing_in_the_index():
    rbac = authorizer(binding("a"))
    rbac.remove(binding("a"))
    assert not rbac._grants


def test_removed_binding_leaves_the_users_other_rights():
    rbac = authorizer(role("b", resources=["pods"]), binding("a"), binding("b"))
    rbac.remove(binding("a"))
    assert rbac.authorize(ANN, GET_PODS).allowed


def test_rule_with_resource_names_covers_a_rule_for_one_of_them():
    held = PolicyRule(("get",), ("",), ("pods",), ("a", "b"))
    assert not list(uncovered_rules([PolicyRule(("get",), ("",), ("pods",), ("a",))], [held]))


def computed_for(*users):
    computed = []
    cache = DecisionCache(lambda user, _: computed.append(user.name) or "decision")
    for name in users:
        cache.get(User(name), GET_PODS)
    return computed


def test_decision_cache_starts_anew_when_it_is_full(monkeypatch):
    monkeypatch.setattr(decision_cache, "_MAX_ANSWERS", 2)
    assert computed_for("a", "b", "a", "b", "c", "a") == ["a", "b", "c", "a"]


def test_decision_cache_keeps_no_question_of_more_than_4096_characters():
    longest = "x" * (4096 - len(repr(("", (), "shop", "get", "", "pods", "", ""))))
    assert len(computed_for(longest, longest)) == 1
    assert len(computed_for(f"{longest}x", f"{longest}x")) == 2


def header(resource, name, key=""):
    return RequestAttributes("impersonate", resource=resource, subresource=key, name=name)


@pytest.mark.parametrize(
    ("user", "other_header", "is_possible"),
    [
        ("joe", header("userextras", "red", "example.com/team"), True),
        ("joe", header("userextras", "red", "team"), False),
        ("joe", header("groups", ""), False),
        ("system:node:n1", header("groups", "devs"), False),
    ],
)
def test_constrained_impersonation_refuses_invalid_headers_and_groups_for_a_node(
    user, other_header, is_possible
):
    identity = [header("users", user), other_header]
    assert bool(list(impersonation_modes(ANN, User(user), identity, GET_PODS))) == is_possible
