"""From objects to Envoy's resources and to statuses. tests/netns has what Envoy does with them."""

from random import Random

import pytest

from support.objects.mesh import Translated, endpoints, obj, pod, service, settings
from wherry.addons.mesh.encode import encode_resource
from wherry.api import mesh
from wherry.api.objects.service import derived_name
from wherry.xds.resource import CLUSTER, ENDPOINTS, LISTENER, ROUTES, ResourceKey

WEB = service("web", "10.96.0.1", [("http", 80, 8080), ("db", 3306, 3306)])
V1 = pod("web-v1", "10.1.0.1")
V2 = pod("web-v2", "10.1.0.2", node="n2")
BARE = pod("web-bare", "10.1.0.3", sidecar=False)
SHOP = (WEB, V1, V2, endpoints(WEB, [V1, V2]))
HTTP = "outbound|80||shop/web"
TO_WEB = "route: [{destination: {host: web}}]"
PARENT = "parentRefs: [{group: '', kind: Service, name: web}]"


def virtual(rule: str, name: str = "web", host: str = "web"):
    return obj("VirtualService", name, f"{{hosts: [{host}], http: [{{{rule}}}]}}")


def hosts(found: Translated, cluster: str = HTTP) -> dict[str, bool]:
    """Whether each endpoint gets mutual TLS."""
    (group,) = found.resources[ResourceKey("", ENDPOINTS, cluster)]["endpoints"]
    return {
        each["endpoint"]["address"]["socket_address"]["address"]: "metadata" in each
        for each in group["lb_endpoints"]
    }


def chains(found: Translated, port: int) -> list[str]:
    """What happens to a sidecar's connection to a port of V1, and to that of anybody else."""
    every = found.resources[ResourceKey("web-v1", LISTENER, "inbound")]["filter_chains"]
    on = {
        n: [c for c in every if c["filter_chain_match"].get("destination_port", 0) == n]
        for n in (port, 0)
    }
    return [
        "tls" if "transport_socket" in each else "plain" if "filters" in each else "closed"
        for each in on[port] or on[0]
    ]


def test_endpoints_get_mutual_tls_if_they_have_a_sidecar():
    ingress = pod("web-ingress", "10.1.0.4")
    ingress["metadata"]["annotations"] = {mesh.INBOUND_PORTS: ""}
    unseen = pod("web-unseen", "10.1.0.5")
    ended = pod("web-ended", "10.1.0.6")
    ended["status"]["phase"] = "Failed"
    found = Translated(
        WEB, V1, BARE, ingress, ended, endpoints(WEB, [V1, BARE, ingress, unseen, ended])
    )
    assert hosts(found) == {"10.1.0.1": True, "10.1.0.3": False, "10.1.0.4": False}
    for mode, expected in (("ISTIO_MUTUAL", [True]), ("DISABLE", [False] * 3)):
        found.put(
            obj("DestinationRule", "web", {"host": "web", "trafficPolicy": {"tls": {"mode": mode}}})
        )
        assert list(hosts(found).values()) == expected


def test_envoy_cluster_includes_a_pods_identity_before_it_is_ready():
    found = Translated(WEB, V1, endpoints(WEB, [V1], ready=False))
    before = found.resources[ResourceKey("", CLUSTER, HTTP)]
    assert (
        hosts(found),
        V1["spec"]["serviceAccountName"] in str(before["transport_socket_matches"]),
    ) == ({}, True)
    found.put(endpoints(WEB, [V1], ready=False, serving=True))
    assert hosts(found) == {"10.1.0.1": True}
    assert found.resources[ResourceKey("", CLUSTER, HTTP)] == before


def test_reused_pod_ip_belongs_to_the_newest_pod():
    found = Translated(*SHOP)
    assert ResourceKey("", LISTENER, "10.1.0.1_8080") in found.resources
    heir = pod("other-v1", "10.1.0.1", sidecar=False)
    heir["metadata"]["creationTimestamp"] = "2030-01-01T00:00:00Z"
    found.put(heir)
    assert ResourceKey("", LISTENER, "10.1.0.1_8080") not in found.resources


