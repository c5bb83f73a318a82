"""The label `wherry.io/https`."""

import pytest

from support.compose_model import named, stack_of
from wherry.stack.tables import stack_rows


def labelled(text, **keys):
    return stack_of({"a": {"labels": {"wherry.io/https": text, "other": "x"}, **keys}})


@pytest.mark.parametrize(
    ("text", "keys", "port"),
    [
        ("A.test", {}, 80),
        ("a.test", {"expose": ["3000", "53/udp"]}, 3000),
        ("a.test", {"ports": [{"target": 3000, "published": "1"}], "expose": ["3000"]}, 3000),
        ("a.test:81", {"expose": ["3000", "3001"]}, 81),
    ],
)
def test_a_service_gets_an_ingress_with_tls(text, keys, port):
    stack = labelled(text, **keys)
    ingress = named(stack, "Ingress")["a-https"]
    assert ingress["spec"]["tls"] == [{"hosts": ["a.test"], "secretName": "a-https"}]
    assert ingress["metadata"]["annotations"] == {"cert-manager.io/cluster-issuer": "letsencrypt"}
    assert named(stack, "Service")["a-https"]["spec"]["ports"][0]["targetPort"] == port
    assert (stack.refusals, stack.notes[-1]) == ([], "no effect: services.a.labels.other")


@pytest.mark.parametrize("text", ["", "true", "https://a.test", "a.test/x", "a.test:0", "10.0.0.1"])
def test_invalid_host_in_the_https_label_is_rejected(text):
    assert "write HOST or HOST:PORT" in labelled(text).refusals[0]


def test_the_port_behind_the_ingress_is_not_listed_as_published():
    assert stack_rows([*named(labelled("a.test"), "Service").values()])[1][-1] == "<none>"


def test_one_of_several_ports_must_be_named():
    assert "as in a.test:1" in labelled("a.test", expose=["1", "2"]).refusals[0]


@pytest.mark.parametrize(
    "key",
    [
        "traefik.http.middlewares.a.basicauth.users",
        "traefik.http.routers.a.middlewares",
        "traefik.http.routers.a.entrypoints",
        "caddy.basic_auth",
        "nginx.ingress.kubernetes.io/auth-url",
    ],
)
def test_a_label_that_protects_refuses_the_ingress_unless_it_is_ignored(key):
    published = {"wherry.io/https": "a.test", "traefik.http.routers.a.rule": "Host(`a.test`)"}
    for service in (
        {"labels": published | {key: "x"}},
        {"labels": published, "deploy": {"labels": {key: "x"}}},
    ):
        (refusal,) = stack_of({"a": service}).refusals
        assert key in refusal
        service["labels"] = service["labels"] | {"wherry.io/ignore-keys": key}
        assert stack_of({"a": service}).refusals == []
    assert stack_of({"a": {"labels": {key: "x"}}}).refusals == []
