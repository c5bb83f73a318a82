"""Generated paths against a real HAProxy: the right rule gets them, and the backend reads them
alike.
"""

import asyncio
import json
import re
import subprocess
from contextlib import closing
from itertools import product
from random import Random
from urllib.parse import unquote

import pytest

from support.network.ingress_rig import ingress_rig
from support.network.path_readings import READINGS, generated_targets, is_below
from support.search import sized
from support.waiting import eventually
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.addons.ingress.haproxy.archive import pack_config_archive
from wherry.addons.ingress.routing_table import (
    STANDARD_PORTS,
    Redirect,
    RequestMatch,
    RoutingAction,
    Rule,
    pattern_covers_host,
)
from wherry.process.files import atomic_write

pytestmark = pytest.mark.needs("haproxy", "node")
READ_AS_NODE = """
const targets = JSON.parse(require("fs").readFileSync(0));
const read = (target) => { try { return new URL(target, "http://h").pathname } catch { return "" } };
console.log(JSON.stringify(targets.map(read)));
"""  # noqa: E501


def test_node_never_reads_a_protected_path_that_the_rule_took_for_open():
    async def passed_targets(rig, host):
        passed = {}
        for target in generated_targets(2000):
            with closing(await rig.connect()) as connection:
                if "path" in (seen := await connection.ask(host, target)):
                    passed[target] = seen["path"]
        return passed

    async def main():
        async with ingress_rig() as rig:
            closed = {"allowlist-source-range": "192.0.2.0/24"}
            await rig.ingress("site", "a", closed)
            await rig.ingress("share", "a", host="site", path="/share")
            await rig.ingress("open", "a")
            await rig.ingress("admin", "a", closed, host="open", path="/admin")
            async with rig.running():
                return [await passed_targets(rig, host) for host in ("site", "open")]

    def read_as_node(passed):
        given = json.dumps(list(passed.values()))
        read = subprocess.check_output(["node", "-e", READ_AS_NODE], input=given, text=True)
        assert len(passed) > 100
        # As in a rule, an escape stands for its character, and several slashes for one.
        paths = (re.sub("/+", "/", unquote(each)) for each in json.loads(read))
        return dict(zip(passed, paths, strict=True))

    only_share_is_open, only_admin_is_closed = map(read_as_node, asyncio.run(main()))
    assert [each for each in only_share_is_open.items() if not is_below(each[1], "/share")] == []
    assert [each for each in only_admin_is_closed.items() if is_below(each[1], "/admin")] == []


LISTED = {"allowlist-source-range": "192.0.2.0/24"}


def is_admin(path):
    return is_below(path, "/admin")


PROTECTED_SITES = {
    # host: its rules as (annotations, path, pathType), and the paths that the backend must not read
    "prefix": ([({}, "/", "Prefix"), (LISTED, "/admin", "Prefix")], is_admin),
    "exact": ([({}, "/", "Prefix"), (LISTED, "/admin", "Exact")], lambda path: path == "/admin"),
    "text": (
        [({}, "/", "Prefix"), (LISTED, "/admin", "ImplementationSpecific")],
        lambda path: path.startswith("/admin"),
    ),
    "deep": (
        [({}, "/", "Prefix"), (LISTED, "/share/admin", "Prefix")],
        lambda path: is_below(path, "/share/admin"),
    ),
    "regex": (
        [({}, "/", "Prefix"), (LISTED | {"use-regex": "true"}, "/admin(/|$)", "Prefix")],
        is_admin,
    ),
    "inside": (
        [(LISTED, "/", "Prefix"), ({}, "/share", "Prefix")],
        lambda path: not is_below(path, "/share"),
    ),
    "styles": (
        [(LISTED, "/", "Prefix"), ({"use-regex": "true"}, r"/.*\.css$", "Prefix")],
        lambda path: not path.lower().endswith(".css"),
    ),
    # This client passes the rule for /admin, and must not get elsewhere by it.
    "nested": (
        [(LISTED, "/", "Prefix"), ({"allowlist-source-range": "127.0.0.1"}, "/admin", "Prefix")],
        lambda path: not is_admin(path),
    ),
}
STILL_SERVED = {
    "prefix": ["/", "/administration", "/share;jsessionid=1", "/Share/a%2Fb", "/x%5Cy"],
    "exact": ["/admin/x"],
    "inside": ["/share/a;b"],
    "styles": ["/a/b.css"],
    "nested": ["/admin/x;y"],
    "own-rule": ["/Admin"],
    "letters": ["/cafe"],
}