STRICT = "mtls: {mode: STRICT}"
OPEN = "mtls: {mode: PERMISSIVE}"
FOR_V1 = "selector: {matchLabels: {version: v1}}"


@pytest.mark.parametrize(
    ("policies", "others"),
    [
        ({}, "plain"),
        ({"istio-system/a": STRICT}, "tls"),
        ({"istio-system/a": f"{FOR_V1}, {STRICT}"}, "plain"),
        ({"other/a": STRICT}, "plain"),
        ({"istio-system/a": STRICT, "a": OPEN}, "plain"),
        ({"a": STRICT, "b": FOR_V1}, "tls"),
        ({"a": STRICT, "b": f"{FOR_V1}, {OPEN}"}, "plain"),
        ({"a": f"{FOR_V1}, {STRICT}, portLevelMtls: {{'8080': {{mode: PERMISSIVE}}}}"}, "plain"),
        ({"a": f"{FOR_V1}, {STRICT}, portLevelMtls: {{'80': {{mode: PERMISSIVE}}}}"}, "tls"),
        ({"a": OPEN, "b": "mtls: {mode: STRIKT}"}, "tls"),
        ({"a": "portLevelMtls: {'8080': {mode: PERMISSIVE}}"}, "tls"),
    ],
)
def test_narrowest_peer_authentication_wins_and_an_invalid_one_fails_closed(policies, others):
    given = [obj("PeerAuthentication", key, f"{{{spec}}}") for key, spec in policies.items()]
    assert chains(Translated(*SHOP, *given), 8080) == ["tls", others]


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        ("{}", ["closed"]),
        ("rules: [{}]", ["tls", "plain"]),
        ("rules: [{from: [{source: {namespaces: [shop]}}]}]", ["tls", "tls"]),
        (
            (
                "rules: [{from: [{source: {namespaces: [shop]}}, {source: {ipBlocks: "
                "[10.1.0.0/16]}}]}]"
            ),
            ["tls", "plain"],
        ),
        ("rules: [{to: [{operation: {methods: [GET]}}]}]", ["closed"]),
        ("rules: [{to: [{operation: {ports: ['8080']}}]}]", ["closed"]),
        ("{action: DENY, rules: [{to: [{operation: {methods: [POST]}}]}]}", ["closed"]),
        (
            "{action: DENY, rules: [{to: [{operation: {methods: [POST], ports: ['8080']}}]}]}",
            ["tls", "plain"],
        ),
        ("{action: DENY, rules: [{from: [{source: {ipBlocks: [nonsense]}}]}]}", ["closed"]),
        ("{action: CUSTOM}", ["closed"]),
        ("{selector: {matchLabels: {version: v2}}, action: CUSTOM}", ["tls", "plain"]),
    ],
)
def test_tcp_port_has_filter_chains_only_for_clients_a_policy_allows(spec, expected):
    assert chains(Translated(*SHOP, obj("AuthorizationPolicy", "a", spec)), 3306) == expected


