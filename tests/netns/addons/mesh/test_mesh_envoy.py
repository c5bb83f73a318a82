"""What real Envoys do with Pilot's configuration. The first run downloads Envoy."""

import asyncio
import logging
import socket
from collections import Counter
from contextlib import closing, suppress
from functools import partial
from itertools import product

import pytest
import yaml

from support.network.mesh_rig import Pod, Rig, mesh_rig
from support.objects.mesh import endpoints, obj, service, settings
from support.waiting import eventually
from wherry.addons.mesh import service_graph, why
from wherry.api import mesh
from wherry.api.objects import ObjectMeta
from wherry.control.explanation import FINE, Connection

pytestmark = pytest.mark.release
WEB = "10.96.0.1"
SERVICE = service("web", WEB, [("http", 80, 8080), ("db", 3306, 3306)])
STRICT = obj("PeerAuthentication", "default", "mtls: {mode: STRICT}")
SUBSETS = (
    "{host: web, subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]}"
)


class Shop:
    """A client, two versions of a server, and a pod without a sidecar."""

    rig: Rig
    client: Pod
    v1: Pod
    v2: Pod
    bare: Pod

    async def until(self, expected, *request, by=None, to=WEB, **more):
        """Wait until the answer to a request has the expected fields."""
        seen = {}

        async def holds():
            seen.clear()
            seen.update(await (by or self.client).ask(to, *request, **more))
            return expected.items() <= seen.items()

        await eventually(holds, within_s=30, what=(expected, seen))
        return seen


async def greet(_reader, writer):
    with closing(writer):
        writer.write(b"hello")


@pytest.fixture
def run(tmp_path, caplog):
    async def with_shop(story):
        async with mesh_rig(tmp_path, 4) as rig:
            s = Shop()
            s.rig = rig
            await rig.put(SERVICE)
            names = ("client-v1", "web-v1", "web-v2")
            s.client, s.v1, s.v2 = await asyncio.gather(*map(rig.pod, names))
            s.bare = await rig.pod("web-bare", sidecar=False)
            s.servers = {}
            for each in (s.v1, s.v2, s.bare):
                s.servers[each] = await each.listen()
                await each.listen(3306, greet)
            await rig.put(endpoints(SERVICE, [s.v1.body, s.v2.body]))
            await s.until({"status": "200"})
            await story(s)

    yield lambda story: asyncio.run(with_shop(story))
    records = caplog.get_records("call")
    assert [
        r.getMessage() for r in records if "refuses" in r.msg or r.levelno >= logging.ERROR
    ] == []


def test_peer_authentication_modes_control_mutual_tls(run):
    async def story(s):
        for to in ({}, {"to": s.v1.address, "port": 8080}):
            seen = await s.until({"status": "200"}, **to)
            assert seen[">x-forwarded-client-cert"].endswith(mesh.spiffe_id("shop", "client"))
        await s.until({"to": "web-v1"}, by=s.v1)  # its own Service, and itself
        forged = {"x-forwarded-client-cert": "URI=spiffe://cluster.local/ns/shop/sa/admin"}
        seen = await s.until({"status": "200"}, by=s.bare, to=s.v1.address, port=8080, **forged)
        assert ">x-forwarded-client-cert" not in seen
        assert await s.bare.place.ask(s.v1.address, 3306) == "hello"

        await s.rig.put(STRICT)
        await s.until({"status": "closed"}, by=s.bare, to=s.v1.address, port=8080)
        assert await s.client.place.ask(WEB, 3306) == "hello"
        assert await s.client.place.ask(s.v1.address, 3306) == "hello"
        await s.until({"to": "web-bare"}, to=s.bare.address, port=8080)
        for port in (mesh.INBOUND_PORT, mesh.OUTBOUND_PORT):
            assert (await s.client.ask("127.0.0.1", port=port))["status"] == "closed"
        open_port = (
            "{selector: {matchLabels: {version: v1}}, portLevelMtls: {'8080': {mode: DISABLE}}}"
        )
        await s.rig.put(obj("PeerAuthentication", "open", open_port))
        await s.until({"status": "200"}, by=s.bare, to=s.v1.address, port=8080)
        await s.until({"status": "closed"}, by=s.bare, to=s.v2.address, port=8080)

        await s.rig.put(endpoints(SERVICE, [s.bare.body, s.v2.body]))
        await s.until({"to": "web-bare"})
        await s.until({"to": "web-v2"})
        await s.rig.put(endpoints(SERVICE, [s.v2.body]))
        await s.v2.start_envoy(account="other")
        await s.until({"status": "503"})

    run(story)


