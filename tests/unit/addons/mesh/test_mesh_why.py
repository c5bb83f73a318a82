"""The mesh's steps in `wherry why --from --to`."""

import pytest

from support.objects.mesh import Translated, endpoints, obj, pod, service
from wherry.addons.mesh import why
from wherry.control.explanation import Connection

WEB = service("web", "10.96.0.1")
V1 = pod("web-v1", "10.1.0.1")
V2 = pod("web-v2", "10.1.0.2")
CLIENT = pod("client-v1", "10.1.0.3")
BARE = pod("client-bare", "10.1.0.4", sidecar=False)
SUBSETS = [{"name": each, "labels": {"version": each}} for each in ("v1", "v2", "v3")]
ROUTES = """
hosts: [web]
http:
- match: [{headers: {user: {exact: jason}}}]
  fault: {abort: {httpStatus: 555, percentage: {value: 100}}}
  route: [{destination: {host: web}}]
- {match: [{uri: {prefix: /NEW}, ignoreUriCase: true}], route: [{destination: {host: web, subset: v3}}]}
- match: [{uri: {regex: "/[a-z]*"}}]
  route: [{destination: {host: web, subset: v1}, weight: 90}, {destination: {host: web, subset: v2}, weight: 10}]
"""  # noqa: E501
SHOP = (
    *(WEB, V1, V2, endpoints(WEB, [V1, V2])),
    obj("DestinationRule", "web", {"host": "web", "subsets": SUBSETS}),
    obj("VirtualService", "web", ROUTES),
)


def said(steps) -> str:
    return "; ".join(f"{each.state} {each.reason}: {each.text}" for each in steps)


@pytest.mark.parametrize(
    ("path", "user", "expected"),
    [
        (
            "/a?b",
            "",
            (
                "fine Routed: rule 2 of virtualservice/web sends 90% to subset v1 of "
                "service/web:80, 10% to"
            ),
        ),
        (
            "/a",
            "jason",
            (
                "broken FaultInjected: rule 0 of virtualservice/web answers 100% of the requests "
                "with 555"
            ),
        ),
        (
            "/new",
            "",
            "broken NoHealthyUpstream: rule 1 of virtualservice/web sends it to subset v3",
        ),
        ("/new/../%61", "", "fine Routed: rule 2"),
        (
            "/1",
            "",
            (
                "broken NoRouteMatches: the sidecar answers 404: "
                "no rule of virtualservice/web matches GET /1"
            ),
        ),
    ],
    ids=["weights", "fault", "empty subset", "normalized", "no match"],
)
def test_why_names_the_matching_route_and_its_traffic_split(path, user, expected):
    asked = Connection(CLIENT, WEB, 80, path=path, headers=(("user", user),))
    route = why.leave(asked, Translated(*SHOP).read)
    assert said(route.steps).startswith(expected)
    shares = [(each.address, each.share) for each in route.destinations]
    assert shares == [("10.1.0.1", 0.9), ("10.1.0.2", 0.1)] * expected.startswith("fine")


def test_the_most_specific_match_of_all_http_routes_decides():
    routes = {
        "a": {},
        "b": {"path": {"value": "/x"}},
        "c": {"path": {"value": "/x"}, "method": "PUT"},
        "d": {"path": {"type": "Exact", "value": "/x/y"}},
    }
    parents = [{"group": "", "kind": "Service", "name": "web"}]
    to = [{"name": "web", "port": 80}]
    given = [
        obj(
            "HTTPRoute",
            name,
            {"parentRefs": parents, "rules": [{"matches": [match], "backendRefs": to}]},
        )
        for name, match in routes.items()
    ]
    read = Translated(*SHOP[:4], *given).read
    requests = [("GET", "/xy"), ("GET", "/x/z"), ("PUT", "/x"), ("PUT", "/x/y")]
    found = [why.leave(Connection(CLIENT, WEB, 80, "TCP", *each), read) for each in requests]
    assert [each.steps[0].objects[0].name for each in found] == list(routes)


FROM_CLIENT = "rules: [{from: [{source: {serviceAccounts: [client]}}]}]"


@pytest.mark.parametrize(
    ("client", "kind", "spec", "expected"),
    [
        (
            BARE,
            "PeerAuthentication",
            "mtls: {mode: STRICT}",
            "broken PeerAuthenticationRefuses: peerauthentication/p demands",
        ),
        (CLIENT, "PeerAuthentication", "mtls: {mode: STRICT}", "fine NoAuthorizationPolicy"),
        (
            CLIENT,
            "AuthorizationPolicy",
            FROM_CLIENT,
            "fine AuthorizationPolicyAllows: rule 0 of authorizationpolicy/p",
        ),
        (
            BARE,
            "AuthorizationPolicy",
            FROM_CLIENT,
            (
                "broken AuthorizationPolicyDenies: no rule of authorizationpolicy/p allows GET / "
                "from a caller without"
            ),
        ),
        (
            CLIENT,
            "AuthorizationPolicy",
            f"{{action: DENY, {FROM_CLIENT}}}",
            "broken AuthorizationPolicyDenies: rule 0 of authorizationpolicy/p denies",
        ),
        (
            CLIENT,
            "AuthorizationPolicy",
            "{rules: [{}], x: 1}",
            "broken AuthorizationPolicyDenies: authorizationpolicy/p is invalid",
        ),
    ],
    ids=["strict", "mutual", "allowed", "no identity", "denied", "invalid"],
)
def test_why_names_the_policy_that_allows_or_denies_a_connection(client, kind, spec, expected):
    asked = Connection(client, WEB, 80, server=V1, server_port=8080)
    assert said(why.arrive(asked, Translated(*SHOP, obj(kind, "p", spec)).read)[-1:]).startswith(
        expected
    )


def test_suggested_policy_for_a_denied_caller_allows_it():
    asked = Connection(CLIENT, WEB, 80, server=V1, server_port=8080)
    found = Translated(*SHOP, obj("AuthorizationPolicy", "p", "{}"))
    steps = why.arrive(asked, found.read)
    assert "spiffe" not in said(steps)
    found.put(
        obj("AuthorizationPolicy", "q", f"rules: [{{{steps[-1].helps.partition('with ')[2]}}}]")
    )
    assert why.arrive(asked, found.read)[-1].reason == "AuthorizationPolicyAllows"


def test_a_wildcard_matches_an_empty_header():
    spec = "{action: DENY, rules: [{when: [{key: 'request.headers[a]', values: ['*']}]}]}"
    read = Translated(*SHOP, obj("AuthorizationPolicy", "p", spec)).read
    for headers, state in (((("a", ""),), "broken"), ((), "fine")):
        asked = Connection(CLIENT, WEB, 80, headers=headers, server=V1, server_port=8080)
        assert why.arrive(asked, read)[-1].state == state


@pytest.mark.parametrize(("binding", "is_off"), [("wherry:mesh", False), ("cluster-admin", True)])
def test_why_reports_mesh_off_for_sidecars_while_the_add_on_is_disabled(binding, is_off):
    def read(kind, namespace=""):
        if kind.kind == "ClusterRoleBinding":
            return [{"metadata": {"name": binding}}]
        return Translated(*SHOP).read(kind, namespace)

    asked = Connection(CLIENT, WEB, 80, server=V1, server_port=8080)
    for steps in (why.leave(asked, read).steps, why.arrive(asked, read)):
        assert said(steps).startswith("waiting MeshOff") == is_off


def test_pods_without_a_sidecar_need_no_api_read():
    asked = Connection(BARE, WEB, 80, server=BARE, server_port=8080)
    assert (why.leave(asked, None), why.arrive(asked, None)) == (None, ())