@pytest.mark.parametrize(
    ("bodies", "reason", "words"),
    [
        ([virtual(TO_WEB, host="gone")], "NoMatchingHost", "shop/gone is not found"),
        ([virtual(TO_WEB, "other/web", "web.shop.svc")], "NoMatchingHost", "another namespace"),
        ([service("web", "None"), virtual(TO_WEB)], "NoMatchingHost", "no cluster IP"),
        (
            [service("web", "10.96.0.1", [("a", 1, 1), ("b", 2, 2)]), virtual(TO_WEB)],
            "NoMatchingHost",
            "name the port http",
        ),
        ([virtual(TO_WEB, "a"), virtual(TO_WEB, "b")], "Conflicted", "VirtualService a"),
        (
            [virtual("route: [{destination: {host: web, subset: v9}}]")],
            "DestinationNotFound",
            "subset v9",
        ),
        (
            [virtual(f"{TO_WEB}, match: [{{uri: {{regex: '(?=a)'}}}}]")],
            "Invalid",
            "http[0]: regular expression",
        ),
        ([virtual(f"{TO_WEB}, headers: {{request: {{remove: [Host]}}}}")], "Invalid", "Host"),
        ([virtual(f"{TO_WEB}, headers: {{request: {{set: {{'a b': a}}}}}}")], "Invalid", "'a b'"),
        ([virtual(f"{TO_WEB}, mirror: {{}}")], "Invalid", "`mirror`"),
        (
            [obj("DestinationRule", "a", "{host: web, subsets: [{name: a}, {name: a}]}")],
            "Invalid",
            "same name",
        ),
        (
            [obj("AuthorizationPolicy", "a", "rules: [{when: [{key: source.ip}]}]")],
            "Invalid",
            "denies all",
        ),
        (
            [obj("AuthorizationPolicy", "a", "rules: [{from: [{source: {principals: []}}]}]")],
            "Invalid",
            "denies all",
        ),
        (
            [
                obj(
                    "AuthorizationPolicy",
                    "a",
                    metadata={"annotations": {"istio.io/dry-run": "true"}},
                )
            ],
            "DryRun",
            "not enforced",
        ),
        ([BARE, obj("PeerAuthentication", "a", STRICT)], "PodsWithoutSidecar", "web-bare"),
        (
            [obj("PeerAuthentication", name, STRICT) for name in "ab"],
            "Conflicted",
            "PeerAuthentication a",
        ),
        (
            [
                obj("PeerAuthentication", name, f"{{{FOR_V1}, {mode}}}")
                for name, mode in (("a", OPEN), ("b", STRICT))
            ],
            "Conflicted",
            "a applies instead to pod web-v1",
        ),
        ([obj("AuthorizationPolicy", "a", "action: DENY")], "Invalid", "has no effect"),
        (
            [obj("AuthorizationPolicy", "a", "selector: {matchLabels: {app: web*}}")],
            "Invalid",
            "has no effect",
        ),
        (
            [obj("AuthorizationPolicy", "a", "selector: {matchLabels: {app: wep}}")],
            "NoMatchingPods",
            "no pod",
        ),
        (
            [
                obj(
                    "AuthorizationPolicy",
                    "istio-system/a",
                    "{action: DENY, rules: [{to: [{operation: {paths: [/a]}}]}]}",
                )
            ],
            "PortNotHTTP",
            "port 3306 of pod shop/web-v1 is not declared as HTTP, so rule 0 closes",
        ),
        (
            [
                obj(
                    "AuthorizationPolicy",
                    "a",
                    (
                        "rules: [{to: [{operation: {methods: [GET], ports: ['8080']}}, {operation: "
                        "{ports: ['3306']}}]}]"
                    ),
                )
            ],
            "PortNotHTTP",
            "rule 0 never matches",
        ),
        (
            [service("web", "10.96.0.1", [("tcp-db", 80, 80)]), virtual(TO_WEB)],
            "NoMatchingHost",
            "name the port http",
        ),
        (
            [virtual(TO_WEB, host="web.shop.svc.clusterset.local")],
            "NoMatchingHost",
            "ServiceImport shop/web is not found",
        ),
        ([virtual(TO_WEB), obj("HTTPRoute", "a", PARENT)], "Conflicted", "VirtualService web"),
        (
            [
                obj(
                    "HTTPRoute",
                    "a",
                    f"{{{PARENT}, rules: [{{backendRefs: [{{name: web, port: 9}}]}}]}}",
                )
            ],
            "BackendNotFound",
            "port 9",
        ),
        (
            [obj("HTTPRoute", "a", f"{{{PARENT}, rules: [{{filters: [{{type: CORS}}]}}]}}")],
            "UnsupportedValue",
            "CORS",
        ),
    ],
)
def test_status_explains_why_a_mesh_object_has_no_effect(bodies, reason, words):
    found = Translated(*SHOP, *bodies)
    meta = bodies[-1]["metadata"]
    ((said, message),) = found.verdicts(bodies[-1]["kind"], f"{meta['namespace']}/{meta['name']}")
    assert (said, words in message) == (reason, True), message


