"""Which certificates are asked for, whose a host is, and when an order is made."""

import msgspec
import pytest
import yaml

from wherry.addons.acme.desired_certificates import (
    DesiredCertificate,
    HostClaim,
    Ingress,
    collect_desired_certificates,
    collect_host_claims,
    find_rival_namespace,
    hosts_by_fenced_namespace,
    overlapping_claims,
)
from wherry.addons.acme.issuer import TRUSTED, ClusterIssuer, NoAccountKeyError, parse
from wherry.addons.acme.order_decision import (
    ISSUER_NAME,
    SERVER,
    AcmeSnapshot,
    Secret,
    choose_orders,
    decide_order,
    failing_certificate_line,
    record_order_attempt,
)
from wherry.api.gateway import Gateway, HttpRoute
from wherry.api.objects import Meta, ObjectMeta
from wherry.api.objects.acme import CertificateStatus, ManagedCertificate
from wherry.pki.certificates import create_ca, create_key, issue
from wherry.pki.subject import Subject

NOW = 1_800_000_000
DAY = 86_400
SECRETS = {"account": {"tls.key": create_key()}, "dns": {"t": b"x\r\n"}, "f": {"A_FILE": b"/x"}}
PAIR = issue(create_ca("ca", now_s=NOW), Subject("a", hosts=("a.test",)), now_s=NOW, days=90)
HTTP = "{http01: {ingress: {}}}"
ASKS = "metadata: {namespace: n, annotations: {cert-manager.io/cluster-issuer: ca}}"
NEW = CertificateStatus()


def view(kind, text):
    return msgspec.convert(yaml.safe_load(text), kind)


def issuer(solvers=HTTP, trusted="", **more):
    acme = {
        "server": "https://ca.test",
        "email": "a@b.test",
        "privateKeySecretRef": {"name": "account"},
    }
    acme |= {"solvers": yaml.safe_load(f"[{solvers}]"), **more}
    meta = ObjectMeta(annotations={TRUSTED: trusted})
    return parse(ClusterIssuer(metadata=meta, spec={"acme": acme}), SECRETS)


def held(key=PAIR.key, **notes):
    meta = ObjectMeta(annotations={ISSUER_NAME: "ca", **notes})
    return {"n/s": Secret(metadata=meta, data={"tls.crt": PAIR.certificate, "tls.key": key})}


def decided(old=NEW, hosts=("a.test",), **changes):
    usual = {"now_s": NOW, "issuers": {"ca": issuer()}, "secrets": {}, "served": set()}
    world = AcmeSnapshot(**{**usual, "entrance": True, "running": frozenset(), **changes})
    return decide_order("n/s", DesiredCertificate("ca", {}, list(hosts)), old, world)


OTHERS = {HostClaim("a.test", ("other",))}


@pytest.mark.parametrize(
    ("given", "ready", "reason"),
    [
        ({}, False, "Pending"),
        ({"running": {"n/s"}}, False, "Ordering"),
        ({"secrets": held(), "now_s": NOW + 59 * DAY}, True, "Issued"),
        ({"secrets": held(), "now_s": NOW + 61 * DAY}, True, "Pending"),
        ({"secrets": held(), "now_s": NOW + 91 * DAY}, False, "Pending"),
        ({"secrets": held(), "hosts": ["a.test", "b.test"]}, False, "Pending"),
        ({"secrets": held(create_key())}, False, "Pending"),
        ({"secrets": held(**{ISSUER_NAME: "staging"})}, True, "Pending"),
        ({"secrets": held(**{SERVER: "https://staging.test"})}, True, "Pending"),
        ({"secrets": held(), "issuers": {}}, True, "IssuerNotReady"),
        ({"hosts": ["*.test"]}, False, "NoSolver"),
        ({"entrance": False}, False, "NoIngress"),
        ({"served": OTHERS}, False, "HostOfOtherNamespace"),
        ({"served": OTHERS, "secrets": held()}, True, "HostOfOtherNamespace"),
        ({"served": OTHERS, "old": CertificateStatus(issued_for=["a.test"])}, False, "Pending"),
        ({"served": OTHERS, "issuers": {"ca": issuer(trusted="m, n")}}, False, "Pending"),
    ],
)
def test_ready_condition_and_reason_follow_from_certificate_state(given, ready, reason):
    decision = decided(**given)
    condition = decision.status["conditions"][0]
    assert (condition["status"], condition["reason"]) == (str(ready), reason)
    assert decision.due == (reason == "Pending")


