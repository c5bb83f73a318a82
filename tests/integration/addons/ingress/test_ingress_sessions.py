"""`sessionPersistence` with a real HAProxy. The Services blue and green have two endpoints each."""

import asyncio
import re
from collections import Counter
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, field
from functools import partial
from itertools import count

import pytest

from support.network.ingress_rig import CLOCK, DEADLINE_S, Rig, Seen, echo, ingress_rig
from support.ports import claim
from support.waiting import eventually
from wherry.api.kinds import ENDPOINT_SLICE

pytestmark = pytest.mark.needs("haproxy")
MARKS = count()


@pytest.fixture(scope="module")
def run():
    with asyncio.Runner() as runner:
        yield runner.run


@pytest.fixture(scope="module")
def rig(run):
    async def start() -> Rig:
        rig = await stack.enter_async_context(ingress_rig())
        for name in ("blue-1", "blue-2", "green-1", "green-2"):
            await rig.backend(name, name.partition("-")[0])
        listeners = [{"name": "http", "port": 80, "protocol": "HTTP"}]
        await rig.gateway("web", *listeners)
        await rig.put(
            "ConfigMap", "kube-system/wherry-ingress", data={"trustedProxies": "127.0.0.1"}
        )
        await stack.enter_async_context(rig.running())
        return rig

    stack = AsyncExitStack()
    try:
        yield run(start())
    finally:
        run(stack.aclose())


def rule(weights: dict[str, int], path: str = "/", **session: object) -> dict:
    refs = [{"name": name, "port": 80, "weight": weight} for name, weight in weights.items()]
    return {
        "matches": [{"path": {"value": path}}],
        "backendRefs": refs,
        "sessionPersistence": session,
    }


async def route(rig: Rig, host: str, *rules: dict) -> None:
    """Write a route, and wait until HAProxy serves it, as a rule for a new path shows.

    That rule's Service is new too, since each kind has its own watch, and any may be behind.
    """
    name = f"mark{next(MARKS)}"
    path = f"/{name}"
    await rig.backend(name, name)
    mark = {"matches": [{"path": {"value": path}}], "backendRefs": [{"name": name, "port": 80}]}
    spec = {"parentRefs": [{"name": "web"}], "hostnames": [host], "rules": [mark, *rules]}
    await rig.put("HTTPRoute", host, spec=spec)
    async with asyncio.timeout(DEADLINE_S):
        while (await rig.ask(host + path)).get("to") != name:
            await asyncio.sleep(0.02)
    await rig.handed_over()


@dataclass
class Client:
    """Sends back what it was given: the cookie, between others, or the header `x-session`."""

    rig: Rig
    url: str
    headers: dict[str, str] = field(default_factory=dict)

    def note(self, seen: Seen) -> Seen:
        if "set-cookie" in seen:
            self.headers["cookie"] = f"a=1; {seen['set-cookie'].partition(';')[0]}; z=2"
        if "x-session" in seen:
            self.headers["x-session"] = seen["x-session"]
        return seen

    async def ask(self) -> Seen:
        return self.note(await self.rig.ask(self.url, headers=self.headers))

    async def servers(self) -> set[str]:
        return {(await self.ask())["to"] for _ in range(6)}

    def age(self, began_s: int, last_s: int) -> None:
        """Date the token back, instead of waiting."""
        dates = ".".join(str(int(1000 * (CLOCK.now() - each))) for each in (began_s, last_s))
        self.headers = {k: re.sub(r"\d{13}\.\d{13}", dates, v) for k, v in self.headers.items()}


@pytest.mark.parametrize("session", [{}, {"type": "Header", "sessionName": "x-session"}])
def test_a_blue_green_switch_moves_no_session_and_fails_no_request(run, rig, session):
    host = f"switch{len(session)}"
    done = asyncio.Event()
    sessions: list[Counter[str]] = []

    async def steady(seen: Counter[str]) -> None:
        client = Client(rig, host)
        while not done.is_set():
            with closing(await rig.connect()) as connection:
                for _ in range(5):
                    answer = client.note(await connection.ask(host, "/", "POST", client.headers))
                    seen[answer.get("to", answer["status"])] += 1
                    await asyncio.sleep(0.05)
                    if answer.get("connection") == "close":
                        break

    async def main():
        async with asyncio.TaskGroup() as tasks:
            for weights in ({"blue": 1}, {"green": 1, "blue": 0}, {"blue": 1, "green": 0}):
                await route(rig, host, rule(weights, **session))
                for _ in range(4):
                    sessions.append(Counter())
                    tasks.create_task(steady(sessions[-1]))
                wanted = [each.total() + 6 for each in sessions]
                await eventually(
                    lambda n=wanted: all(s.total() >= k for s, k in zip(sessions, n, strict=True))
                )
            done.set()

    run(main())
    assert [len(each) for each in sessions] == [1] * 12
    assert [min(each)[:-2] for each in sessions] == ["blue"] * 4 + ["green"] * 4 + ["blue"] * 4