def accepted(found: Translated, kind: str) -> bool:
    (verdicts,) = found.units["object", kind, "shop/web"].report.verdicts.values()
    return next(each.holds for each in verdicts if each.type == "Accepted")


BROKEN_RULE = f"{{{TO_WEB}, headers: {{request: {{remove: [Host]}}}}}}"


@pytest.mark.parametrize(
    ("kind", "spec", "acts"),
    [
        ("HTTPRoute", f"{{{PARENT}, rules: [{{filters: [{{type: RequestMirror}}]}}]}}", False),
        ("HTTPRoute", f"{{{PARENT}, rules: [{{sessionPersistence: {{}}}}]}}", False),
        ("HTTPRoute", f"{{{PARENT}, rules: [{{sessionPersistence: {{}}}}, {{}}]}}", True),
        (
            "HTTPRoute",
            "{parentRefs: [{group: '', kind: Service, name: web, port: 3306}], rules: [{}]}",
            False,
        ),
        ("VirtualService", f"{{hosts: [web], http: [{BROKEN_RULE}]}}", False),
        ("VirtualService", f"{{hosts: [web], http: [{BROKEN_RULE}, {{{TO_WEB}}}]}}", True),
        ("VirtualService", f"{{hosts: [gone, web], http: [{{{TO_WEB}}}]}}", True),
        ("VirtualService", "{hosts: [web], http: [{route: [{destination: {host: gone}}]}]}", True),
    ],
)
def test_route_takes_effect_if_and_only_if_it_is_accepted(kind, spec, acts):
    found = Translated(*SHOP, obj(kind, "web", spec))
    assert (accepted(found, kind), found.resources != Translated(*SHOP).resources) == (acts, acts)


@pytest.mark.parametrize(
    ("name", "number", "is_http"),
    [
        ("", 80, True),
        ("web", 80, True),
        ("tcp-redis", 80, False),
        ("https", 443, False),
        ("", 3306, False),
    ],
)
def test_a_route_makes_the_only_port_http_unless_it_has_another_protocol(name, number, is_http):
    found = Translated(service("web", "10.96.0.1", [(name, number, 80)]), virtual(TO_WEB))
    assert any(key.type == ROUTES for key in found.resources) == is_http


@pytest.mark.parametrize("kind", ["VirtualService", "HTTPRoute"])
def test_clusterset_host_name_resolves_to_the_service_import(kind):
    host = "web.shop.svc.clusterset.local"
    ref = "group: multicluster.x-k8s.io, kind: ServiceImport, name: web"
    spec = {
        "VirtualService": (
            f"{{hosts: [{host}], http: [{{route: [{{destination: {{host: {host}}}}}]}}]}}"
        ),
        "HTTPRoute": (
            f"{{parentRefs: [{{{ref}}}], rules: [{{backendRefs: [{{{ref}, port: 80}}]}}]}}"
        ),
    }[kind]
    found = Translated(*SHOP, service(derived_name("web"), "10.96.0.9"))
    before = found.resources
    imported = f"outbound|80||shop/{derived_name('web')}"
    found.put(obj(kind, "web", spec))
    ((key, table),) = [
        (k, v) for k, v in found.resources.items() if k.pod != "fenced" and before[k] != v
    ]
    assert key.name == table["virtual_hosts"][0]["routes"][0]["route"]["cluster"] == imported
    assert found.verdicts(kind, "web") == []