def test_sidecars_route_to_an_ipv6_service(run):
    async def story(s):
        six = service("six", "fd96::1", ipFamilies=["IPv6"], selector={"app": "web"})
        at = endpoints(six, [s.v2.body]) | {"addressType": "IPv6"}
        at["endpoints"][0]["addresses"] = [s.v2.place.address6]
        await s.rig.put(six, at, STRICT)
        await s.until({"status": "closed"}, by=s.bare, to=s.v2.place.address6, port=8080)
        await s.until({"to": "web-v2", "peer": "::6"}, to="fd96::1")
        await s.until({"to": "web-v1"}, to=s.v1.place.address6, port=8080)

    run(story)


POLICIES = """
- {action: DENY, rules: [{to: [{operation: {paths: [/admin*], ports: ["8080"]}}]}]}
- rules:
  - from: [{source: {principals: [cluster.local/ns/shop/sa/client]}}]
    to: [{operation: {methods: [GET], hosts: ["*"], notHosts: ["*.example"]}}]
  - from: [{source: {namespaces: [sh*], serviceAccounts: [web], notIpBlocks: [10.0.0.0/8]}}]
  - when: [{key: "request.headers[key]", values: [secret]}, {key: destination.ip, values: [192.168.0.0/16]}]
"""  # noqa: E501


def test_authorization_policies_allow_and_deny_requests(run):
    async def story(s):
        deny, allow = yaml.safe_load(POLICIES)
        await s.rig.put(
            obj("AuthorizationPolicy", "deny", deny), obj("AuthorizationPolicy", "allow", allow)
        )
        at = {"to": s.v1.address, "port": 8080}
        await s.until({"status": "403"}, "/", "POST", **at)
        for by, path, method, headers, status in (
            (s.client, "/", "GET", {}, "200"),
            (s.client, "/a/../admin/x", "GET", {}, "403"),
            (s.client, "//admin", "GET", {}, "403"),
            (s.client, "/ADMIN", "GET", {}, "403"),
            (s.client, "/;x/admin", "GET", {}, "403"),
            (s.client, "/a/%2e.;/admin", "GET", {}, "403"),
            (s.client, "/a;b", "GET", {}, "200"),
            (s.client, "/%2Fadmin", "GET", {}, "400"),
            (s.client, "/", "POST", {"key": "secret"}, "200"),
            (s.v2, "/", "POST", {}, "200"),
            (s.bare, "/", "GET", {}, "403"),
        ):
            seen = await by.ask(s.v1.address, path, method, port=8080, **headers)
            assert seen["status"] == status, (by.name, path, method)
            asked = Connection(
                by.body, None, 8080, "TCP", method, path, tuple(headers.items()), s.v1.body, 8080
            )
            if status != "400":
                verdict = why.arrive(asked, s.rig.api.objects)[-1]
                assert (verdict.state == FINE) == (status == "200"), verdict

        async def tcp_is_closed():  # though the client has sent nothing
            return await s.client.place.ask(s.v1.address, 3306) != "hello"

        await eventually(tcp_is_closed, within_s=30)
        assert await s.bare.place.ask(s.v1.address, 3306) in ("", "ConnectionResetError")
        assert await s.v2.place.ask(s.v1.address, 3306) == "hello"
        # Not declared, so callers send plain text, and the sidecar sees TCP.
        await s.v1.listen(9000)
        by_address = f"rules: [{{from: [{{source: {{ipBlocks: [{s.v2.address}]}}}}]}}]"
        await s.rig.put(obj("AuthorizationPolicy", "allow", by_address))
        await s.until({"status": "200"}, by=s.v2, to=s.v1.address, port=9000)
        await s.until({"status": "closed"}, to=s.v1.address, port=9000)
        await s.rig.put(obj("AuthorizationPolicy", "allow", "rules: [{from: [{source: {x: 1}}]}]"))
        await s.until({"status": "403"}, by=s.v2, **at)
        await s.until({"status": "closed"}, by=s.v2, to=s.v1.address, port=9000)

    run(story)


