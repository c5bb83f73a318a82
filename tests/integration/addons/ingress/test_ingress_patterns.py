"""HAProxy must accept whatever the controller makes of regular expressions and annotations."""

import asyncio
import base64
import subprocess
from contextlib import suppress
from itertools import islice
from random import Random

import pytest

from support.apiserver.mesh_identity import running
from support.network.ingress_rig import CLOCK, ingress_rig
from support.search import sized
from wherry.addons.ingress import path_regex
from wherry.addons.ingress.controller import Controller, DeliveryResult
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.addons.ingress.haproxy.archive import pack_config_archive
from wherry.addons.ingress.haproxy.escaping import bounded_regex
from wherry.addons.ingress.routing_table import RequestMatch, path_pattern
from wherry.pki.certificates import create_ca, issue
from wherry.pki.subject import Subject

pytestmark = pytest.mark.needs("haproxy")
PIECES = (
    r"( ( ) ) [ [ ] ] [^ ^ $ | . * + ? { } , - - : = ! < > # % \ \\ a z 0 9 é / %2F %5b %5D %29 "
    r"{2} {1,} {,3} {3,2} {999} {0} (?: (?= (?! (?<= (?<!a) (?> (?i) (?i: (?P<n> (?<n> (* (?# (?1) "
    r"[:alpha:] [:no:] [. .] [= =] \d \b \Q \E \1 \x4 \x41 \xff \] \[ \- \% \p \n"
)
USUAL = (
    r"/app(/|$)(.*)",
    r"/(?!api/)(?<name>[a-z0-9_-]{1,64})/.+?\.(?:png|jpe?g)$",
    r"/v\d+/[^/]+/[[:alnum:].]*",
    r"/users/{id}/(?i)café",
)
ANNOTATIONS = {
    "app-root": "/x",
    "auth-realm": "x",
    "auth-request-redirect": "/x",
    "auth-response-headers": "a",
    "auth-signin": "https://x/",
    "auth-snippet": "proxy_set_header a {};",
    "auth-url": "https://x.example:1/",
    "backend-protocol": "grpcs",
    "cors-allow-origin": "https://*.x",
    "cors-max-age": "1",
    "limit-rpm": "9",
    "proxy-body-size": "9",
    "proxy-read-timeout": "9",
    "rewrite-target": "/$1",
    "session-cookie-name": "x",
    "temporal-redirect": "$scheme://x",
    "upstream-vhost": "x",
    "x-forwarded-prefix": "/x",
}
KEYWORDS = ["}", "{", "!", "||", "or", "if", "unless", "-m", "-f", "--", "password", ".endif"]
ODD = [*"\"'\\%]$?#,{}-é \t\n", "%[", "$1", "${uri}", "$http_a", "if", "99999999", "", ""]


def test_haproxy_compiles_every_regex_the_controller_accepts(tmp_path):
    rng = Random(1)
    pieces = PIECES.split()
    texts = {
        "".join(rng.choices(pieces, k=rng.randint(1, 7)))
        for _ in range(sized(20_000, release=200_000))
    }
    texts |= {f"[{each}]" for each in texts}
    texts |= {f"({each}){{{n}}}" for each in ("a", "[ab]+", "(a|b){9}") for n in range(0, 9999, 70)}
    accepted = [path_regex.validate_regex(each) for each in USUAL]
    for text in sorted(texts):
        with suppress(ValueError):
            accepted.append(path_regex.validate_regex(text))
    assert len(accepted) > len(texts) / 20
    matches = (RequestMatch(path_type="regex-prefix", path=each) for each in accepted)
    lines = (
        f"  acl a{n} path -m reg -- {bounded_regex(f'(?!{path_pattern(m)})')}\n"
        for n, m in enumerate(matches)
    )
    for batch in iter(lambda: "".join(islice(lines, 4000)), ""):
        (tmp_path / "cfg").write_text(f"frontend a\n  mode http\n  bind unix@unused\n{batch}")
        checked = subprocess.run(
            ["haproxy", "-c", "-f", "cfg"], cwd=tmp_path, capture_output=True, check=False
        )
        assert checked.returncode == 0, checked.stderr.decode(errors="replace")[:3000]


