"""What annotations and names mean, without HAProxy."""

import dataclasses
from typing import Any

import msgspec
import pytest

from wherry.addons.ingress import external_hosts, views
from wherry.addons.ingress.cluster_view import IngressClusterView
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.addons.ingress.ingress import TranslatedIngress
from wherry.addons.ingress.routing_table import Certificate
from wherry.addons.ingress.routing_table_builder import build_routing_plan
from wherry.api.objects import EndpointSlice, Service

TRAEFIK = "traefik.ingress.kubernetes.io/"
OLDER = "ingress.kubernetes.io/"


def cluster(ingress: dict[str, Any], **external: str) -> IngressClusterView:
    """Has the Service shop/web, and an ExternalName for each keyword."""
    specs = {name: {"type": "ExternalName", "externalName": to} for name, to in external.items()}
    specs["web"] = {"ports": [{"port": 80}]}
    slices = [
        {"addressType": kind, "ports": [{"port": 80}], "endpoints": [{"addresses": [address]}]}
        for kind, address in (("IPv4", "10.244.0.2"), ("FQDN", "127.0.0.1"))
    ]
    return IngressClusterView(
        settings=views.IngressConfigMap(),
        ingress_classes={
            "c": msgspec.convert(
                {"metadata": {"name": "c"}, "spec": {"controller": views.CONTROLLER}},
                views.ControllerClass,
            )
        },
        ingresses={"shop/a": msgspec.convert(ingress, views.Ingress)},
        gateway_classes={},
        gateways={},
        routes={},
        grants={},
        namespaces={},
        secrets={},
        services={
            f"shop/{name}": msgspec.convert({"metadata": {"namespace": "shop"}, "spec": s}, Service)
            for name, s in specs.items()
        },
        slices_of=lambda _: msgspec.convert(slices, list[EndpointSlice]),
    )


def translated(
    annotations: dict[str, str], host: str = "shop.example", paths: int = 1
) -> TranslatedIngress:
    to = {"service": {"name": "web", "port": {"number": 80}}}
    rule = {
        "host": host,
        "http": {"paths": [{"path": f"/{n}", "backend": to} for n in range(paths)]},
    }
    named = {PREFIX * ("/" not in key) + key: value for key, value in annotations.items()}
    spec = {"ingressClassName": "c", "rules": [rule]}
    meta = {"namespace": "shop", "name": "a", "annotations": named}
    return build_routing_plan(cluster({"metadata": meta, "spec": spec})).ingresses[0]


def outcome(annotations: dict[str, str], host: str = "shop.example") -> str:
    result = translated(annotations, host)
    action = result.rules[0].action
    reasons = {reason for reason, _ in result.warnings}
    if action.status:
        assert (action.endpoints, reasons) == ((), {"InvalidAnnotation"})
        return "closed"
    assert action.endpoints == (("10.244.0.2", 80),)
    return "warned" if reasons else "https" if action.https_only else "served"


OUTCOMES = {
    "closed": [
        {"allowlist-source-range": " , "},
        {"whitelist-source-range": "10.0.0.0/33"},
        {"auth-url": ""},
        {"auth-url": "http://gone.shop.svc/"},
        {"auth-url": "http://$http_x_server/"},
        {"auth-url": "http://web$args"},
        {"auth-url": "http://web@127.0.0.1/"},
        {"auth-url": "http://web/", "auth-snippet": "return 200;"},
        {"auth-url": "http://web/", "auth-proxy-set-headers": "shop/headers"},
        {"auth-type": "digest"},
        {"auth-secret": "users"},
        {"auth-tls-secret": "shop/ca"},
        {"enable-owasp-core-rules": "1"},
        {"proxy-ssl-verify": "on"},
        {"ssl-passthrough": "True"},
        {"limit-rps": "few"},
        {"rewrite-target": "/$unknown"},
        {f"{TRAEFIK}router.entrypoints": "lan"},
        {f"{TRAEFIK}router.tls.options": "shop-mtls@kubernetescrd"},
        {f"{TRAEFIK}whitelist-source-range": "10.0.0.0/8"},
        {f"{OLDER}whitelist-source-range": ""},
        {f"{OLDER}auth-type": "basic"},
        {"haproxy.org/allow-list": "10.0.0.0/8"},
        {"nginx.org/server-snippets": "deny all;"},
    ],
    "warned": [
        {"proxy-body-size": "1.5G"},
        {"proxy-read-timeout": "1h"},
        {"affinity": "none"},
        {"backend-protocol": "FCGI"},
        {"use-regex": "yes"},
        {"upstream-vhost": "$service_name.$namespace.svc"},
        {"auth-realm": "Alone"},
        {"auth-tls-verify-client": "off", "auth-tls-secret": "shop/ca"},
        {"proxy-ssl-verify": "off", "proxy-ssl-server-name": "on"},
        {"ssl-passthrough": "False", "enable-modsecurity": "0"},
        {f"{TRAEFIK}router.middlewares": ""},
        {f"{TRAEFIK}router.tls.certresolver": "letsencrypt"},
        {f"{OLDER}proxy-body-size": "0"},
    ],
    "https": [
        {"force-ssl-redirect": "T"},
        {f"{TRAEFIK}router.tls": "true"},
        {f"{TRAEFIK}frontend-entry-points": "https"},
        {f"{OLDER}ssl-redirect": "true"},
        {"kubernetes.io/ingress.allow-http": "false"},
    ],
    "served": [
        {"enable-cors": "1", "cors-expose-headers": "", "cors-allow-headers": "A,\nB"},
        {"configuration-snippet": "", "denylist-source-range": "", "rewrite-target": ""},
        {"proxy-body-size": "1024B", "proxy-read-timeout": "+86400000", "limit-rps": "-1"},
        {"backend-protocol": "AUTO_HTTP", "ssl-redirect": "0"},
        {"whitelist-source-range": "10.0.0.1/8,\n  ::1,"},
        {"whitelist-source-range": "10.0.0.0/8", f"{OLDER}whitelist-source-range": "10.0.0.0/8"},
        {"auth-url": "https://$host/oauth2/auth", "auth-signin": "https://$host/oauth2/start"},
        {f"{TRAEFIK}router.entrypoints": "web, websecure, lan"},
        {"cert-manager.io/cluster-issuer": "x", "gethomepage.dev/auth": "x"},
    ],
}