VIRTUAL = """
hosts: [web]
http:
- match: [{headers: {user: {regex: "(ja|ma)son[0-9]{0,200}"}}, withoutHeaders: {skip: {}}}]
  fault: {abort: {httpStatus: 555, percentage: {value: 100}}}
  route: [{destination: {host: web}}]
- match: [{uri: {prefix: /slow}}]
  timeout: 0.2s
  route: [{destination: {host: web}}]
- match: [{uri: {prefix: /old}, queryParams: {a: {exact: b}}}]
  rewrite: {uri: /new, authority: other}
  headers: {request: {set: {share: "100%(x)%"}}, response: {add: {by: mesh}}}
  route: [{destination: {host: web, subset: v2}}]
- match: [{uri: {exact: /verify}}]
  retries: {attempts: 3, retryOn: "5xx,401", perTryTimeout: 10s}
  route: [{destination: {host: web, subset: v2}}]
- match: [{uri: {exact: /lost}}]
  route: [{destination: {host: web, subset: v9}}]
- route:
  - {destination: {host: web, subset: v1}, weight: 90}
  - {destination: {host: web, subset: v2}, weight: 10}
"""
HTTP_ROUTE = """
parentRefs: [{group: "", kind: Service, name: web, port: 80}]
rules:
- matches: [{path: {value: /a}}]
  filters: [{type: URLRewrite, urlRewrite: {path: {replacePrefixMatch: /}}}]
  backendRefs: [{name: web, port: 80, filters: [{type: RequestHeaderModifier, requestHeaderModifier: {add: [{name: x, value: y}]}}]}]
  retry: {codes: [503], backoff: 10ms}
  timeouts: {request: 10s, backendRequest: 5s}
- matches: [{path: {value: /a/b}, method: GET}]
  filters: [{type: RequestRedirect, requestRedirect: {hostname: else, statusCode: 301, path: {replaceFullPath: /z}}}]
- matches: [{path: {type: Exact, value: /gone}}]
  backendRefs: [{name: gone, port: 80}]
"""  # noqa: E501


def test_http_routes_rewrite_and_redirect_requests(run):
    async def story(s):
        await s.rig.put(obj("HTTPRoute", "web", HTTP_ROUTE))
        await s.until({"path": "/c?q", ">x": "y"}, "/a/c?q")
        await s.until({"status": "301", "location": "http://else/z"}, "/a/b/c")
        await s.until({"status": "404"}, "/ab")
        await s.until({"status": "500"}, "/gone")

        await s.rig.put(
            obj("DestinationRule", "web", SUBSETS), obj("VirtualService", "web", VIRTUAL)
        )
        await s.until({"status": "555"}, user="jason")
        await s.until({"status": "200"}, user="jason", skip="1")
        await s.until({"status": "504"}, "/slow/silent")
        rewritten = {
            "to": "web-v2",
            "path": "/new?a=b",
            ">host": "other",
            ">share": "100%(x)%",
            "by": "mesh",
        }
        await s.until(rewritten, "/old?a=b")
        await s.until({"status": "503"}, "/lost")
        assert (await s.client.ask(WEB, "/verify"))["status"] == "401"
        metrics = await s.client.page(mesh.METRICS_PORT, mesh.METRICS_PATH)
        assert 'upstream_rq_retry{envoy_cluster_name="outbound|80|v2|shop/web"} 3' in metrics
        assert "404" in await s.client.page(mesh.METRICS_PORT, "/config_dump")
        with closing(await s.client.connect(WEB, 80)) as one:
            counts = Counter([(await one.ask("web"))["to"] for _ in range(500)])
        assert 15 < counts["web-v2"] < 95
        caller = ObjectMeta(name="client", namespace="shop")
        edges = []

        async def have_latencies():  # Envoy updates counters at once, and histograms every 5 s
            later = await s.client.page(mesh.METRICS_PORT, mesh.METRICS_PATH)
            pair = (
                service_graph.parse_scrape(caller, metrics, 0),
                service_graph.parse_scrape(caller, later, 1),
            )
            edges[:] = [e for e in service_graph.compute_traffic_edges([pair]) if e.subset]
            return all(e.median_ms is not None for e in edges)

        await eventually(have_latencies, within_s=30, what=edges)
        assert {f"web-{e.subset}": e.requests_per_s for e in edges} == counts
        assert all(0 < e.median_ms <= e.p99_ms for e in edges)

    run(story)


