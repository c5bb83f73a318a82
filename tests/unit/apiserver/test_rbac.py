"""RBAC against a brute-force reading of the rules, over a world small enough to list every
request.
"""

from itertools import product
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from support.search import sized
from wherry.api import kinds
from wherry.apiserver.access.authorization.authorizer import RBAC_KINDS, Authorizer
from wherry.apiserver.access.authorization.rbac import RbacAuthorizer
from wherry.apiserver.access.authorization.rule import PolicyRule, parse_role_rules, uncovered_rules
from wherry.apiserver.cache.cache import WatchCache
from wherry.apiserver.cache.entry_codec import encode
from wherry.apiserver.verbs import RequestAttributes, User
from wherry.kinds.catalogue import BUILT_IN

Object = dict[str, Any]
# What each word of a rule stands for, spelled out. Only a wildcard reaches what begins with "z".
VERBS = {"get": {"get"}, "*": {"get", "z"}}
GROUPS = {"": {""}, "*": {"", "z"}}
RESOURCES = {
    "pods": {"pods"},
    "pods/log": {"pods/log"},
    "pods/*": {"pods/*"},
    "*/log": {"pods/log", "z/log"},
    "*": {"pods", "pods/log", "pods/*", "z", "z/log"},
}
NAMES = ("a", "*", "")
PATHS = {"/a": {"/a"}, "/a/*": {"/a/z"}, "/a*": {"/a", "/a/z", "/az"}}
PATHS["*"] = {*PATHS["/a*"], "/z"}
USERS = (User("x"), User("y", ("x",)), User("system:serviceaccount:one:x"))
SUBJECTS = (
    {"kind": "User", "name": "x"},
    {"kind": "Group", "name": "x"},
    {"kind": "ServiceAccount", "name": "x", "namespace": "one"},
    {"kind": "ServiceAccount", "name": "x"},
)
SCOPES = ("", "one", "two")


def some(words, least: int = 1):
    return st.lists(st.sampled_from(list(words)), min_size=least, max_size=2)


RULES = st.lists(
    st.fixed_dictionaries(
        {
            "verbs": some(VERBS),
            "apiGroups": some(GROUPS),
            "resources": some(RESOURCES),
            "resourceNames": some(NAMES[:2], 0),
        }
    )
    | st.fixed_dictionaries({"verbs": some(VERBS), "nonResourceURLs": some(PATHS)}),
    min_size=1,
    max_size=3,
)
ROLES = st.fixed_dictionaries({"rules": RULES})
REFS = st.sampled_from([{"kind": kind, "name": "n"} for kind in ("ClusterRole", "Role")])
BINDINGS = st.fixed_dictionaries({"roleRef": REFS, "subjects": some(SUBJECTS)})
PLACES = {
    (kinds.CLUSTER_ROLE, "", "n"): ROLES,
    (kinds.CLUSTER_ROLE, "", "unbound"): ROLES,
    (kinds.ROLE, "one", "n"): ROLES,
    (kinds.CLUSTER_ROLE_BINDING, "", "n"): BINDINGS,
    (kinds.ROLE_BINDING, "one", "n"): BINDINGS,
    (kinds.ROLE_BINDING, "one", "m"): BINDINGS,
    (kinds.ROLE_BINDING, "two", "n"): BINDINGS,
}
CHANGES = st.fixed_dictionaries({}, optional={at: of | st.none() for at, of in PLACES.items()})


def spelled_out(rules: list[Object]) -> set[tuple[str, ...]]:
    """Return every request that the rules allow."""
    found: set[tuple[str, ...]] = set()
    for rule in rules:
        verbs, groups, resources, paths = (
            {value for word in rule.get(field, ()) for value in meaning[word]}
            for field, meaning in zip(
                ("verbs", "apiGroups", "resources", "nonResourceURLs"),
                (VERBS, GROUPS, RESOURCES, PATHS),
                strict=True,
            )
        )
        found |= {*product(verbs, groups, resources, rule.get("resourceNames") or NAMES)}
        found |= {*product(verbs, paths)}
    return found


REQUESTS = spelled_out([dict.fromkeys(("verbs", "apiGroups", "resources", "nonResourceURLs"), "*")])


def brute_force(objects: dict[Any, Object | None], user: User, scope: str) -> set[tuple[str, ...]]:
    rules = []
    for (_, namespace, _), binding in objects.items():
        if not binding or "roleRef" not in binding or namespace not in ("", scope):
            continue
        meant = [*USERS, USERS[2] if namespace == "one" else None]
        if any(meant[SUBJECTS.index(subject)] == user for subject in binding["subjects"]):
            local = namespace and binding["roleRef"]["kind"] == "Role"
            role = objects.get(
                (kinds.ROLE, namespace, "n") if local else (kinds.CLUSTER_ROLE, "", "n")
            )
            rules += role["rules"] if role else []
    return spelled_out(rules)