def test_failed_orders_back_off_and_a_changed_order_starts_at_once():
    old = NEW
    minutes = []
    issuers = {"ca": issuer()}
    for minute in range(0, 1500, 2):
        decision = decided(old, now_s=NOW + 60 * minute, issuers=issuers)
        if decision.due:
            minutes.append(minute)
            last = record_order_attempt(old.last_order, decision.order, NOW + 60 * minute)
            old = CertificateStatus(last_order=last)
    assert minutes == [0, 2, 6, 14, 30, 62, 126, 254, 510, 990, 1470]
    assert decided(old, hosts=["b.test"]).due
    assert decided(old, issuers={"ca": issuer(email="c@d.test")}).due
    assert record_order_attempt(last, decision.order, NOW + 60 * DAY).attempts == 1


def test_status_warns_of_a_failed_order_and_of_an_unrenewable_certificate():
    def said(days, **given):
        status = msgspec.convert(decided(secrets=held(), **given).status, CertificateStatus)
        return failing_certificate_line(
            {"n/s": ManagedCertificate(status=status)}, NOW + days * DAY
        )

    assert said(74) is None
    assert "ends at 2027-04-15" in said(76)
    assert "has ended" in said(91)
    assert "ClusterIssuer ca cannot be used" in said(0, issuers={})


@pytest.mark.parametrize(
    ("host", "other"),
    [
        ("a.test", "a"),
        ("*.test", "a"),
        ("aa.test", ""),
        ("x.wild.example", "infra"),
        ("route.example", "b"),
        ("delegated.example", ""),
    ],
)
def test_host_ownership_follows_from_ingresses_and_routes(host, other):
    route = "{metadata: {namespace: b}, spec: {hostnames: [%s], parentRefs: [{namespace: %s}]}}"
    served = collect_host_claims(
        [view(Ingress, "{metadata: {namespace: a}, spec: {rules: [{host: a.test}, {}]}}")],
        [
            view(
                Gateway,
                "{metadata: {namespace: infra}, spec: {listeners: [{hostname: '*.wild.example'}]}}",
            )
        ],
        [
            view(HttpRoute, route % it)
            for it in (("route.example", "infra"), ("delegated.example", "n"))
        ],
    )
    assert find_rival_namespace("n", host, served) == other


def test_restricted_namespace_gets_certificates_only_for_hosts_it_routes():
    meta = "metadata: {namespace: a, annotations: {cert-manager.io/cluster-issuer: ca}}"
    tls = "[{hosts: [a.test], secretName: own}, {hosts: [shop.test], secretName: other}]"
    rules = "[{host: a.test}, {host: '*.test'}]"
    ingresses = [view(Ingress, f"{{{meta}, spec: {{rules: {rules}, tls: {tls}}}}}")]
    gateways = [
        view(Gateway, "{metadata: {namespace: a}, spec: {listeners: [{hostname: '*.test'}]}}")
    ]
    namespace = view(Meta, "{metadata: {name: a, labels: {wherry.io/fenced: 'true'}}}")
    fenced = hosts_by_fenced_namespace([namespace], ingresses, [])
    served = collect_host_claims(ingresses, gateways, [], fenced)
    assert [
        find_rival_namespace("n", host, served) for host in ("a.test", "shop.test", "t.test")
    ] == ["a", "", ""]
    wanted, (warning,) = collect_desired_certificates(ingresses, gateways, fenced)
    assert list(wanted) == ["a/own"]
    assert "fenced, so shop.test must not be a wildcard" in warning.message


def test_hosts_of_one_secret_are_merged_and_skipped_entries_get_warnings():
    tls = (
        "[{secretName: s, hosts: [a.test]}, {secretName: t}, {hosts: [c.test]}, {secretName: "
        "u, hosts: [-x]}]"
    )
    listeners = (
        "[{name: l, hostname: b.test, tls: {certificateRefs: [{name: s}, {name: v, namespace: "
        "m}]}}]"
    )
    found, warnings = collect_desired_certificates(
        [
            view(Ingress, f"{{{ASKS}, spec: {{tls: {tls}}}}}"),
            view(Ingress, f"{{{ASKS}}}"),
            view(Ingress, "metadata: {namespace: z, annotations: {cert-manager.io/issuer: x}}"),
        ],
        [view(Gateway, f"{{{ASKS}, spec: {{listeners: {listeners}}}}}")],
    )
    assert found == {"n/s": DesiredCertificate("ca", {}, ["a.test", "b.test"])}
    assert [" ".join(each.message.split()[:3]) for each in warnings] == [
        *(f"spec.tls[{index}] needs host" for index in (1, 2, 3)),
        "no certificate is",
        "listener l needs",
        "the annotation cert-manager.io/issuer",
    ]


