"""The tables of rules and requests in `tables/`, against one real HAProxy that serves all of them.

ask       `URL [METHOD] [HEADER=VALUE...]`: a backend, a status, or a part of what is `Seen`
spread    the backends and statuses that many requests for / get
with      annotations; a name without a prefix has that of ingress-nginx
events    all Events of an Ingress: reason, and a part of the message
reasons   of all conditions that report a problem
"""

import asyncio
import shlex
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import yaml
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from support.network.ingress_rig import CLOCK, Rig, ingress_rig
from support.waiting import eventually
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.api import kinds
from wherry.pki.certificates import create_ca, issue, sign
from wherry.pki.subject import Subject

pytestmark = pytest.mark.needs("haproxy")
TABLES = Path(__file__).with_name("tables")
INGRESSES = yaml.safe_load((TABLES / "ingresses.yaml").read_text())
GATEWAYS, ROUTES = yaml.safe_load((TABLES / "routes.yaml").read_text()).values()
ADDRESS = {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}


def ingress_rule(name: str, text: str) -> dict:
    url, kind, backend = shlex.split(text)
    host, _, path = url.partition("/")
    service, port, *_ = [*backend.split(":"), "80"]
    to = {"name": service, "port": {"number": int(port)} if port.isdigit() else {"name": port}}
    paths = [{"path": f"/{path}", "pathType": kind, "backend": {"service": to}}]
    return {"host": {"": name, "*": ""}.get(host, host), "http": {"paths": paths}}


async def add_secrets(rig: Rig) -> None:
    now_s = CLOCK.now()
    ca = create_ca("test", now_s=now_s)
    one, two = (issue(ca, Subject(name, server=True), now_s=now_s) for name in ("one", "two"))
    weak = rsa.generate_private_key(65537, 1024)  # noqa: S505
    pairs = {
        "one": (one.certificate + ca.certificate, one.key),
        "two": (two.certificate, two.key),
        "windows": [
            b"\xef\xbb\xbf" + each.strip().replace(b"\n", b"\r\n")
            for each in (two.certificate, two.key)
        ],
        "garbage": (b"\xff\x00", one.key),
        "mismatch": (one.certificate, two.key),
        "weak": (
            sign(ca, Subject("weak"), weak.public_key(), now_s=now_s),
            weak.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
        ),
    }
    for name, (certificate, key) in pairs.items():
        await rig.secret(name, {"tls.crt": certificate, "tls.key": key})
    users = (
        "# made with openssl passwd",
        "ann:$5$salt$kpa26zwgX83BPSR8d7w93OIXbFt/d3UOTZaAu5vsTM6",
        "bob:$apr1$abcdefgh$h9FWgUz3n9YxylKLlR5SQ/",
        "eve:$apr1$x1$BntM6pEjJEXWU42pOKdSw/",
        "",
        "sam:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=",
    )
    await rig.secret("users", {"auth": "\r\n".join(users).encode()})


async def add_surroundings(rig: Rig) -> None:
    address = {"ip": "192.0.2.1", "ports": [{"port": 6443, "error": "wherry.io/PortConflict"}]}
    status = {"loadBalancer": {"ingress": [address]}}
    await rig.put(
        "Service", "kube-system/wherry-ingress", spec={"ports": [{"port": 80}]}, status=status
    )
    for name in ("ready-1", "ready-2", "unready"):
        await rig.backend(name, "mixed", ready=name != "unready", serving=True)
    await rig.backend("leaving", ready=False, serving=True)
    await rig.backend("tls", tls=True)
    await rig.backend("far/d")
    await rig.backend("far/e")
    for name, to in (("alias", "d.far.svc.cluster.local."), ("inward", "localhost")):
        await rig.put("Service", name, spec={"type": "ExternalName", "externalName": to})
    await rig.put("Service", "nobody", spec={"ports": [{"port": 80}]})
    await rig.put("Namespace", "shop")
    await rig.put("Namespace", "far", metadata={"labels": {"team": "yes"}})
    sources = [{"kind": kind, "namespace": "shop"} for kind in ("HTTPRoute", "Gateway")]
    await rig.put(
        "ReferenceGrant", "far/d", spec={"from": sources, "to": [{"kind": "Service", "name": "d"}]}
    )


def annotated(case: dict) -> dict:
    given = case.get("with", {})
    return {"annotations": {key if "/" in key else PREFIX + key: given[key] for key in given}}


async def start(stack: AsyncExitStack) -> Rig:
    rig = await stack.enter_async_context(ingress_rig())
    await add_secrets(rig)
    await add_surroundings(rig)
    for name, case in INGRESSES.items():
        rules = [ingress_rule(name, each) for each in case["paths"]]
        await rig.put(
            "Ingress", name, metadata=annotated(case), spec={"rules": rules, **case.get("spec", {})}
        )
    for name, case in GATEWAYS.items():
        await rig.put(
            "Gateway",
            name,
            metadata={"annotations": {"wherry.io/address": "shared"}},
            spec={"gatewayClassName": "wherry"} | case,
        )
    for key, case in ROUTES.items():
        usual = {"parentRefs": [{"name": "web"}], "hostnames": [key.split("/")[-1]]}
        await rig.put("HTTPRoute", key, metadata=annotated(case), spec=usual | case)
    await stack.enter_async_context(rig.running())
    await eventually(lambda: all("status" in rig.get("HTTPRoute", key) for key in ROUTES))
    return rig