async def put_site(rig, host, rules):
    for number, (notes, path, path_type) in enumerate(rules):
        to = {"service": {"name": "a", "port": {"number": 80}}}
        paths = [{"path": path, "pathType": path_type, "backend": to}]
        await rig.put(
            "Ingress",
            f"{host}-{number}",
            metadata={"annotations": {PREFIX + key: value for key, value in notes.items()}},
            spec={"rules": [{"host": host, "http": {"paths": paths}}]},
        )


def test_no_common_backend_reads_a_protected_path_that_was_served_without_its_protection():
    async def arrived(rig, host, target):
        with closing(await rig.connect()) as connection:
            return (await connection.ask(host, target)).get("path")

    async def main():
        async with ingress_rig() as rig:
            for host, (rules, _) in PROTECTED_SITES.items():
                await put_site(rig, host, rules)
            await put_site(
                rig, "own-rule", [(LISTED, "/admin", "Prefix"), ({}, "/Admin", "Prefix")]
            )
            await put_site(rig, "letters", [(LISTED, "/café", "Prefix"), ({}, "/", "Prefix")])
            async with rig.running():
                for host, (_, is_protected) in PROTECTED_SITES.items():
                    for target in generated_targets(sized(600, release=6000)):
                        path = await arrived(rig, host, target)
                        for name, read in READINGS.items() if path else ():
                            assert not is_protected(read(path)), (host, target, path, name)
                for host, targets in STILL_SERVED.items():
                    assert [await arrived(rig, host, each) for each in targets] == targets
                assert await arrived(rig, "letters", "/CAF%C3%89;x/y") is None

    asyncio.run(main())


def random_match(rng):
    host = rng.choice(["a.test", "a.test", "b.test", "*.test", "", ""])
    return RequestMatch(
        host=host,
        path=rng.choice(["/", "/a", "/a/", "/a/b", "/a/b/c", "/ab", "/b", "/a%20b"]),
        path_type=rng.choice(["exact", "prefix"]),
        method=rng.choice([""] * 9 + ["POST"]),
        except_hosts=rng.choice([()] * 9 + [("b.test",)]),
    )


def matches(match, host, path, method):
    if not pattern_covers_host(match.host, host) or host in match.except_hosts:
        return False
    if match.method not in ("", method):
        return False
    return (
        path == match.path if match.path_type == "exact" else is_below(path, match.path.rstrip("/"))
    )


def test_maps_choose_the_first_matching_rule_of_any_table():
    """The tables are not sorted by precedence, since challenges and fallbacks are not either."""
    rng = Random(1)
    hosts = ("a.test", "b.test", "c.test", "other")
    paths = ("/", "/a", "/a/", "/a/b", "/a/b/", "/a/b/c/d", "/ab", "/b/a", "/a%20b/c", "/c")

    async def check_table(rig, haproxy):
        drawn = [random_match(rng) for _ in range(rng.randint(4, 30))]
        drawn.sort(key=lambda match: (match.host[:1] in ("", "*"), not match.host))
        rules = []
        for number, match in enumerate(drawn):
            action = RoutingAction(redirect=Redirect(code=302, location=f"/{number}"))
            rules.append(Rule(f"Ingress/shop/r{number % 3}", 80, match, action))
        archive = pack_config_archive((*STANDARD_PORTS, *rules), rig.setup)
        atomic_write(rig.directory / "part-0", archive.data)
        await eventually(lambda: haproxy.version == archive.version)
        await rig.handed_over()
        for host, path, method in product(hosts, paths, ("GET", "POST")):
            with closing(await rig.connect()) as connection:
                seen = await connection.ask(host, path, method)
            fitting = (f"/{n}" for n, each in enumerate(drawn) if matches(each, host, path, method))
            assert seen.get("location") == next(fitting, None), (host, path, method, drawn)

    async def main():
        async with ingress_rig() as rig, rig.running() as haproxy:
            await eventually(lambda: haproxy.version)
            for _ in range(sized(5, release=30)):
                await check_table(rig, haproxy)

    asyncio.run(main())
