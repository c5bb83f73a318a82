"""gRPC with streams through a real HAProxy, with and without TLS on either side."""

import asyncio

import grpc
import pytest

from support.network.ingress_rig import CLOCK, ingress_rig
from support.network.protocols import check_grpc, grpc_server
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.pki.certificates import create_ca, issue
from wherry.pki.subject import Subject

pytestmark = pytest.mark.needs("haproxy")
HOST = "grpc.test"
OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.ssl_target_name_override", HOST)]


async def put_grpc_route(rig) -> None:
    """Every rule without a backend must miss the calls, or lose to one with a backend."""
    regex = {"type": "RegularExpression", "service": "^E$", "method": "U.|Both"}
    winners = [{"service": "E", "method": "One"}, regex, {"method": "Down"}, {"method": "Refuse"}]
    losers = [{}, {"method": "One"}, {"service": "F"}, {"service": "E", "method": "Dow"}]
    rules = [
        {"matches": [{"method": each} for each in losers]},
        {
            "matches": [{"method": each} for each in winners],
            "backendRefs": [{"name": "a", "port": 80}],
        },
    ]
    await rig.gateway("g", {"port": 80, "protocol": "HTTP"})
    await rig.put("GRPCRoute", "a", spec={"parentRefs": [{"name": "g"}], "rules": rules})


@pytest.mark.parametrize(
    ("client_tls", "backend"), [(True, "GRPC"), (False, "GRPCS"), (False, "GRPCRoute")]
)
def test_unary_and_streaming_grpc_calls_pass_through_haproxy(client_tls: bool, backend: str):
    ca = create_ca("test", now_s=CLOCK.now())
    pair = issue(ca, Subject(HOST, hosts=(HOST,), server=True), now_s=CLOCK.now())

    def check(ports: dict[int, int]) -> None:
        if client_tls:
            trusted = grpc.ssl_channel_credentials(ca.certificate)
            channel = grpc.secure_channel(f"127.0.0.1:{ports[443]}", trusted, OPTIONS)
        else:
            channel = grpc.insecure_channel(f"127.0.0.1:{ports[80]}", OPTIONS[:1])
        with channel:
            check_grpc(channel)

    async def main(port: int) -> None:
        async with ingress_rig() as rig:
            await rig.put("EndpointSlice", "a", ports=[{"name": "web", "port": port}])
            await rig.secret("tls", {"tls.crt": pair.certificate, "tls.key": pair.key})
            spec = {
                "defaultBackend": {"service": {"name": "a", "port": {"number": 80}}},
                "tls": [{"hosts": [HOST], "secretName": "tls"}],
            }
            meta = {"annotations": {f"{PREFIX}backend-protocol": backend}}
            if backend == "GRPCRoute":
                await put_grpc_route(rig)
            else:
                await rig.put("Ingress", "a", metadata=meta, spec=spec)
            async with rig.running():
                await asyncio.to_thread(check, rig.ports)

    server = grpc_server()
    if backend == "GRPCS":
        own = grpc.ssl_server_credentials([(pair.key, pair.certificate)])
        port = server.add_secure_port("127.0.0.1:0", own)
    else:
        port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        asyncio.run(main(port))
    finally:
        server.stop(None).wait()
