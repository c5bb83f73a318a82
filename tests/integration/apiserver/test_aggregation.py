"""An aggregated API server in a pod, behind a real API server with a master's front-proxy files."""

import asyncio
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import orjson
import pytest
import uvloop

from support.apiserver.extension_server import (
    SERVICE,
    Agent,
    Json,
    serve_as_pod,
    server_tls,
    serving,
)
from support.apiserver.flunder_server import FLUNDER, FlunderServer
from support.apiserver.registry_world import ADMIN
from support.apiserver.world import Running, running_apiserver
from support.pki.certificates import TestPki
from support.waiting import eventually
from wherry.api import kinds
from wherry.api.errors import (
    BadRequestError,
    ConfigError,
    ConflictError,
    ExpiredError,
    ForbiddenError,
    NotFoundError,
    StatusError,
    UnclassifiedError,
)
from wherry.api.kinds import API_SERVICE, Kind
from wherry.apiserver.aggregation.front_proxy import (
    CONFIG_MAP,
    FrontProxyFlags,
    merge_config_map_entries,
    user_headers,
)
from wherry.apiserver.registry.config import RegistryConfig
from wherry.apiserver.registry.local_api import LocalApi
from wherry.apiserver.verbs import User
from wherry.client.clock import SystemClock
from wherry.client.grpc_api import GrpcApi
from wherry.controllers.component import ControllerManager
from wherry.controllers.config import ControllerManagerConfig
from wherry.http.client import ClientConnection, ClientResponse, send_request
from wherry.http.message import Reply, Request, Response, StreamingResponse
from wherry.kinds.metrics import CUSTOM_GROUP, EXTERNAL_GROUP
from wherry.machine.certificates.front_proxy import ensure_front_proxy
from wherry.pki.certificates import identity

