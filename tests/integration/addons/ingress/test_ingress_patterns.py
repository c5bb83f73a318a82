"""HAProxy must accept whatever the controller makes of regular expressions and annotations."""

import asyncio
import base64
import subprocess
from contextlib import suppress
from itertools import islice
from random import Random

import pytest

from support.network.ingress_rig import ingress_rig
from support.search import sized
from wherry.addons.ingress import path_regex
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.addons.ingress.haproxy.escaping import bounded_regex
from wherry.addons.ingress.routing_table import RequestMatch, path_pattern

pytestmark = pytest.mark.needs("haproxy")
PIECES = (
    r"( ( ) ) [ [ ] ] [^ ^ $ | . * + ? { } , - - : = ! < > # % \ \\ a z 0 9 é / %2F %5b %5D %29 {2} {1,} "
    r"{,3} {3,2} {999} {0} (?: (?= (?! (?<= (?<!a) (?> (?i) (?i: (?P<n> (?<n> (* (?# (?1) [:alpha:] "
    r"[:no:] [. .] [= =] \d \b \Q \E \1 \x4 \x41 \xff \] \[ \- \% \p \n"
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
    rng, pieces = Random(1), PIECES.split()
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


def test_haproxy_starts_with_odd_text_in_every_annotation():
    rng = Random(1)
    on = {"enable-cors": "1", "affinity": "cookie", "auth-type": "basic", "auth-secret": "users"}
    on |= {"satisfy": "any", "allowlist-source-range": "::1", "auth-url": "http://b/"}
    to = {"service": {"name": "a", "port": {"number": 80}}}

    async def main():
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

    asyncio.run(main())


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
            await rig.put(
                "Gateway", "g", spec={"gatewayClassName": "wherry", "listeners": listeners}
            )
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