async def test_haproxy_starts_with_odd_text_in_every_annotation():
    rng = Random(1)
    on = {"enable-cors": "1", "affinity": "cookie", "auth-type": "basic", "auth-secret": "users"}
    on |= {"satisfy": "any", "allowlist-source-range": "::1", "auth-url": "http://b/"}
    to = {"service": {"name": "a", "port": {"number": 80}}}
    async with ingress_rig() as rig:
        await rig.secret("users", {"auth": b'"#$if:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ='})
        for number in range(sized(100, release=1500)):
            asked = dict(on)
            for name, usual in rng.sample(sorted(ANNOTATIONS.items()), 2):
                odd = "".join(rng.choices(ODD, k=rng.randint(1, 2)))
                asked[name] = (
                    usual.format(odd) if "{}" in usual else rng.choice([usual, usual, ""]) + odd
                )
            meta = {"annotations": {PREFIX + name: value for name, value in asked.items()}}
            paths = [{"path": f"/{''.join(rng.choices(ODD, k=2))}", "backend": to}]
            rules = [{"host": f"h{number}", "http": {"paths": paths}}]
            await rig.put("Ingress", f"h{number}", metadata=meta, spec={"rules": rules})
        async with rig.running():
            await rig.switch("b")
            assert "refused" not in (rig.directory / "report").read_text()


def test_haproxy_keywords_are_plain_text_as_user_names_headers_and_annotations():
    to = {"service": {"name": "a", "port": {"number": 80}}}
    named = ("auth-realm", "cors-max-age", "session-cookie-name", "x-forwarded-prefix")
    on = {"enable-cors": "1", "affinity": "cookie", "auth-type": "basic", "auth-secret": "users"}

    async def put_objects(rig, host, word):
        asked = on | dict.fromkeys(named, word)
        meta = {"annotations": {PREFIX + name: value for name, value in asked.items()}}
        rules = [{"host": host, "http": {"paths": [{"path": "/", "backend": to}]}}]
        await rig.put("Ingress", host, metadata=meta, spec={"rules": rules})
        name = word if word[0] not in "{}!|" else "x"
        fields = [{"name": name, "value": word}]
        changes = {"set": fields, "remove": [name]}
        rule = {
            "matches": [{"headers": fields, "queryParams": fields}, {"path": {"value": "/route"}}],
            "filters": [{"type": "RequestHeaderModifier", "requestHeaderModifier": changes}],
            "sessionPersistence": {"type": "Header", "sessionName": name},
            "backendRefs": [{"name": "b", "port": 80}],
        }
        spec = {"parentRefs": [{"name": "g"}], "hostnames": [host], "rules": [rule]}
        await rig.put("HTTPRoute", host, spec=spec)

    async def main():
        async with ingress_rig() as rig:
            lines = [f"{word}:{{SHA}}5en6G6MezRroT3XKqkdPOmY/BfQ=" for word in KEYWORDS]
            await rig.secret("users", {"auth": "\n".join(lines).encode()})
            listeners = [{"name": "a", "port": 80, "protocol": "HTTP"}]
            await rig.gateway("g", *listeners)
            for number, word in enumerate(KEYWORDS):
                await put_objects(rig, f"h{number}", word)
            async with rig.running():
                for number, word in enumerate(KEYWORDS):
                    assert (await rig.ask(f"h{number}/route"))["to"] == "b"
                    for password, status in (("secret", "200"), ("wrong", "401")):
                        login = base64.b64encode(f"{word}:{password}".encode()).decode()
                        headers = {"authorization": f"Basic {login}"}
                        assert (await rig.ask(f"h{number}/", headers=headers))["status"] == status

    asyncio.run(main())