def attributes(request: tuple[str, ...], scope: str) -> RequestAttributes:
    if len(request) == 2:
        return RequestAttributes(request[0], namespace=scope, path=request[1])
    verb, group, both, name = request
    resource, _, subresource = both.partition("/")
    return RequestAttributes(verb, group, "v1", resource, subresource, scope, name)


class Caches(dict):
    def __init__(self, ring_events: int = 100) -> None:
        rows = [BUILT_IN[kind] for kind in (*RBAC_KINDS, kinds.POD)]
        super().__init__({row: WatchCache(row, ring_events=ring_events) for row in rows})

    def write(self, kind: kinds.Kind, namespace: str, name: str, body: Object | None) -> None:
        cache = self[BUILT_IN[kind]]
        key = cache.resource.storage_key(namespace, name)
        at = cache.revision + 1
        head = {"metadata": {"name": name, "namespace": namespace}, "apiVersion": "", "kind": ""}
        cache.apply(
            [(key, body and cache.codec.decode_entry(key, encode(head | body), at), at)], at
        )


@settings(max_examples=sized(12, release=50), deadline=None)
@given(st.fixed_dictionaries(PLACES), st.lists(CHANGES, max_size=2), st.sampled_from([1, 100]))
def test_decisions_equal_brute_force_while_roles_change(first, changes, ring_events) -> None:
    caches = Caches(ring_events)
    objects = {}
    authorizer = Authorizer(caches)
    for step in (first, *changes):
        objects |= step
        for place, body in step.items():
            caches.write(*place, body)
        for user, scope in product(USERS, SCOPES):
            allowed = {
                r for r in REQUESTS if authorizer.authorize(user, attributes(r, scope)).allowed
            }
            listed = spelled_out(
                [rule.to_dict() for rule in authorizer.rbac_rules_held(user, scope)]
            )
            assert allowed == listed == brute_force(objects, user, scope)


@settings(max_examples=sized(25, release=100), deadline=None)
@given(RULES, RULES)
def test_rules_cover_other_rules_if_they_allow_all_their_requests(wanted, held) -> None:
    gaps = uncovered_rules(parse_role_rules({"rules": wanted}), parse_role_rules({"rules": held}))
    missing = spelled_out([rule.to_dict() for rule in gaps])
    lacking = spelled_out(wanted) - spelled_out(held)
    assert lacking <= missing <= spelled_out(wanted)
    assert bool(missing) == bool(lacking)


def test_coverage_check_of_a_huge_rule_returns_one_uncovered_rule() -> None:
    words = tuple(map(str, range(1000)))
    gaps = uncovered_rules(
        [PolicyRule(words, words, words)], [PolicyRule(words[1:], ("*",), ("*",))]
    )
    assert list(gaps) == [PolicyRule(("0",), words, words)]


def test_a_malformed_role_and_a_rebuilt_cache_grant_nothing() -> None:
    caches = Caches()
    authorizer = Authorizer(caches)
    asked = RequestAttributes("get", path="/a")
    binding = {"roleRef": {"kind": "ClusterRole", "name": "n"}, "subjects": SUBJECTS}
    caches.write(kinds.CLUSTER_ROLE_BINDING, "", "n", binding)
    for verbs, allowed in (("get", False), (["get"], True)):
        caches.write(
            kinds.CLUSTER_ROLE, "", "n", {"rules": [{"verbs": verbs, "nonResourceURLs": ["*"]}]}
        )
        assert authorizer.authorize(USERS[0], asked).allowed is allowed
    roles = caches[BUILT_IN[kinds.CLUSTER_ROLE]]
    roles.replace([], roles.revision)  # as after a restore
    assert not authorizer.authorize(USERS[0], asked).allowed


def test_reasons_name_the_binding_or_the_missing_role() -> None:
    rbac = RbacAuthorizer()
    meta = {"namespace": "one", "name": "n"}
    asked = attributes(("get", "", "pods", "a"), "one")
    rbac.add({"metadata": meta, "roleRef": {"kind": "Role", "name": "n"}, "subjects": SUBJECTS})
    assert (
        rbac.authorize(USERS[2], asked).reason
        == 'RBAC: role.rbac.authorization.k8s.io "n" not found'
    )
    rbac.add({"metadata": meta, "rules": [PolicyRule(("get",), ("",), ("pods",)).to_dict()]})
    assert rbac.authorize(USERS[2], asked).reason == (
        'RBAC: allowed by RoleBinding "n/one" of Role "n" to ServiceAccount "x/one"'
    )
