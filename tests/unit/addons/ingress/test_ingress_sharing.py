"""How namespaces share hosts, backends and HAProxy's time."""

import base64

import pytest

from support.objects.ingress import (
    WEB,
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
from wherry.addons.ingress import path_regex
from wherry.addons.ingress.reuse import ReuseCache
from wherry.addons.ingress.routing_table import Certificate, Port, Rule
from wherry.api import gateway, kinds


@pytest.mark.parametrize(
    "guest", [ingress("ann/x", "bob.example", "/login"), route("ann/x", "bob.example")]
)
def test_path_on_another_namespaces_host_warns_or_is_denied_if_restricted(guest):
    objects = ingress("bob/web", "bob.example"), gate("bob/g"), guest
    result = planned(world(*objects))
    assert served(result, "ann") == {"bob.example/login"}
    text = f"'bob.example/login' is served by {guest['kind']}/ann/x, of another namespace"
    assert warnings(result, "bob/web") == {"SharedHost": text}
    assert text in why(world(*objects), "bob/web").cause
    result = planned(world(*objects, fenced=["ann"]))
    assert (served(result, "ann"), warnings(result, "bob/web")) == (set(), {})


@pytest.mark.parametrize("host", ["", "*.example", "www.shop.example"])
def test_restricted_namespace_cannot_catch_other_namespaces_requests(host):
    objects = world(
        ingress("bob/web", "*.shop.example", "/a"), ingress("ann/x", host), fenced=["ann"]
    )
    assert served(planned(objects), "ann") == set()
    answer = why(objects, "ann/x")
    assert (answer.state, "is fenced" in answer.cause) == ("broken", True)


def test_restricted_namespace_keeps_its_own_host_and_default_backend():
    own = ingress("ann/x", "ann.example", "/a", defaultBackend=WEB)
    result = planned(world(own, ingress("bob/web", "ann.example", "/b"), fenced=["ann"]))
    assert served(result, "ann") == {"ann.example/a", "ann.example/"}
    assert list(warnings(result, "ann/x")) == ["SharedHost"]


@pytest.mark.parametrize("name", ["web.bob.svc.cluster.local", "web.bob", "10.0.0.2", "web.test"])
def test_restricted_namespace_cannot_expose_foreign_backends(name):
    other = obj(kinds.SERVICE, "ann/other", spec={"type": "ExternalName", "externalName": name})
    backend = {"service": {"name": "other", "port": {"number": 80}}}
    objects = [
        other,
        ingress("ann/x", "a.example", backend=backend),
        ingress("ann/y", "b.example", annotations={"auth-url": f"http://{name}/"}),
    ]
    assert served(planned(world(*objects)), "ann") == {"a.example/", "b.example/"}
    assert served(planned(world(*objects, fenced=["ann"])), "ann") == set()
    sources = [{"group": "networking.k8s.io", "kind": "Ingress", "namespace": "ann"}]
    grant = obj(
        gateway.REFERENCE_GRANT, "bob/g", spec={"from": sources, "to": [{"kind": "Service"}]}
    )
    granted = served(planned(world(*objects, grant, fenced=["ann"])), "ann")
    assert bool(granted) == name.startswith("web.bob")


def secured(key, rule, host):
    return ingress(key, rule, tls=[{"hosts": [host], "secretName": "tls"}])


@pytest.mark.parametrize(
    "older",
    [
        secured("bob/web", "bob.example", "*.example"),
        gate(
            "bob/g",
            port=443,
            protocol="HTTPS",
            hostname="bob.example",
            tls={"certificateRefs": [{"name": "tls"}]},
        ),
    ],
)
def test_oldest_ingress_for_a_host_keeps_its_certificate(older):
    table = planned(world(older, secured("ann/x", "ann.example", "bob.example"))).table
    found = [each for each in table if isinstance(each, Certificate)]
    exact = [each for each in found if each.host == "bob.example"]
    assert "/bob/" in (exact or found)[0].owner


def with_passwords(key, users, cost):
    lines = "".join(f"{key.replace('/', '')}-{n}:$2b$0{cost}${'.' * 53}\n" for n in range(users))
    annotations = {"auth-type": "basic", "auth-secret": key.split("/")[1]}
    return (
        obj(kinds.SECRET, key, data={"auth": base64.b64encode(lines.encode()).decode()}),
        ingress(key, f"{key.replace('/', '.')}.example", annotations=annotations),
    )


def test_basic_auth_files_have_a_per_namespace_budget():
    files = [("ann/a", 1000, 5), ("ann/b", 1000, 5), ("ann/c", 10, 8), ("bob/a", 150, 8)]
    objects = world(*(each for file in files for each in with_passwords(*file)))
    result = planned(objects)
    assert served(result, "ann") == {"ann.a.example/", "ann.c.example/"}
    assert served(result, "bob") == {"bob.a.example/"}
    answer = why(objects, "ann/b")
    assert (answer.reason, "password files" in answer.cause) == ("Closed", True)


def test_over_the_total_basic_auth_budget_the_largest_namespace_is_rejected():
    files = [with_passwords(f"n{number}/a", 150 + number, 8) for number in range(5)]
    result = planned(world(*(each for file in files for each in file)))
    closed = [n for n in range(5) if "Rejected" in warnings(result, f"n{n}/a")]
    assert closed == [4]


def test_rules_per_namespace_are_limited():
    crowd = [ingress(f"ann/i{number}", f"h{number}.example") for number in range(7)]
    for each in crowd:
        each["spec"]["rules"][0]["http"]["paths"] = [
            {"path": f"/{n}", "backend": WEB} for n in range(1000)
        ]
    result = planned(world(*crowd, ingress("bob/web", "bob.example")))
    assert (len(served(result, "ann")), len(served(result, "bob"))) == (5000, 1)
    assert list(warnings(result, "ann/i6")) == ["TooLarge"]


def test_restricted_namespace_cannot_open_a_port_or_set_its_protocol():
    result = planned(world(gate("ann/g", port=8443), gate("ann/usual"), fenced=["ann"]))
    reasons = [each.listeners[0].unaccepted for each in result.gateways]
    assert [each and each.reason for each in reasons] == ["PortUnavailable", None]
    assert Port(8443, tls=False) not in result.table


@pytest.mark.parametrize("host", ["bob.example", "free.example"])
def test_restricted_route_cannot_claim_a_host_through_a_listener(host):
    old = route("ann/x", "", parent="ann")
    old["spec"]["hostnames"] = []
    objects = gate("ann/g", hostname=host), old, ingress("bob/web", "bob.example")
    result = planned(world(*objects, fenced=["ann", "bob"]))
    assert (served(result, "ann"), served(result, "bob")) == (set(), {"bob.example/"})


def many_hosts(number, count):
    return [f"h{number}-{n}.example" for n in range(count)]


def wide_route(number):
    found = route(f"ann/r{number}", "")
    found["spec"]["hostnames"] = many_hosts(number, 16)
    found["spec"]["rules"][0]["matches"] = [{"path": {"value": f"/{n}"}} for n in range(64)]
    return found


def oversized_protected_ingress(number):
    found = ingress(f"ann/i{number}", "", annotations={"allowlist-source-range": "::1"})
    (rule,) = found["spec"]["rules"]
    found["spec"]["rules"] = [rule | {"host": host} for host in many_hosts(number, 1001)]
    return found


def many_tls_hosts(number):
    tls = [{"secretName": "tls", "hosts": many_hosts(number, 2000)}]
    return ingress(f"ann/i{number}", "ann.example", tls=tls)


def gateway_port(number):
    return gate(f"ann/g{number}", port=2000 + number)


def password_canary(number):
    return ingress(f"ann/c{number}", "ann.a.example", annotations={"canary": "true"})


@pytest.mark.parametrize(
    ("make", "count", "most_entries"),
    [
        (wide_route, 11, 10_000),
        (oversized_protected_ingress, 6, 10_000),
        (many_tls_hosts, 3, 5000),
        (gateway_port, 300, 256),
        (password_canary, 150, 250),
    ],
)
def test_sum_of_a_namespace_is_bounded_and_takes_nothing_from_others(make, count, most_entries):
    first = gate("bob/g"), *with_passwords("ann/a", 1000, 4)
    last = secured("bob/web", "bob.example", "bob.example"), route("bob/r", "bob.example")
    result = planned(world(*first, *map(make, range(count)), *last))
    added = len(result.table) - len(planned(world(*first, *last)).table)
    assert most_entries / 2 < added <= most_entries
    assert served(result, "bob") == {"bob.example/", "bob.example/login"}
    assert not warnings(result, "bob/web")


def test_endpoints_per_namespace_are_limited():
    crowd = [ingress(f"ann/i{number}", f"h{number}.example") for number in range(101)]
    result = planned(world(*crowd, ingress("bob/web", "bob.example")), endpoints=250)
    assert (len(served(result, "ann")), len(served(result, "bob"))) == (100, 1)
    assert "25000 endpoints" in warnings(result, "ann/i100")["TooLarge"]


def test_cached_plan_equals_a_fresh_one_when_any_object_goes_and_returns():
    objects = world(
        gate("bob/g"),
        secured("bob/web", "bob.example", "bob.example"),
        route("ann/r", "bob.example"),
        ingress("ann/x", "bob.example"),
        *with_passwords("ann/a", 1, 4),
        fenced=["ann"],
    )
    cache = ReuseCache()
    for gone in objects:
        for present in (objects, [each for each in objects if each is not gone]):
            assert planned(present, cache) == planned(present)
    for endpoints in (1, 2):
        assert planned(objects, cache, endpoints=endpoints) == planned(objects, endpoints=endpoints)


def test_change_translates_only_its_own_namespace():
    objects = world(gate("bob/g"), ingress("bob/web", "bob.example"), route("bob/r", "bob.example"))
    cache = ReuseCache()
    before = [each for each in planned(objects, cache).table if isinstance(each, Rule)]
    after = planned([*objects, ingress("ann/x", "ann.example")], cache).table
    assert [any(each is rule for each in after) for rule in before] == [True] * 3


def test_protected_path_of_an_oversized_ingress_does_not_fall_through():
    large = oversized_protected_ingress(0)
    large["spec"]["rules"][0]["http"]["paths"][0]["path"] = "/shop/admin"
    table = planned(world(ingress("ann/open", "h0-0.example", "/shop"), large)).table
    first = next(e for e in table if isinstance(e, Rule) and e.match.host == "h0-0.example")
    assert first.action.status == 503


@pytest.mark.parametrize(
    ("regex", "prefix"), [("/a(b|c)", "/a"), ("/a(b)|/c", "/"), ("/a[(]|/c", "/"), ("/a(|", "/a")]
)
def test_closed_prefix_of_a_regex_covers_all_its_alternatives(regex, prefix):
    assert path_regex.literal_prefix(regex) == prefix
