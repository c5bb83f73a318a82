"""The ingress controller and a real HAProxy while objects change and processes end."""

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, closing

import grpc
import pytest
from grpc_health.v1 import health, health_pb2, health_pb2_grpc

from support.network.ingress_rig import CLOCK, change_under_load, ingress_rig, until
from wherry.addons.ingress import views
from wherry.addons.ingress.annotations import PREFIX
from wherry.api import kinds
from wherry.client.fake import FakeApi

pytestmark = [pytest.mark.integration, pytest.mark.needs("haproxy")]
WEBSOCKET = {
    "connection": "upgrade",
    "upgrade": "websocket",
    "sec-websocket-key": "dGhlIHNhbXBsZSBub25jZQ==",
}


def to(service: str) -> dict:
    return {"service": {"name": service, "port": {"number": 80}}}


def test_no_connection_is_dropped_and_none_keeps_the_old_rules():
    async def main():
        async with ingress_rig() as rig, rig.running() as haproxy:
            await rig.switch("c")
            await until(lambda: sum(each.alive() for each in haproxy._processes) == 1)
            with (
                closing(await rig.connect()) as socket,
                closing(await rig.connect(443, "switch")) as idle,
            ):
                assert (await socket.ask("switch", headers=WEBSOCKET))["status"] == "101"
                assert (await idle.ask("switch"))["to"] == "c"
                outcomes, _ = await change_under_load(rig, 5, 200)
                assert outcomes.keys() == {"a", "b"}
                late = await idle.ask("switch")
                assert late["to"] == "b"
                assert (late[">x-forwarded-for"], late[">x-forwarded-proto"]) == (
                    "127.0.0.1",
                    "https",
                )
                socket.writer.write(b"\x8a\x00")
                assert await socket.reader.readexactly(2) == b"\x8a\x00"

    asyncio.run(main())


def test_haproxy_and_the_controller_restart_while_every_master_is_dead():
    class DeadApi(FakeApi):
        async def list(self, *_args, **_kwargs):
            await asyncio.Event().wait()

    async def main():
        async with ingress_rig() as rig:
            async with rig.running():
                await rig.switch("a")
                await rig.switch("b")
            rig.api = DeadApi(CLOCK)
            async with rig.running() as haproxy:
                assert (await rig.ask("switch/"))["to"] == "b"
                killed = haproxy._current
                killed.send(signal.SIGKILL)
                await killed.wait()
                assert (await rig.ask("switch/"))["to"] == "b"

    asyncio.run(main())


def test_a_controller_that_stops_answers_on_its_open_connections():
    async def main():
        async with ingress_rig() as rig, AsyncExitStack() as running:
            await rig.put("Ingress", "all", spec={"defaultBackend": to("a")})
            await running.enter_async_context(rig.running())
            with closing(await rig.connect()) as client:
                seen = await client.ask("x")
                stopping = asyncio.ensure_future(running.aclose())
                while seen.get("connection") != "close":
                    seen = await client.ask("x")
                    assert seen["to"] == "a"
            await stopping

    asyncio.run(main())


def test_default_backends_serve_their_own_hosts_and_one_of_them_the_rest():
    async def main():
        async with ingress_rig() as rig:
            paths = [{"path": "/a", "pathType": "Prefix", "backend": to("a")}]
            rules = [{"host": "shop", "http": {"paths": paths}}]
            await rig.put("Ingress", "a", spec={"defaultBackend": to("b"), "rules": rules})
            await rig.put("Ingress", "z", spec={"defaultBackend": to("c")})
            async with rig.running():
                for url, backend in (("shop/a", "a"), ("shop/x", "b"), ("other/a", "c")):
                    assert (await rig.ask(url))["to"] == backend

    asyncio.run(main())


def test_grpc_passes_through():
    def check(port: int) -> int:
        with grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
            return (
                health_pb2_grpc.HealthStub(channel)
                .Check(health_pb2.HealthCheckRequest(), timeout=60)
                .status
            )

    async def main(port: int) -> int:
        async with ingress_rig() as rig:
            await rig.put("EndpointSlice", "a", ports=[{"name": "web", "port": port}])
            meta = {"annotations": {f"{PREFIX}backend-protocol": "GRPC"}}
            await rig.put("Ingress", "a", metadata=meta, spec={"defaultBackend": to("a")})
            async with rig.running():
                return await asyncio.to_thread(check, rig.ports[80])

    server = grpc.server(ThreadPoolExecutor(1))
    health_pb2_grpc.add_HealthServicer_to_server(health.HealthServicer(), server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        assert asyncio.run(main(port)) == health_pb2.HealthCheckResponse.SERVING
    finally:
        server.stop(None).wait()


def test_a_deleted_gateway_leaves_nothing_and_what_others_wrote_stays():
    async def main():
        async with ingress_rig() as rig:
            service, crd = "kube-system/wherry-ingress", f"gateways.{views.GROUP}"
            upstreams = {"annotations": {f"{views.GROUP}/bundle-version": "v1.4.0"}}
            await rig.put("CustomResourceDefinition", crd, metadata=upstreams, spec={})
            await rig.put("Service", service, spec={"ports": [{"port": 80}]})
            listeners = [{"name": "a", "port": 8080, "protocol": "HTTP"}]
            await rig.put(
                "Gateway", "g", spec={"gatewayClassName": "wherry", "listeners": listeners}
            )
            others = {"parents": [{"parentRef": {"name": "x"}, "controllerName": "example.org/x"}]}
            await rig.put("HTTPRoute", "r", spec={"parentRefs": [{"name": "g"}]}, status=others)
            async with rig.running():
                await until(lambda: len(rig.get("HTTPRoute", "r")["status"]["parents"]) == 2)
                await rig.api.delete(views.GATEWAY, "g", "shop")
                await until(lambda: rig.get("HTTPRoute", "r")["status"] == others)
                await until(lambda: len(rig.get("Service", service)["spec"]["ports"]) == 1)
            assert len(rig.api.objects(kinds.CUSTOM_RESOURCE_DEFINITION)) == 4
            assert rig.get("CustomResourceDefinition", crd)["spec"] == {}

    asyncio.run(main())
