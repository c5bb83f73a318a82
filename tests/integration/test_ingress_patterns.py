"""Every regular expression that the controller accepts must be one that HAProxy accepts."""

import subprocess
from contextlib import suppress
from itertools import islice
from random import Random

import pytest

from support.search import sized
from wherry.addons.ingress import pattern
from wherry.addons.ingress.haproxy.text import regex
from wherry.addons.ingress.table import Match, path_pattern

pytestmark = [pytest.mark.integration, pytest.mark.needs("haproxy")]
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


def test_haproxy_compiles_what_is_accepted(tmp_path):
    rng, pieces = Random(1), PIECES.split()
    texts = {
        "".join(rng.choices(pieces, k=rng.randint(1, 7)))
        for _ in range(sized(20_000, release=10**6))
    }
    texts |= {f"[{each}]" for each in texts}
    texts |= {f"({each}){{{n}}}" for each in ("a", "[ab]+", "(a|b){9}") for n in range(0, 9999, 70)}
    accepted = [pattern.checked(each) for each in USUAL]
    for text in sorted(texts):
        with suppress(ValueError):
            accepted.append(pattern.checked(text))
    assert len(accepted) > len(texts) / 20
    matches = (Match(path_type="regex-prefix", path=each) for each in accepted)
    lines = (
        f"  acl a{n} path -m reg -- {regex(f'(?!{path_pattern(m)})')}\n"
        for n, m in enumerate(matches)
    )
    for batch in iter(lambda: "".join(islice(lines, 4000)), ""):
        (tmp_path / "cfg").write_text(f"frontend a\n  mode http\n  bind unix@unused\n{batch}")
        checked = subprocess.run(
            ["haproxy", "-c", "-f", "cfg"], cwd=tmp_path, capture_output=True, check=False
        )
        assert checked.returncode == 0, checked.stderr.decode(errors="replace")[:3000]