GROUP = "wardle.example.test"
FLUNDERS = f"/apis/{GROUP}/v1/namespaces/default/flunders"
AGGREGATED = ("Accept", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList")


def master_flags(pki: Path, now_s: float) -> FrontProxyFlags:
    pki.mkdir(exist_ok=True)
    assert ensure_front_proxy(pki, now_s=now_s)
    return FrontProxyFlags(
        proxy_client_cert_file=pki / "front-proxy-client.crt",
        proxy_client_key_file=pki / "front-proxy-client.key",
        requestheader_client_ca_file=pki / "front-proxy-ca.crt",
    )


class Cluster:
    """The API server, its client Zoë, and the handler of the aggregated server."""

    def __init__(self, running: Running, bundle: str) -> None:
        self.running = running
        self.bundle = bundle
        self.port = 0
        self.api = LocalApi(running.registry, ADMIN)
        self.reply: Reply = Response(body=b'{"items":[{"value":"3"}]}')
        self.got: list[Request] = []
        self.flunders: FlunderServer | None = None
        running.gate.tokens["t"] = User("zoë", ("a", "b"), "7", {"x.test/y": ["z"]})

    async def __call__(self, request: Request) -> Reply:
        if request.target == "/openapi/v3":
            return Response(body=orjson.dumps({"paths": {f"apis/{GROUP}/v1": {}}}))
        if self.flunders is not None:
            return await self.flunders(request)
        if request.headers["x-remote-user"] == "system:kube-aggregator":
            resources = [
                {"name": name, "kind": "Flunder"} for name in ("flunders", "flunders/status")
            ]
            return Response(body=orjson.dumps({"resources": resources}))
        self.got.append(request)
        return self.reply

    async def register(self, version: str, group: str = GROUP, **spec: Any) -> None:
        priorities = {"groupPriorityMinimum": 1, "versionPriority": 1}
        spec = {"service": SERVICE, "caBundle": self.bundle, **priorities, **spec}
        obj = {
            "metadata": {"name": f"{version}.{group}"},
            "spec": {"group": group, "version": version, **spec},
        }
        await self.api.create(API_SERVICE, orjson.dumps(obj))

    async def reasons_become(self, *wanted: str) -> None:
        """Wait for the reasons of all APIServices, in the order of their names."""

        async def reached() -> bool:
            found = [
                orjson.loads(raw)["status"] for raw in (await self.api.list(API_SERVICE)).items
            ]
            return (
                tuple(c["reason"] for each in found for c in each.get("conditions", ())) == wanted
            )

        await eventually(reached)

    async def open(
        self, target: str, *headers: tuple[str, str], body: bytes = b""
    ) -> ClientResponse:
        tls = ssl.create_default_context(cafile=self.running.pki.ca)
        streams = await asyncio.open_connection("127.0.0.1", self.running.server.http.port, ssl=tls)
        head = [("Host", "a"), ("Authorization", "Bearer t"), ("Content-Length", str(len(body)))]
        return await send_request(
            ClientConnection(*streams), "POST" if body else "GET", target, [*head, *headers], body
        )

    async def ask(
        self, target: str, *headers: tuple[str, str], body: bytes = b""
    ) -> tuple[int, Json]:
        answer = await self.open(target, *headers, body=body)
        return answer.status, orjson.loads(b"".join([piece async for piece in answer.body()]))

    async def status(self, target: str) -> int:
        answer = await self.open(target)
        _ = [piece async for piece in answer.body()]
        return answer.status

    def grpc(self) -> GrpcApi:
        tls = self.running.admin
        address = self.running.grpc_address
        return GrpcApi([address], ca=tls.ca, cert=tls.cert, key=tls.key, rng=Random(1))

    async def published_authority(self) -> str:
        found = await self.api.list(kinds.CONFIG_MAP, fields=f"metadata.name={CONFIG_MAP}")
        return "".join(orjson.loads(r)["data"]["requestheader-client-ca-file"] for r in found.items)


def story(test: Callable[[Cluster], Awaitable[None]]) -> Callable[[Path], None]:
    async def main(directory: Path) -> None:
        pki = TestPki(directory)
        agent = Agent()
        (tls, bundle) = server_tls(directory)
        flags = master_flags(directory, SystemClock().now())
        config = RegistryConfig(root_ca=pki.ca.read_text())
        async with running_apiserver(
            pki, registry_config=config, dialer=agent, front_proxy=flags
        ) as running:
            c = Cluster(running, bundle)
            for name in ("default", "kube-system"):
                await c.api.create(kinds.NAMESPACE, orjson.dumps({"metadata": {"name": name}}))
            await eventually(c.published_authority)
            tls.load_verify_locations(cadata=await c.published_authority())
            tls.verify_mode = ssl.CERT_REQUIRED
            async with serving(c, tls) as c.port, serving(agent) as agent.port:
                await test(c)

    def run(tmp_path: Path) -> None:
        uvloop.run(main(tmp_path))

    return run


@story
async def test_requests_are_proxied_with_the_authenticated_user_in_headers(c: Cluster) -> None:
    await serve_as_pod(c.api, c.port)
    await c.register("v1")
    await c.reasons_become("Passed")
    c.reply = Response(201, b'{"kind":"Flunder"}')
    forged = [("X-Remote-User", "root"), ("X-Remote-Group", "system:masters")]
    assert await c.ask(f"{FLUNDERS}?a=b", *forged, body=b"{}") == (201, {"kind": "Flunder"})
    got = c.got.pop()
    assert (got.method, got.target, got.body) == ("POST", f"{FLUNDERS}?a=b", b"{}")
    assert identity(got.peer.certificate or b"") == ("front-proxy-client", ())
    assert {
        n: v for n, v in got.headers.items() if n.startswith(("x-remote", "authorization"))
    } == {
        "x-remote-user": "zoë".encode().decode("latin-1"),
        "x-remote-group": "a, b",
        "x-remote-uid": "7",
        "x-remote-extra-x.test%2fy": "z",
    }

    c.running.gate.forbidden.add(("zoë", "create"))
    assert (await c.ask(FLUNDERS, body=b"{}"))[0] == 403
    assert (await c.ask(f"{FLUNDERS}/../others"))[0] == 400
    assert c.got == []
    c.reply = Response(302, headers=[("Location", "/elsewhere")])
    assert (await c.ask(FLUNDERS))[0] == 502

    async def events() -> AsyncGenerator[bytes, None]:
        yield b"first\n"
        await asyncio.Event().wait()

    c.reply = StreamingResponse(events())
    watch = (await c.open(f"{FLUNDERS}?watch=1")).body()
    assert await anext(watch) == b"first\n"
    await watch.aclose()


@story
async def test_api_service_availability_and_discovery_track_the_backend(c: Cluster) -> None:
    await c.register("v1", versionPriority=2)
    await c.register("v2", caBundle="LS0t")
    await c.register("v3", service=SERVICE | {"port": 8443})
    await c.register("v4", service=None, caBundle=None)
    await c.register("v1", "apps")
    await c.reasons_become("ServedLocally", *["ServiceNotFound"] * 3, "Local")
    assert (await c.ask(FLUNDERS))[0] == 503
    assert (await c.ask("/apis/apps/v1"))[0] == 200

    await serve_as_pod(c.api, c.port)
    await c.reasons_become(
        "ServedLocally", "Passed", "FailedDiscoveryCheck", "ServicePortError", "Local"
    )
    now, lost = c.running.server._aggregator.collect()
    unavailable = {each.labels["name"]: each.value for each in now.samples}
    assert (unavailable[f"v1.{GROUP}"], unavailable[f"v2.{GROUP}"]) == (0, 1)
    assert {"name": f"v1.{GROUP}", "reason": "ServiceNotFound"} in [s.labels for s in lost.samples]
    assert (await c.ask(f"/apis/{GROUP}"))[1]["preferredVersion"]["version"] == "v1"
    assert (await c.ask("/apis"))[1]["groups"][-1]["name"] == GROUP
    versions = (await c.ask("/apis", AGGREGATED))[1]["items"][-1]["versions"]
    assert [f"{v['version']} {v['freshness']}" for v in versions] == [
        "v1 Current",
        "v3 Stale",
        "v2 Stale",
    ]
    (flunders,) = versions[0]["resources"]
    assert flunders["responseKind"] == {"group": GROUP, "version": "v1", "kind": "Flunder"}
    assert flunders["subresources"][0]["subresource"] == "status"
    url = (await c.ask("/openapi/v3"))[1]["paths"][f"apis/{GROUP}/v1"]["serverRelativeURL"]
    assert ((await c.ask(url))[0], c.got[-1].target) == (200, url)

    async def gone() -> bool:
        return await c.status(FLUNDERS) == await c.status(f"/apis/{GROUP}") == 404

    await c.api.delete_collection(API_SERVICE)
    await eventually(gone)


@story
async def test_controller_reads_a_custom_metrics_adapter_over_grpc(c: Cluster) -> None:
    api = c.grpc()
    packets = Kind(CUSTOM_GROUP, "", "", "pods/*/packets")
    queue = Kind(EXTERNAL_GROUP, "", "", "q")
    with pytest.raises(NotFoundError, match=r"no custom metrics API \(.*\) registered"):
        await api.list(packets, "default")
    with pytest.raises(NotFoundError, match=rf"requested resource \(get q.{EXTERNAL_GROUP}\)"):
        await api.list(queue, "default")
    await serve_as_pod(c.api, c.port)
    await c.register("v1beta2", CUSTOM_GROUP)
    await c.register("v1beta1", EXTERNAL_GROUP)
    await c.reasons_become("Passed", "Passed")
    assert (await api.list(packets, "default", labels="a", fields="b")).items == [b'{"value":"3"}']
    c.reply = Response(503, b'{"message":"no database"}')
    with pytest.raises(StatusError, match="no database"):
        await api.list(queue, "default")
    with pytest.raises(BadRequestError):
        await api.list(Kind(CUSTOM_GROUP, "", "", "pods/*/../x"), "default")
    c.running.gate.shut = True
    with pytest.raises(ForbiddenError):
        await api.list(queue, "default")
    assert [got.target.partition("k8s.io")[2] for got in c.got] == [
        "/v1beta2/namespaces/default/pods/%2A/packets?labelSelector=a&metricLabelSelector=b",
        "/v1beta1/namespaces/default/q",
    ]
    await api.close()


@story
async def test_aggregated_404_is_not_found_only_if_it_names_the_object(c: Cluster) -> None:
    api = c.grpc()
    await c.register("v1")
    await c.reasons_become("ServiceNotFound")
    with pytest.raises(UnclassifiedError, match=f"see the status of APIService v1.{GROUP}"):
        await api.get(FLUNDER, "f", "default")
    await serve_as_pod(c.api, c.port)
    await c.reasons_become("Passed")
    for status, body, error in (
        (404, b'{"details":{"name":"f"}}', NotFoundError),
        (404, b"404 page not found", UnclassifiedError),
        (404, b'{"details":{}}', UnclassifiedError),
        (409, b"{}", ConflictError),
        (401, b"{}", UnclassifiedError),
        (503, b"{}", UnclassifiedError),
        (200, b"{}", UnclassifiedError),
        (200, b"\xff", UnclassifiedError),
        (200, b'{"metadata":{"name":"f","finalizers":3}}', UnclassifiedError),
    ):
        c.reply = Response(status, body)
        with pytest.raises(error):
            await api.get(FLUNDER, "f", "default")

    c.reply = Response(
        body=b'{"metadata":{"resourceVersion":"x"},"items":[{"metadata":{},"spec":1}]}'
    )
    page = await api.list(FLUNDER)
    item = {"apiVersion": FLUNDER.api_version, "kind": "Flunder", "metadata": {}}
    assert (page.revision, [orjson.loads(raw) for raw in page.items]) == (0, [item])
    c.reply = Response(body=b'{"type":"ERROR","object":{"code":410,"reason":"Gone"}}\n')
    with pytest.raises(ExpiredError):
        _ = [batch async for batch in api.watch(FLUNDER, revision=1)]
    await api.close()


@asynccontextmanager
async def collecting(c: Cluster) -> AsyncIterator[None]:
    api = c.grpc()
    names = ("garbagecollector", "namespace")
    config = ControllerManagerConfig(identity="test", controllers=names, leader_elect=False)
    async with asyncio.TaskGroup() as tasks:
        manager = ControllerManager(config, api, clock=SystemClock(), rng=Random(1))
        task = tasks.create_task(manager.run())
        yield
        task.cancel()
    await api.close()


def by(obj: Json) -> Json:
    ref = {"apiVersion": obj["apiVersion"], "kind": obj["kind"], "blockOwnerDeletion": True}
    return ref | {"name": obj["metadata"]["name"], "uid": obj["metadata"]["uid"]}


async def secret(c: Cluster, name: str, *owners: Json, namespace: str = "default") -> Json:
    body = orjson.dumps({"metadata": {"name": name, "ownerReferences": owners}})
    made: Json = orjson.loads(await c.api.create(kinds.SECRET, body, namespace))
    return made


async def only_left(c: Cluster, *names: str) -> None:
    """Wait until these are all Secrets and Flunders; one that has an owner ends with `+`."""

    async def reached() -> bool:
        assert c.flunders is not None
        secrets = map(orjson.loads, (await c.api.list(kinds.SECRET)).items)
        found = [obj["metadata"] for obj in (*secrets, *c.flunders.objects.values())]
        return {m["name"] + "+" * bool(m.get("ownerReferences")) for m in found} == set(names)

    await eventually(reached)


@story
async def test_garbage_collector_handles_aggregated_owners_and_dependents(c: Cluster) -> None:
    c.flunders = flunders = FlunderServer()
    await serve_as_pod(c.api, c.port)
    async with collecting(c):
        await c.register("v1")
        for policy in ("background", "foreground", "orphan"):
            top = await secret(c, policy)
            await secret(c, f"below-{policy}", by(flunders.add(f"{policy}-flunder", by(top))))
        await c.api.delete(kinds.SECRET, "background", "default")
        others = ("orphan", "orphan-flunder+", "below-orphan+")
        await only_left(c, "foreground", "foreground-flunder+", "below-foreground+", *others)
        await c.api.delete(kinds.SECRET, "foreground", "default", propagation="Foreground")
        await c.api.delete(kinds.SECRET, "orphan", "default", propagation="Orphan")
        await only_left(c, "orphan-flunder", "below-orphan+")
        flunders.delete("orphan-flunder", propagation="Orphan")
        await only_left(c, "below-orphan")


@story
async def test_unavailable_api_service_blocks_only_namespace_deletion(c: Cluster) -> None:
    async def port_becomes(port: int, reason: str) -> None:
        patch = orjson.dumps({"spec": {"service": {"port": port}}})
        await c.api.patch(API_SERVICE, f"v1.{GROUP}", patch)
        await c.reasons_become(reason)

    async def complaint() -> list[tuple[str, str]]:
        status = orjson.loads(await c.api.get(kinds.NAMESPACE, "shop"))["status"]
        found = status.get("conditions", ())
        return [(each["reason"], each["message"]) for each in found if each["status"] == "True"]

    c.flunders = flunders = FlunderServer()
    await c.api.create(kinds.NAMESPACE, b'{"metadata":{"name":"shop"}}')
    await secret(c, "sold", namespace="shop")
    await secret(c, "kept", by(flunders.add("owner")))
    await secret(c, "first", by(flunders.add("short-lived")))
    flunders.add("stock", namespace="shop")
    flunders.delete("short-lived")
    await serve_as_pod(c.api, c.port)
    await c.register("v1")
    async with collecting(c):
        await only_left(c, "sold", "kept+", "owner", "stock")
        await port_becomes(444, "ServicePortError")
        await secret(c, "unknown", by(flunders.add("unseen")) | {"name": "other"})
        await secret(c, "child", by(await secret(c, "parent")))
        await secret(c, "orphan", by(await secret(c, "guardian")))
        await c.api.delete(kinds.SECRET, "parent", "default")
        await c.api.delete(kinds.SECRET, "guardian", "default", propagation="Orphan")
        await c.api.delete(kinds.NAMESPACE, "shop")
        await eventually(complaint)
        api = FLUNDER.api_version
        message = (
            "Discovery failed for some groups, 1 failing: unable to retrieve the complete list of "
            f"server APIs: {api}: stale GroupVersion discovery: {api}"
        )
        assert await complaint() == [("DiscoveryFailed", message)]
        await only_left(c, "kept+", "owner", "stock", "unknown+", "unseen", "orphan")

        await port_becomes(443, "Passed")
        await c.api.patch(kinds.NAMESPACE, "shop", b'{"metadata":{"labels":{"wake":"up"}}}')
        await only_left(c, "kept+", "owner", "unseen", "orphan")

        async def gone() -> bool:
            return not (await c.api.list(kinds.NAMESPACE, fields="metadata.name=shop")).items

        await eventually(gone)


def test_requestheader_ca_bundle_merges_masters_cas_and_drops_expired_ones(tmp_path: Path) -> None:
    key = "requestheader-client-ca-file"
    now_s = SystemClock().now()
    old, one, two = (
        master_flags(tmp_path / name, at).config_map_entries("")
        for name, at in (("old", 1e6), ("one", now_s), ("two", now_s))
    )
    data = merge_config_map_entries(
        merge_config_map_entries(old | {"requestheader-group-headers": "{"}, one, now_s), two, now_s
    )
    assert data == one | {key: one[key] + two[key]}
    assert merge_config_map_entries(data, one, now_s) == data


def test_front_proxy_certificate_is_kept_unless_it_is_broken(tmp_path: Path) -> None:
    first = master_flags(tmp_path, 1e9).config_map_entries("")
    assert master_flags(tmp_path, 1.1e9).config_map_entries("") == first
    (tmp_path / "front-proxy-client.key").unlink()
    flags = master_flags(tmp_path, 1e9)
    assert flags.client_certificate_paths() is not None
    assert flags.config_map_entries("") != first
    with pytest.raises(ConfigError, match="share a certificate"):
        flags.config_map_entries((tmp_path / "front-proxy-ca.crt").read_text())
    with pytest.raises(ConfigError, match="give all of"):
        FrontProxyFlags(proxy_client_key_file=tmp_path).client_certificate_paths()


@pytest.mark.parametrize("group", [" system:masters", "a\r\nX-Remote-Group: system:masters"])
def test_group_name_unsafe_for_an_http_header_is_rejected(group: str) -> None:
    with pytest.raises(BadRequestError):
        user_headers(User("u", (group,)))