def test_new_sessions_follow_the_weights_and_rules_share_none(run, rig):
    async def main():
        canary = {"blue": 1, "green": 1}
        other = {"blue": 0, "green": 1}
        rules = rule({"blue": 1}, "/a", sessionName="s"), rule(other, "/a/b", sessionName="s")
        await route(rig, "canary", rule(canary), *rules)
        assert {(await rig.ask("canary/"))["to"][:-2] for _ in range(40)} == {"blue", "green"}
        a = await rig.ask("canary/a")
        b = await rig.ask("canary/a/b", headers={"cookie": a["set-cookie"].partition(";")[0]})
        assert (a["to"][:-2], b["to"][:-2]) == ("blue", "green")
        both = "; ".join(each["set-cookie"].partition(";")[0] for each in (b, a))
        assert await Client(rig, "canary/a/b", {"cookie": both}).servers() == {b["to"]}

    run(main())


def test_session_cookie_follows_session_persistence_settings(run, rig):
    async def main():
        lasting = {"absoluteTimeout": "1h", "cookieConfig": {"lifetimeType": "Permanent"}}
        plain = rule({"blue": 1}, "/cart/", sessionName="s")
        plain["filters"] = [
            {"type": "RequestHeaderModifier", "requestHeaderModifier": {"remove": ["cookie"]}}
        ]
        await route(rig, "cookie", plain, rule({"blue": 1}, **lasting))
        client = Client(rig, "cookie/cart")
        first = await client.ask()
        second = await client.ask()
        assert re.fullmatch(r"s=[\w.]+; Path=/cart; HttpOnly; SameSite=Lax", first["set-cookie"])
        assert first["cache-control"] == "private"
        assert not second.keys() & {"set-cookie", "cache-control"}
        secure = await rig.ask("cookie/", headers={"x-forwarded-proto": "https"})
        assert secure["set-cookie"].endswith(
            "; Path=/; HttpOnly; SameSite=Lax; Max-Age=3600; Secure"
        )
        for junk in ("s=", "s=%[src].1.2.3", first["set-cookie"][:40], "s=" + "0." * 25_000):
            assert "set-cookie" in await rig.ask("cookie/cart", headers={"cookie": junk})

    run(main())


def test_a_session_that_has_expired_follows_the_weights(run, rig):
    async def main():
        await route(rig, "expiry", rule({"blue": 1}))
        client = Client(rig, "expiry/")
        await client.ask()
        timeouts = {"absoluteTimeout": "2h", "idleTimeout": "1h"}
        await route(rig, "expiry", rule({"blue": 0, "green": 1}, **timeouts))
        assert (await client.ask())["to"][:-2] == "blue"
        for began_s, last_s, to in (
            (7000, 3400, "blue"),
            (7201, 0, "green"),
            (3601, 3601, "green"),
        ):
            aged = Client(rig, client.url, client.headers)
            aged.age(began_s, last_s)
            before = re.findall(r"\d{13}", aged.headers["cookie"])[-2:]
            assert (await aged.ask())["to"][:-2] == to
            after = re.findall(r"\d{13}", aged.headers["cookie"])[-2:]
            assert (after[0] == before[0]) == (to == "blue")
            assert after[1] >= before[1] if not last_s else after[1] > before[1]

    run(main())


def test_session_fails_over_within_its_version_then_to_another_version(run, rig):
    async def main():
        await rig.backend("old-1", "old")
        await route(rig, "gone", rule({"old": 1}))
        client = Client(rig, "gone/")
        switched = rule({"old": 0, "green": 1})
        assert await client.servers() == {"old-1"}
        for name in ("old-2", "old-3"):
            await rig.backend(name, "old")
        await rig.api.delete(ENDPOINT_SLICE, "old-1", "shop")
        await route(rig, "gone", switched)
        assert await client.servers() in ({"old-2"}, {"old-3"})
        for name in ("old-2", "old-3"):
            await rig.api.delete(ENDPOINT_SLICE, name, "shop")
        await route(rig, "gone", switched)
        assert await client.servers() in ({"green-1"}, {"green-2"})

    run(main())


def test_a_session_leaves_a_pod_that_refuses_connections(run, rig):
    async def main():
        [port] = claim(1)
        await rig.backend("frail-1", "frail")
        async with await asyncio.start_server(
            partial(echo, "frail-2"), "127.0.0.1", port
        ) as server:
            await rig.put(
                "EndpointSlice",
                "frail-2",
                metadata={"labels": {"kubernetes.io/service-name": "frail"}},
                ports=[{"name": "web", "port": port}],
                endpoints=[{"addresses": ["127.0.0.1"]}],
            )
            await route(rig, "frail", rule({"frail": 1}))
            client = Client(rig, "frail/")
            while (await client.ask())["to"] != "frail-2":
                client.headers.clear()
            server.close()
            await route(rig, "frail", rule({"frail": 0, "green": 1}))
            assert await client.servers() == {"frail-1"}

    run(main())


@pytest.mark.parametrize(
    ("session", "said"),
    [
        ({"sessionName": "a b')\n"}, "is not a name"),
        ({"type": "Header", "sessionName": "Connection"}, "cannot be changed"),
        (
            {"absoluteTimeout": "0s", "cookieConfig": {"lifetimeType": "Permanent"}},
            "needs type Cookie",
        ),
    ],
)
def test_an_invalid_rule_answers_500_and_says_why(run, rig, session, said):
    async def main():
        await route(rig, "invalid", rule({"blue": 1}, **session))
        assert (await rig.ask("invalid/"))["status"] == "500"
        await eventually(lambda: said in str(rig.get("HTTPRoute", "invalid").get("status")))

    run(main())