@pytest.mark.parametrize("wanted", OUTCOMES)
def test_bad_security_annotation_fails_closed_and_bad_tuning_one_warns(wanted: str) -> None:
    assert [each for each in OUTCOMES[wanted] if outcome(each) != wanted] == []


@pytest.mark.parametrize("host", ["", "*.example"])
def test_auth_url_with_a_request_controlled_host_fails_closed(host: str) -> None:
    assert outcome({"auth-url": "https://$host/auth"}, host) == "closed"


def test_loopback_and_link_local_addresses_are_refused_in_every_spelling() -> None:
    names = "localhost A.LocalHost. 127.0.0.1 127.9.9.9. 127.1 2130706433 0x7f000001 0177.0.0.1"
    names += (
        " 0.0.0.0 169.254.7.7 :: ::1 0:0::01 fe80::1 fe80::1%lo ::ffff:127.0.0.1 ::ffff:a9fe:707"
    )
    for name in names.split():
        with pytest.raises(ValueError, match=r"loopback|host name"):
            cluster({}, alias=name).resolve_backend("shop", "alias", 80)
        assert outcome({"auth-url": f"http://{f'[{name}]' if ':' in name else name}/"}) == "closed"
    usual = ["192.168.1.5", "fd00::1", "nas.lan"]
    assert [
        external_hosts.validate_host(each) for each in ("192.168.1.5", "FD00:0::1", "NAS.lan.")
    ] == usual


def test_external_name_loop_is_rejected() -> None:
    with pytest.raises(ValueError, match="too many"):
        cluster({}, one="two.shop", two="one.shop.svc").resolve_backend("shop", "one", 80)


@pytest.mark.parametrize(("ranges", "paths", "statuses"), [(0, 1001, []), (9000, 99, [503, 503])])
def test_an_ingress_that_is_too_large_is_left_out_or_closed(
    ranges: int, paths: int, statuses: list[int]
) -> None:
    denied = ",".join(f"10.0.{n // 256}.{n % 256}" for n in range(ranges))
    result = translated({"denylist-source-range": denied}, paths=paths)
    assert [each.action.status for each in result.rules] == statuses
    assert result.warnings[0][0] == "TooLarge"


def test_client_cannot_spoof_headers_sent_to_the_auth_server() -> None:
    forward = translated({"auth-url": "http://web/"}).rules[0].action.forward
    assert forward is not None
    assert dict(forward.headers) == {
        "x-auth-request-redirect": "${request_uri}",
        "x-forwarded-method": "${request_method}",
        "x-forwarded-uri": "${request_uri}",
        "x-original-method": "${request_method}",
        "x-original-uri": "${request_uri}",
        "x-original-url": "${scheme}://${http_host}${request_uri}",
        "x-scheme": "${scheme}",
    }


@pytest.mark.parametrize("host", ["", "*.shop.example"])
def test_a_client_cannot_choose_the_auth_server_by_its_host_header(host: str) -> None:
    result = translated({"auth-url": "https://$host/auth"}, host)
    assert result.rules[0].action.status == 503
    assert "$host needs rules with a host that is not a wildcard" in result.warnings[0][1]


@pytest.mark.parametrize(("scheme", "port"), [("http", 80), ("https", 443)])
def test_the_auth_server_is_asked_by_the_scheme_of_its_url(scheme: str, port: int) -> None:
    forward = translated({"auth-url": f"{scheme}://login.shop.example/"}).rules[0].action.forward
    assert forward is not None
    assert (forward.to.tls, forward.to.outside) == (scheme == "https", ("login.shop.example", port))


def test_a_younger_ingress_without_rules_does_not_get_a_hosts_certificate() -> None:
    class WithSecrets(IngressClusterView):
        def read_secret(self, namespace, name, parse):
            return f"the certificate of {namespace}"

    def ingress(namespace: str, year: int, **spec: Any) -> views.Ingress:
        meta = {"namespace": namespace, "name": "a", "creationTimestamp": f"{year}-01-01T00:00:00Z"}
        spec |= {"ingressClassName": "c", "tls": [{"hosts": ["bob.example"], "secretName": "tls"}]}
        return msgspec.convert({"metadata": meta, "spec": spec}, views.Ingress)

    both = {"ann/a": ingress("ann", 2026), "bob/a": ingress("bob", 2025, rules=[{"host": "x"}])}
    base = cluster({})
    fields = {each.name: getattr(base, each.name) for each in dataclasses.fields(base) if each.init}
    table = build_routing_plan(WithSecrets(**fields | {"ingresses": both})).table
    first = next(each for each in table if isinstance(each, Certificate))
    assert first.pem == "the certificate of bob"