def test_the_hosts_of_a_namespace_are_bounded():
    entries = [{"secretName": f"s{n}", "hosts": [f"h{n}.test"]} for n in range(502)]
    many = msgspec.convert(yaml.safe_load(ASKS) | {"spec": {"tls": entries}}, Ingress)
    found, (warning,) = collect_desired_certificates([many], [])
    assert len(found) == 500
    assert warning.message.startswith("spec.tls[500] is skipped")


def test_the_most_specific_solver_for_all_hosts_is_taken():
    token = "{name: dns, key: t}"
    made = issuer(
        f"{HTTP}, {{selector: {{dnsZones: [a.test]}}, dns01: {{cloudflare: {{apiTokenSecretRef: "
        f"{token}}}}}}},"
        "{selector: {dnsNames: [x.a.test]}, dns01: {digitalocean: {tokenSecretRef: "
        f"{token}}}}}}},"
        "{selector: {matchLabels: {k: v}}, dns01: {route53: {region: r}}}"
    )
    assert made.select_solver(["*.a.test", "a.test"], {}).variables == {"CF_DNS_API_TOKEN": "x"}
    assert made.select_solver(["x.a.test"], {}).variables == {"DO_AUTH_TOKEN": "x"}
    assert made.select_solver(["x.a.test", "ba.test"], {}).provider == ""
    assert made.select_solver(["b.test"], {"k": "v"}).provider == "route53"


WEBHOOK = (
    "{dns01: {webhook: {groupName: acme.wherry.io, solverName: %s, config: {secretName: %s}}}}"
)


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"skipTLSVerify": True}, "skipTLSVerify"),
        ({"email": "../../a@b"}, "not an email address"),
        ({"server": "http://ca.test"}, "not an https"),
        ({"privateKeySecretRef": {"name": "dns", "key": "t"}}, "no RSA or ECDSA key"),
        ({"privateKeySecretRef": {"name": "x"}, "disableAccountKeyGeneration": True}, "no Secret"),
        ({"solvers": "{dns01: {azureDNS: {}}}"}, "azureDNS is not supported"),
        ({"solvers": "{dns01: {cnameStrategy: Follow}}"}, "does not support"),
        ({"solvers": "{http01: {ingress: {podTemplate: {}}}}"}, "podTemplate is not supported"),
        ({"solvers": WEBHOOK % ("exec", "dns")}, "exec runs a program"),
        ({"solvers": WEBHOOK % ("ovh", "f")}, "A_FILE is not allowed"),
        ({"solvers": WEBHOOK.replace("wherry", "other") % ("ovh", "dns")}, "needs the groupName"),
    ],
)
def test_invalid_issuer_is_rejected_with_a_reason(given, said):
    with pytest.raises(ValueError, match=said):
        issuer(**given)


def test_issuer_without_an_account_key_asks_for_a_new_one():
    with pytest.raises(NoAccountKeyError):
        issuer(privateKeySecretRef={"name": "x"})


def test_free_order_slot_goes_to_the_namespace_with_the_fewest_orders():
    ready = ["ann/1", "ann/2", "ann/3", "bob/1"]
    assert choose_orders(ready, {"ann/a", "ann/b"}, 3) == ["bob/1"]
    assert choose_orders(ready, (), 3) == ["ann/1", "bob/1", "ann/2"]


def test_only_claims_that_can_be_rivals_are_compared():
    hosts = ["a.test", "b.test", "x.a.test", "*.test", "*.a.test", "*.example"]
    claims = {HostClaim(host, ("other",)) for host in hosts}
    for host in hosts:
        rivals = {each for each in claims if find_rival_namespace("n", host, {each})}
        assert overlapping_claims(claims, [DesiredCertificate("ca", {}, [host])]) == rivals