async def put_odd_gateway(rig, rng: Random, name: str) -> None:
    """Put a Gateway with a route of each kind and both policies; a few of their fields are odd."""

    def odd(*usual: str) -> str:
        text = rng.choice(usual)
        return text if rng.random() < 0.93 else rng.choice([text, ""]) + rng.choice(ODD + KEYWORDS)

    names = tuple(odd("a", "*.b").encode("ascii", "replace").decode() + ".test" for _ in range(3))
    pair = issue(create_ca("ca", now_s=CLOCK.now()), Subject("x", hosts=names), now_s=CLOCK.now())
    await rig.secret(name, {"tls.crt": pair.certificate, "tls.key": pair.key})
    await rig.put("ConfigMap", name, data={"ca.crt": odd(pair.certificate.decode())})
    await rig.backend(name)
    tls = {
        "mode": odd("Terminate", "Passthrough"),
        "certificateRefs": [{"name": name}, {"name": "h0"}],
    }
    await rig.gateway(
        name,
        {"port": rng.choice([1, 80, 443, 10254, 65535]), "protocol": odd("TCP")},
        {"port": 8443, "protocol": "TLS", "hostname": odd("", "*.test"), "tls": tls},
        *(
            {"port": 443, "protocol": "HTTPS", "hostname": odd(h), "tls": tls}
            for h in ("", "*.test")
        ),
        address=odd("own", "own", "shared"),
        addresses=[{"type": odd("IPAddress"), "value": odd("192.0.2.7", "fd00::7")}],
        infrastructure={"labels": {odd("a"): odd("b")}, "annotations": {odd("a"): odd("b")}},
    )
    for kind in ("HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute"):
        rule = {
            "backendRefs": [{"name": name, "port": 80, "weight": rng.choice([0, 1, 10**6])}] * 2
        }
        asked = {"allowlist-source-range": odd("::1"), "denylist-source-range": odd("10.0.0.0/8")}
        if kind == "GRPCRoute":
            method = {
                "type": odd("Exact", "RegularExpression"),
                "service": odd("", "a.B"),
                "method": odd("", "C"),
            }
            rule["matches"] = [
                {"method": method, "headers": [{"name": odd("a"), "value": odd("b")}]}
            ]
        if kind in ("HTTPRoute", "GRPCRoute"):
            asked |= {
                key: odd(ANNOTATIONS[key]) for key in ("auth-url", "auth-signin", "limit-rpm")
            }
        hosts = [] if kind == "TCPRoute" else [odd("a.test", "*.test")]
        spec = {"parentRefs": [{"name": name}], "hostnames": hosts, "rules": [rule]}
        meta = {"annotations": {PREFIX + key: value for key, value in asked.items()}}
        await rig.put(kind, name, metadata=meta, spec=spec)
    validation = {
        "hostname": (host := odd("a.test", "if", "-m")),
        "caCertificateRefs": [{"kind": odd("ConfigMap"), "name": odd(name)}],
        "wellKnownCACertificates": odd(""),
        "subjectAltNames": [{"type": odd("Hostname"), "hostname": odd(host)}],
    }
    targets = [{"kind": odd("Service"), "name": name, "sectionName": odd("", "web")}]
    await rig.put("BackendTLSPolicy", name, spec={"targetRefs": targets, "validation": validation})
    selector = {
        "kind": "TCPRoute",
        "matchExpressions": [{"key": odd("a"), "operator": odd("Exists")}],
    }
    await rig.put("SecurityPolicy", name, spec={"targetSelectors": [selector]})


def test_haproxy_accepts_odd_text_in_every_field_of_gateways_routes_and_policies(tmp_path):
    async def main() -> bytes:
        tables = asyncio.Queue()

        async def deliver(table, _):
            tables.put_nowait(table)
            return DeliveryResult({})

        async with ingress_rig() as rig:
            for number in range(60):
                await put_odd_gateway(rig, rng, f"h{number}")
            async with running(Controller(rig.api, deliver, clock=CLOCK, rng=Random(1)).run()):
                return pack_config_archive(
                    await asyncio.wait_for(tables.get(), 120), rig.setup
                ).data

    rng = Random(1)
    (tmp_path / "files").mkdir()
    for _ in range(sized(1, release=5)):
        subprocess.run(["tar", "-xzC", tmp_path / "files"], input=asyncio.run(main()), check=True)
        config = (tmp_path / "files/haproxy.cfg").read_text()
        assert all(
            each in config
            for each in ("verify required", "req.ssl_sni", "status 421", "GRPCRoute", "TCPRoute")
        )
        subprocess.run(["haproxy", "-c", "-f", "files/haproxy.cfg"], cwd=tmp_path, check=True)