@pytest.fixture(scope="module")
def run():
    with asyncio.Runner() as runner:
        yield runner.run


@pytest.fixture(scope="module")
def rig(run):
    stack = AsyncExitStack()
    try:
        yield run(start(stack))
    finally:
        run(stack.aclose())


async def check_requests(rig: Rig, name: str, case: dict) -> None:
    for request, want in case.get("ask", {}).items():
        url, *words = shlex.split(request)
        method = next((each for each in words if "=" not in each), "GET")
        headers = dict(each.split("=", 1) for each in words if "=" in each)
        seen = await rig.ask(name + url if url.startswith("/") else url, method, headers)
        parts = {int: {"status": want}, str: {"to": want}}.get(type(want), want)
        for key, value in parts.items():
            assert str(seen.get(key)) == str(value), f"{request}: {seen}"
    if "spread" in case:
        answers = [await rig.ask(f"{name}/") for _ in range(60)]
        assert {each.get("to", each["status"]) for each in answers} == set(case["spread"])


def problems(status: dict) -> set[str]:
    """Return reasons; `Invalid` of Programmed only repeats another condition."""
    return {
        each["type"] if each["type"] == "PartiallyInvalid" else each["reason"]
        for each in status["conditions"]
        if each["reason"] not in (each["type"], "Invalid", "Shared")
    }


@pytest.mark.parametrize("name", INGRESSES)
def test_ingress_cases_route_requests_and_report_status_and_events(run, rig, name):
    run(check_requests(rig, name, INGRESSES[name]))
    about = (
        e
        for e in rig.api.objects(kinds.EVENT)
        if e["involvedObject"].items() >= {"kind": "Ingress", "name": name}.items()
    )
    events = {each["reason"]: each["message"] for each in about}
    wanted = INGRESSES[name].get("events", {})
    assert events.keys() == wanted.keys(), events
    assert all(text in events[reason] for reason, text in wanted.items()), events
    assert rig.get("Ingress", name).get("status") == (None if name == "foreign" else ADDRESS)


@pytest.mark.parametrize("name", ROUTES)
def test_http_route_cases_route_requests_and_report_conditions(run, rig, name):
    run(check_requests(rig, name, ROUTES[name]))
    route = rig.get("HTTPRoute", name)
    parents = route["status"]["parents"]
    assert [each["parentRef"] for each in parents] == route["spec"]["parentRefs"]
    assert set().union(*map(problems, parents)) == set(ROUTES[name].get("reasons", ()))


@pytest.mark.parametrize("name", GATEWAYS)
def test_gateway_cases_report_conditions_and_addresses(rig, name):
    status = rig.get("Gateway", name)["status"]
    of_listeners = {
        f"{each['name']} {why}" for each in status["listeners"] for why in problems(each)
    }
    assert problems(status) | of_listeners == set(GATEWAYS[name].get("reasons", ()))
    serves = name != "own-address"
    assert {each["status"] for each in status["conditions"][:2]} == {str(serves)}
    assert [each["value"] for each in status["addresses"]] == ["192.0.2.1"] * serves


def test_listeners_count_their_routes_and_get_ports_in_the_service(rig):
    listeners = rig.get("Gateway", "hosts")["status"]["listeners"]
    assert [each["attachedRoutes"] for each in listeners] == [2, 1, 0, 1, 1, 1]
    ports = rig.get("Service", "kube-system/wherry-ingress")["spec"]["ports"]
    assert [each["port"] for each in ports] == [80, 6443, 8080, 8443]


def test_a_cookie_keeps_a_client_with_its_endpoint(run, rig):
    first = run(rig.ask("sticky/"))
    cookie = {"cookie": first["set-cookie"].split(";")[0]}
    assert cookie["cookie"].startswith("route=")
    assert {run(rig.ask("sticky/", headers=cookie))["to"] for _ in range(4)} == {first["to"]}


def test_large_headers_pass_in_both_directions(run, rig):
    seen = run(rig.ask("large/", headers={"cookie": "x" * 60_000, "cookies": "20"}))
    assert (len(seen[">cookie"]), seen["set-cookie"].count("a=")) == (60_000, 20)


def test_each_status_is_written_once(run, rig):
    for backend in "ab":
        run(rig.switch(backend))
    patches = [
        call for call in rig.api.calls if call[1] in ("Gateway", "GatewayClass", "HTTPRoute")
    ]
    assert len(patches) == len(set(patches))