def test_header_values_have_variables_and_the_host_is_rewritten():
    changes = (
        "{request: {set: {Host: other, a: '%REQ(b)% 1%%', c: '1%', d: '%ENVIRONMENT(HOME)%'}}}"
    )
    table = Translated(*SHOP, virtual(f"{TO_WEB}, headers: {changes}")).resources[
        ResourceKey("", ROUTES, HTTP)
    ]
    route = table["virtual_hosts"][0]["routes"][0]
    values = [each["header"]["value"] for each in route["request_headers_to_add"]]
    assert values == ["%REQ(b)% 1%%", "1%%", "%%ENVIRONMENT(HOME)%%"]
    assert route["route"]["host_rewrite_literal"] == "other"


def on(*ports: int, more: str = "") -> str:
    return f"{{to: [{{operation: {{ports: {list(map(str, ports))}, {more}}}}}]}}"


@pytest.mark.parametrize(
    ("before", "after", "closed"),
    [
        ("", f"action: DENY, rules: [{on(8080, more='methods: [POST]')}]", {0}),
        ("", f"action: DENY, rules: [{on(8080, more='paths: [/a]')}]", {0, 8080}),
        ("", f"action: DENY, rules: [{on(3306)}]", {0, 3306}),
        ("", f"action: DENY, rules: [{on(7000)}]", {7000}),
        ("", "action: DENY, rules: [{to: [{operation: {notPorts: ['3306']}}]}]", {0, 7000}),
        ("", f"rules: [{on(3306)}]", {0, 7000}),
        (f"rules: [{on(3306, 1)}]", f"rules: [{on(7000)}, {on(2, 3306)}]", {0, 7000}),
    ],
)
def test_a_policy_changes_only_the_chains_of_its_ports(before, after, closed):
    """Envoy closes the connections of a chain that changes. 0 stands for undeclared ports."""

    def listed(spec):
        server = pod("web-v1", "10.1.0.1")
        server["spec"]["containers"][0]["ports"] = [{"containerPort": 7000}]
        policies = [obj("AuthorizationPolicy", "a", f"{{{spec}}}")] if spec else []
        found = Translated(WEB, server, *policies).resources[
            ResourceKey("web-v1", LISTENER, "inbound")
        ]
        return found["filter_chains"]

    old = listed(before)
    new = listed(after)
    gone = {
        each["filter_chain_match"].get("destination_port", 0) for each in old if each not in new
    }
    assert gone == closed


def test_another_namespace_cannot_redirect_a_service():
    theirs = "{parentRefs: [{group: '', kind: Service, name: web, namespace: shop}], rules: [{}]}"
    others = [
        obj("HTTPRoute", "other/a", theirs),
        virtual(TO_WEB, "other/a", "web.shop.svc.cluster.local"),
        obj(
            "DestinationRule",
            "other/a",
            "{host: web.shop.svc, trafficPolicy: {tls: {mode: DISABLE}}}",
        ),
    ]
    assert Translated(*SHOP, *others).resources == Translated(*SHOP).resources


def test_a_route_keeps_the_status_of_other_controllers():
    theirs = {"parentRef": {"name": "gateway"}, "controllerName": "wherry.io/ingress"}
    route = obj("HTTPRoute", "a", PARENT, status={"parents": [theirs]})
    unit = ("object", "HTTPRoute", "shop/a")
    (write,) = Translated(*SHOP, route).units[unit].report.status_actions(1.0)
    assert [each["controllerName"] for each in write.body["status"]["parents"]] == [
        "wherry.io/ingress",
        "wherry.io/mesh",
    ]
    assert Translated(*SHOP, route | write.body).units[unit].report.status_actions(99.0) == []


def test_wrong_settings_get_a_warning():
    found = Translated(
        settings(tracing_otlp="jaeger.shop:4317\r\n", tracing_sampling="1,5", trace="on")
    )
    messages = [each.message for each in found.units["settings",].report.status_actions(0)]
    assert [each.split()[0] for each in messages] == ["trace", "tracing.sampling:", "Service"]


