"""A protection is enforced, or it closes: on every object from the class to the Service."""

from random import Random

import pytest

from support.objects.ingress import (
    PEM,
    gate,
    ingress,
    obj,
    planned,
    route,
    served,
    warnings,
    why,
    world,
)
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.addons.ingress.routing_table import Rule
from wherry.api import kinds

LAN = "192.0.2.0/24"
LISTED = {"allowlist-source-range": LAN}
IGNORE = "wherry.io/ignore-keys"
PROTECTING = [
    "whitelist-source-ranges",
    "auth-signin",
    "auht-url",
    "enable-global-auth",
    "block-cidrs",
    "nginx.ingress.kubernets.io/limit-rps",
    "k8s.apisix.apache.org/allowlist-source-range",
    "k8s.apisix.apache.org/plugin-config-name",
    "haproxy.router.openshift.io/ip_whitelist",
    "ingress.pomerium.io/allowed_users",
    "ingress.pomerium.io/policy",
    "alb.ingress.kubernetes.io/inbound-cidrs",
    "zalando.org/skipper-filter",
    "example.org/ipAllowList",
    "example.org/basic_auth",
    "wherry.io/allowlist",
    "auth.home.arpa/enabled",
]
HARMLESS = [
    "limit-whitelist",
    "cors-allow-origin",
    "auth-cache-key",
    "checksum/oauth-secret",
    "helm.sh/resource-policy",
    "cert-manager.io/private-key-rotation-policy",
    "gethomepage.dev/widget.password",
    "metallb.io/allow-shared-ip",
    "example.org/author",
    "example.org/playlist",
    "service.beta.kubernetes.io/aws-load-balancer-ssl-negotiation-policy",
]


def is_served(annotations):
    return bool(served(planned(world(ingress("ann/a", "a.test", annotations=annotations))), "ann"))


def test_keys_are_judged_by_their_words_under_any_prefix():
    assert [key for key in PROTECTING if is_served({key: "x"})] == []
    assert [key for key in PROTECTING if not is_served({key: "false"})] == []
    assert [key for key in HARMLESS if not is_served({key: "x"})] == []


def test_the_message_about_a_misspelt_key_proposes_the_right_one():
    misspelt = ingress("ann/a", "a.test", annotations={"whitelist-source-rnage": LAN})
    said = str(warnings(planned(world(misspelt)), "ann/a"))
    assert f"did you mean {PREFIX}whitelist-source-range?" in said


def test_a_switch_for_a_login_is_satisfied_by_the_login_that_a_webhook_has_added():
    assert is_served({"auth.home.arpa/enabled": "true", "auth-url": "http://web/"})


@pytest.mark.parametrize(
    ("snippet", "is_tuning"),
    [
        ('more_set_headers "X-Robots-Tag: none; deny all";  # deny all;\ngzip on;', True),
        ("proxy_set_header Accept-Encoding ''; sub_filter '</a>' '{}';", True),
        ("error_page 401 = @again; location @again { if ($a) { return 302 /; } }", True),
        ("gzip on; deny all;", False),
        ("add_header a b#c; deny all;", False),
        ("location /metrics { proxy_pass http://elsewhere; }", False),
        ("location @a { } if ($a) { return 403; }", False),
        ("proxy_set_header Remote-User '';", False),
        ("add_header a 'b; deny all;", False),
        ("gzip on", False),
    ],
)
def test_a_snippet_closes_unless_every_directive_is_known_to_be_tuning(snippet, is_tuning):
    assert is_served({"configuration-snippet": snippet}) == is_tuning


def with_typing_error(text, rng):
    at = rng.randrange(len(text) - 1)
    letter = rng.choice("abcdefghijklmnopqrstuvwxyz-_.")
    return rng.choice(
        [
            text[:at] + text[at + 1 :],
            text[:at] + letter + text[at:],
            text[:at] + letter + text[at + 1 :],
            text[:at] + text[at + 1] + text[at] + text[at + 2 :],
        ]
    )


def test_no_typing_error_in_a_protecting_key_opens_an_ingress():
    rng = Random(1)
    names = ["allowlist-source-range", "denylist-source-range", "auth-url", "auth-type"]
    names += ["limit-rps", "limit-connections", "force-ssl-redirect"]
    keys = {PREFIX + with_typing_error(name, rng) for name in names for _ in range(25)}
    keys |= {with_typing_error(PREFIX, rng) + name for name in names for _ in range(5)}
    keys -= {PREFIX + name for name in names}
    objects = [ingress(f"ann/{n}", f"h{n}", annotations={key: "x"}) for n, key in enumerate(keys)]
    for each in planned(world(*objects)).ingresses:
        action = each.rules[0].action
        assert action.status or action.https_only, each.ingress.metadata.annotations


def both_routes(kind, annotations):
    """Return an Ingress and an HTTPRoute, and annotate their object of `kind`."""
    objects = world(ingress("ann/a", "a.test"), gate("bob/g"), route("ann/r", "r.test"))
    for each in objects:
        if each["kind"] == kind:
            each["metadata"]["annotations"] |= annotations
    return objects