AS_IN_ISTIO = """
hosts: [web]
http:
- match: [{uri: {prefix: /secret}}]
  fault: {abort: {httpStatus: 418, percentage: {value: 100}}}
  route: [{destination: {host: web}}]
- match: [{uri: {prefix: /public}}]
  headers: {request: {set: {host: other, who: "%REQ(user)% 100%%", all: "VARIABLES"}}}
  route: [{destination: {host: web}}]
- route: [{destination: {host: web}, headers: {request: {set: {":authority": own}}}}]
"""
VARIABLES = [
    *("REQ(:method)", "REQ(a?b)", "RESP(a)", "START_TIME", "HOSTNAME", "PROTOCOL"),
    *("RESPONSE_CODE", "RESPONSE_FLAGS", "UPSTREAM_HOST"),
    *map(
        "_".join,
        product(
            ("DOWNSTREAM", "UPSTREAM"),
            ("LOCAL", "REMOTE"),
            ("ADDRESS", "ADDRESS_WITHOUT_PORT", "PORT"),
        ),
    ),
]


def test_virtual_service_paths_and_headers_behave_as_in_istio(run):
    async def story(s):
        spec = AS_IN_ISTIO.replace("VARIABLES", " ".join(f"%{each}%" for each in VARIABLES))
        await s.rig.put(obj("VirtualService", "web", spec))
        seen = await s.until({">host": "other", ">who": "ann 100%"}, "/public", user="ann")
        assert seen[">all"].startswith("GET ")
        await s.until({">host": "own"})
        for path in ("/public/../secret", "/%73ecret", "/public/%2e%2e/secret"):
            assert (await s.client.ask(WEB, path))["status"] == "418"
        deny = "{action: DENY, rules: [{when: [{key: 'request.headers[a]', values: ['*']}]}]}"
        await s.rig.put(obj("AuthorizationPolicy", "a", deny))
        await s.until({"status": "403"}, a="")
        await s.until({"status": "200"})

    run(story)


def test_a_policy_closes_the_connections_of_its_port_only(run):
    async def repeat(reader, writer):
        with closing(writer), suppress(OSError):
            while data := await reader.read(1):
                writer.write(data)

    async def answers(stream):
        with suppress(OSError):
            stream[1].write(b"x")
            return await stream[0].read(1) == b"x"
        return False

    async def has(pod, text):
        return text in await pod.page(mesh.ADMIN_PORT, "/config_dump?resource=dynamic_listeners")

    async def story(s):
        db = service("db", "10.96.0.3", [(f"tcp-{n}", n, n) for n in (7000, 7001)])
        db["spec"]["selector"] = {"app": "web"}
        await s.rig.put(db, endpoints(db, [s.v1.body]))
        streams = {}
        for port in (7000, 7001):
            await s.v1.listen(port, repeat)
            await eventually(partial(has, s.client, f"10.96.0.3_{port}"), within_s=30)
            await eventually(partial(has, s.v1, f'"destination_port": {port}'), within_s=30)
            sock = await s.client.place.call(socket.create_connection, ("10.96.0.3", port), 30)
            streams[port] = await asyncio.open_connection(sock=sock)
            s.rig.stack.callback(streams[port][1].close)
            assert await answers(streams[port])
        rule = "{to: [{operation: {ports: ['7001']}}], from: [{source: {namespaces: [shop]}}]}"
        await s.rig.put(obj("AuthorizationPolicy", "a", f"{{action: DENY, rules: [{rule}]}}"))

        async def is_closed():
            return not await answers(streams[7001])

        await eventually(is_closed, within_s=30)
        assert await answers(streams[7000])

    run(story)