def test_change_retranslates_only_the_affected_service():
    other = service("other", "10.96.0.2")
    found = Translated(*SHOP, other, pod("other-v1", "10.1.0.9"))
    assert found.put(endpoints(WEB, [V1])) == {("service", "shop/web")}
    policy = obj("AuthorizationPolicy", "a", f"{{{FOR_V1.replace('version: v1', 'app: web')}}}")
    assert {unit[-1] for unit in found.put(policy)} == {"shop/a", "shop/web-v1", "shop/web-v2"}


def test_policies_and_routes_of_http_leave_the_listeners_alone():
    """Envoy closes the connections of a filter chain that changes."""
    found = Translated(*SHOP, obj("AuthorizationPolicy", "a", "rules: [{}]"))
    before = found.resources
    get = "rules: [{}, {to: [{operation: {methods: [GET]}}]}]"
    found.put(virtual(f"{TO_WEB}, timeout: 1s"), obj("AuthorizationPolicy", "a", get))
    assert {key.type for key, each in found.resources.items() if before.get(key) != each} == {
        ROUTES
    }


VARIANTS = [
    *SHOP,
    BARE,
    pod("web-v1", "10.1.0.2", version="v2"),
    service("web", "10.96.0.7", [("", 80, 9090)], sessionAffinity="ClientIP"),
    service("cart", "None"),
    endpoints(WEB, [V2, BARE]),
    virtual(
        "route: [{destination: {host: web, subset: v1}, weight: 1}, {destination: {host: "
        "cart}, weight: 2}]"
    ),
    obj("DestinationRule", "web", "{host: web, subsets: [{name: v1, labels: {version: v1}}]}"),
    obj("HTTPRoute", "a", f"{{{PARENT}, rules: [{{backendRefs: [{{name: cart, port: 80}}]}}]}}"),
    obj("PeerAuthentication", "istio-system/a", "mtls: {mode: DISABLE}"),
    obj("PeerAuthentication", "a", f"{{{FOR_V1}, {STRICT}}}"),
    obj(
        "AuthorizationPolicy",
        "a",
        f"{{{FOR_V1}, rules: [{{from: [{{source: {{namespaces: [a]}}}}]}}]}}",
    ),
    settings(tracing_zipkin="web.shop:80", accessLog="true"),
    settings(tracing_otlp="cart.shop:80"),
]


def test_incremental_translation_equals_a_full_translation():
    rng = Random(1)
    found = Translated()
    encoded = set()
    for _ in range(200):
        found.put(*rng.sample(VARIANTS, rng.randint(1, 3)), delete=rng.random() < 0.25)
        fresh = Translated(*found.bodies.values())
        assert {
            unit: each for unit, each in found.units.items() if each.resources or each.report
        } == {unit: each for unit, each in fresh.units.items() if each.resources or each.report}
        for key, content in found.resources.items():
            if str(content) not in encoded:
                encoded.add(str(content))
                encode_resource(key, content)  # fails for a field that Envoy lacks


def test_ports_of_a_pod_add_a_bounded_number_of_listeners_and_all_stay_protected():
    wide = pod("web-v1", "10.1.0.1")
    wide["spec"]["containers"][0]["ports"] = [{"containerPort": n} for n in range(1, 1001)]
    deny = "{action: DENY, rules: [{to: [{operation: {ports: ['999']}}]}]}"
    strict = obj("PeerAuthentication", "all", "{mtls: {mode: STRICT}}")
    found = Translated(WEB, wide, strict, obj("AuthorizationPolicy", "deny", deny))
    shared = [key.name for key in found.units["address", "10.1.0.1"].resources]
    assert (len(shared), "10.1.0.1_8080" in shared) == (257, True)
    assert chains(found, 999) == ["tls", "tls"]
    assert "'destination_port': 999" in str(
        found.resources[ResourceKey("web-v1", LISTENER, "inbound")]
    )