@pytest.mark.parametrize(
    ("kind", "left"),
    [
        ("IngressClass", {"r.test/login"}),
        ("Ingress", {"r.test/login"}),
        ("GatewayClass", {"a.test/"}),
        ("Gateway", {"a.test/"}),
        ("HTTPRoute", {"a.test/"}),
        ("Service", set()),
    ],
)
def test_a_key_closes_on_every_object_is_named_and_can_be_ignored(kind, left):
    key = "haproxy.org/allow-list"
    objects = both_routes(kind, {key: LAN})
    plan = planned(objects)
    assert served(plan, "ann") == left
    if "a.test/" not in left:
        assert key in why(objects, "ann/a").cause
    if "r.test/login" not in left:
        assert key in next(iter(plan.routes[0].parents.values())).message
    ignoring = planned(both_routes(kind, {key: LAN, IGNORE: f"a/b, {key}"}))
    assert served(ignoring, "ann") == {"a.test/", "r.test/login"}


def test_an_enforced_key_cannot_be_ignored():
    notes = LISTED | {IGNORE: f"{PREFIX}allowlist-source-range"}
    (rule, _) = planned(world(ingress("ann/a", "a.test", annotations=notes))).ingresses[0].rules
    assert rule.action.allow == (LAN,)


@pytest.mark.parametrize(
    ("key", "closes"), [("whitelist-source-range", True), ("allow-snippet-annotations", False)]
)
def test_a_protecting_key_in_the_config_map_closes_every_route(key, closes):
    settings = obj(kinds.CONFIG_MAP, "kube-system/wherry-ingress", data={key: "1"})
    objects = [*both_routes("", {}), settings]
    assert len(served(planned(objects), "ann")) == (0 if closes else 2)
    assert (key in why(objects, "ann/a").cause) == closes


def first_status(plan, host, path):
    rules = (each for each in plan.table if isinstance(each, Rule) and each.match.host == host)
    statuses = (each.action.status for each in rules if each.match.path == path)
    return next((each for each in statuses if each != 400), None)  # that is for odd spellings


def test_a_protected_path_of_a_missing_class_or_gateway_is_not_left_to_an_open_route():
    admin = ingress("ann/admin", "a.test", "/admin", annotations=LISTED, ingressClassName="traefik")
    login = route("ann/login", "a.test", parent="gone")
    login["metadata"]["annotations"][f"{PREFIX}auth-type"] = "basic"
    plan = planned(world(admin, login, ingress("ann/site", "a.test")))
    assert [first_status(plan, "a.test", each) for each in ("/admin", "/login", "/")] == [
        503,
        503,
        0,
    ]
    for site in (ingress("bob/site", "a.test"), ingress("ann/site", "a.test", annotations=LISTED)):
        assert first_status(planned(world(admin, site)), "a.test", "/admin") is None


@pytest.mark.parametrize(("primary", "gets_requests"), [({}, False), (LISTED, True)])
def test_a_canary_with_a_protection_that_its_primary_lacks_gets_no_requests(primary, gets_requests):
    notes = LISTED | {"canary": "true", "canary-weight": "50"}
    objects = [
        ingress("ann/a", "a.test", annotations=primary),
        ingress("ann/canary", "a.test", annotations=notes),
    ]
    plan = planned(world(*objects))
    assert (
        any(getattr(each, "owner", "").endswith("/canary") for each in plan.table) == gets_requests
    )
    assert bool(warnings(plan, "ann/canary")) != gets_requests


@pytest.mark.parametrize(
    ("owner", "is_admitted"),
    [
        (LISTED, False),
        ({"auth-url": "http://web/"}, False),
        ({"auth-url": "https://$host/other/auth"}, False),
        ({}, True),
        (LISTED | {"wherry.io/share-host-with": "ann"}, True),
        ({"auth-url": "http://web.ann.svc/"}, True),
        ({"auth-url": "https://$host/login/auth"}, True),
    ],
)
def test_only_a_login_server_or_an_invited_namespace_joins_a_protected_host(owner, is_admitted):
    for guest in (route("ann/x", "bob.test"), ingress("ann/x", "bob.test", "/login")):
        objects = world(ingress("bob/web", "bob.test", annotations=owner), gate("bob/g"), guest)
        assert bool(served(planned(objects), "ann")) == is_admitted
    assert ("share-host-with=ann" in why(objects, "ann/x").cause) != is_admitted


def test_a_login_server_outside_the_cluster_is_verified():
    def server(url, notes=()):
        ca = obj(kinds.SECRET, "ann/ca", data={"ca.crt": PEM})
        site = ingress("ann/a", "a.test", annotations={"auth-url": url, **dict(notes)})
        forward = planned(world(site, ca)).ingresses[0].rules[0].action.forward
        return forward and forward.to

    assert server("https://login.test/").verify.hostname == "login.test"
    assert server("https://login.test/", {"wherry.io/auth-ca-secret": "ca"}).verify.ca_pem
    assert server("https://login.test/", {"wherry.io/auth-ca-secret": "gone"}) is None
    assert server("https://192.0.2.9/") is None
    assert server("https://web.ann.svc:80/").verify is None