def test_no_request_fails_during_mesh_configuration_changes(run):
    async def story(s):
        outcomes = Counter()

        async def load(method):
            with closing(await s.client.connect(WEB, 80)) as one:
                while True:
                    outcomes[(await one.ask("web", "/", method))["status"]] += 1

        async with asyncio.TaskGroup() as tasks:
            loads = [tasks.create_task(load(method)) for method in ("GET", "GET", "POST")]
            for n in range(10):  # each time a new cluster and its route, and the old ones go
                version = f"v{n % 2 + 1}"
                balance = ("RANDOM", "ROUND_ROBIN")[n % 2]
                subsets = [
                    {"name": f"s{i}", "labels": {"version": f"v{i % 2 + 1}"}} for i in (n - 1, n)
                ]
                policy = {"loadBalancer": {"simple": balance}}
                rule = {"host": "web", "subsets": subsets, "trafficPolicy": policy}
                route = [{"route": [{"destination": {"host": "web", "subset": f"s{n}"}}]}]
                await s.rig.put(
                    obj("DestinationRule", "web", rule),
                    obj("VirtualService", "web", {"hosts": ["web"], "http": route}),
                    STRICT if n % 2 else obj("PeerAuthentication", "default", {}),
                )
                await s.until({"to": f"web-{version}"})
            await s.rig.delete("VirtualService", "web")
            await s.until({"to": "web-v1"})
            loads.pop().cancel()  # a POST that is cut off is not repeated
            s.v1.stop_envoy()  # and it is still an endpoint
            before = outcomes.total()
            await eventually(lambda: asyncio.sleep(0, outcomes.total() > before + 200))
            for each in loads:
                each.cancel()
        assert outcomes.keys() == {"200"}

        s.servers[s.v1].close()
        await s.v1.start_envoy()  # only its application has ended
        assert {(await s.client.ask(WEB, "/", "POST"))["status"] for _ in range(20)} == {"200"}

    run(story)


def test_sidecars_restart_without_pilot_and_catch_up(run):
    async def story(s):
        await s.rig.put(
            obj("AuthorizationPolicy", "a", "rules: [{to: [{operation: {paths: [/]}}]}]")
        )
        await s.until({"status": "403"}, "/other")
        await s.rig.stop("pilot")
        await s.rig.start_relay()
        await asyncio.gather(s.client.start_envoy(), s.v1.start_envoy())
        await s.until({"to": "web-v1"})
        assert (await s.client.ask(WEB, "/other"))["status"] == "403"
        await s.rig.delete("AuthorizationPolicy", "a")
        await s.rig.put(endpoints(SERVICE, [s.v2.body]))
        await s.rig.start_pilot()
        await s.until({"to": "web-v2"}, "/other")

    run(story)


@pytest.mark.parametrize(
    ("tracer", "header"), [("zipkin", "x-b3-traceid"), ("otlp", "traceparent")]
)
def test_spans_reach_the_collector(run, tracer, header):
    async def story(s):
        received = bytearray()

        async def collect(reader, writer):
            with closing(writer):
                if tracer == "otlp":
                    writer.write(bytes.fromhex("000000040000000000"))  # HTTP/2: SETTINGS
                while data := await reader.read(1 << 16):
                    received.extend(data)

        await s.bare.listen(9411, collect)
        collector = service("spans", "10.96.0.2", [("spans", 9411, 9411)])
        data = {
            f"tracing_{tracer}": "spans.shop:9411",
            "tracing_sampling": "100",
            "accessLog": "true",
        }
        await s.rig.put(collector, endpoints(collector, [s.bare.body]), settings(**data))

        async def traced():
            names = (b"client-v1.shop", b"web-v1.shop")
            return f">{header}" in await s.client.ask(WEB) and all(
                each in received for each in names
            )

        await eventually(traced, within_s=40)

    run(story)
