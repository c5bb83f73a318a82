"""No client takes early or surplus bytes for an answer, whichever way its connection leads."""

import asyncio
import base64
import re
from contextlib import asynccontextmanager, closing, suppress
from functools import wraps
from itertools import product
from random import Random

import orjson
import pytest
import uvloop

from support.apiserver.extension_server import SERVICE, server_tls
from support.apiserver.proxy_world import endpoint, endpoint_slice, pod, service
from support.apiserver.verbs_stub import StubVerbs
from wherry.api.errors import StatusError, UnavailableError
from wherry.apiserver.access.authentication.oidc import fetch_https
from wherry.apiserver.registry.custom.conversion import CustomResourceConverter
from wherry.apiserver.tunnel.webhook_https_client import OutboundBackend, OutboundClient
from wherry.client.kubeconfig import ClientConfig
from wherry.client.rest import RestApi
from wherry.http.client import ClientConnection, send_request
from wherry.pki.server_trust import verifying_context

WIDGET = {"apiVersion": "a.test/v2", "kind": "Widget", "metadata": {"name": "w"}}


def response(word):
    """Return a ConversionReview of v1beta1, which has no uid to check; other clients take any
    JSON.
    """
    converted = {"result": {"status": "Success"}, "convertedObjects": [WIDGET | {"word": word}]}
    body = orjson.dumps({"response": converted})
    return b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)


def word_of(body):
    return orjson.loads(body)["response"]["convertedObjects"][0]["word"]


FORGED = response("forged")
FAULTS = {
    "none": {},
    "plain text before the handshake": {"early": FORGED},
    "half a head before the handshake": {"early": b"HTTP/1.1 200 OK\r\nX: "},
    "second response behind the answer": {"surplus": FORGED},
    "half a response behind the answer": {"surplus": FORGED[:20]},
    "garbage behind the answer": {"surplus": b"garbage"},
    "response on the idle connection": {"idle": FORGED},
}


class Peer:
    """Plays a route's proxy or agent, and then the HTTPS server, which numbers its answers."""

    def __init__(self, route, tls, bundle, early=b"", surplus=b"", idle=b""):
        self.route = route
        self.tls = tls
        self.bundle = bundle
        self.early = early
        self.surplus = surplus
        self.idle = idle
        self.port = self.requests = 0
        self.connections = []
        self._upgrades = route != "direct" or bool(early)

    @asynccontextmanager
    async def listening(self):
        outer = self.tls if self.route in ("https", "dial") or not self._upgrades else None
        with closing(await asyncio.start_server(self._serve, "127.0.0.1", 0, ssl=outer)) as server:
            self.port = server.sockets[0].getsockname()[1]
            try:
                yield self
            finally:
                await asyncio.gather(*(task for task, _ in self.connections))

    async def _serve(self, reader, writer):
        self.connections.append((asyncio.current_task(), writer))
        transport = writer.transport
        with suppress(OSError, EOFError, TypeError):  # the last: Python 3.11.2, for TLS inside TLS
            if self._upgrades:
                writer.write(await self._accept_tunnel(reader, writer) + self.early)
                await writer.start_tls(self.tls)
            while writer.get_extra_info("cipher"):  # uvloop's `start_tls` may return unconnected
                length = re.search(rb"Length: (\d+)", await reader.readuntil(b"\r\n\r\n"))
                await reader.readexactly(int(length[1]) if length else 0)
                self.requests += 1
                writer.write(response(self.requests) + self.surplus)
        with suppress(AttributeError):  # Python 3.11, if it is closed
            writer.close()
            transport.abort()

    async def _accept_tunnel(self, reader, writer):
        if self.route == "direct":
            return b""
        if self.route == "socks5":
            await reader.read(1000)
            writer.write(b"\5\0")
            await reader.read(1000)
            return b"\5\0\0\1" + bytes(6)
        await reader.readuntil(b"\r\n\r\n")
        return b"HTTP/1.1 %d OK\r\n\r\n" % (101 if self.route == "dial" else 200)

    async def write_while_idle(self):
        if self.idle and not (writer := self.connections[-1][1]).is_closing():
            writer.write(self.idle)
            if isinstance(asyncio.get_running_loop(), uvloop.Loop):
                await asyncio.sleep(0)  # uvloop sends at the end of its iteration

    async def dial(self, _agent):
        trust = verifying_context(base64.b64decode(self.bundle))
        return ClientConnection(*await asyncio.open_connection("127.0.0.1", self.port, ssl=trust))


@asynccontextmanager
async def kubeconfig(peer):
    address = f"127.0.0.1:{peer.port}"
    proxy = "" if peer.route == "direct" else f"{peer.route}://{address}"
    config = ClientConfig(f"https://{address}", base64.b64decode(peer.bundle), proxy=proxy)

    async def call():
        return word_of(await api.request("GET", "/"))

    async with RestApi(config) as api:
        yield call


@asynccontextmanager
async def oidc(peer):
    async def call():
        trust = verifying_context(base64.b64decode(peer.bundle))
        return word_of(await fetch_https(trust, f"https://127.0.0.1:{peer.port}/keys"))

    yield call


def from_api_server(call):
    @asynccontextmanager
    @wraps(call)
    async def client(peer):
        verbs = StubVerbs()
        addresses = [{"type": "InternalIP", "address": "127.0.0.1"}]
        verbs.objects["nodes", "", "n1"] = {"metadata": {}, "status": {"addresses": addresses}}
        verbs.objects["pods", "a", "p"] = pod()
        verbs.objects["services", "a", "extension"] = service("extension", {"port": 443})
        verbs.objects["endpointslices", "a", "s"] = endpoint_slice([{"port": 1}], endpoint())
        outbound = OutboundClient(verbs, Random(1))
        outbound.set_agent_dialer(peer)
        config = {"caBundle": peer.bundle, "url": f"https://127.0.0.1:{peer.port}"}
        if peer.route == "dial":
            config["service"] = SERVICE | {"namespace": "a"}
        try:
            yield lambda: call(outbound, config)
        finally:
            outbound.close_idle()

    return client


@from_api_server
async def admission(outbound, config):
    return word_of(await outbound.post_to_webhook(config, b"{}", timeout_s=180))


@from_api_server
async def conversion(outbound, config):
    webhook = {"clientConfig": config, "conversionReviewVersions": ["v1beta1"]}
    converter = CustomResourceConverter(outbound, Random(1))
    return (await converter.call_webhook(webhook, [WIDGET], "a.test/v2"))[0]["word"]


@from_api_server
async def aggregated_discovery(outbound, config):
    backend = OutboundBackend.from_config(config)
    return word_of((await outbound.fetch(backend, "GET", "/", [], timeout_s=180))[1])


@from_api_server
async def aggregated_request(outbound, config):
    connection = await outbound.connect(OutboundBackend.from_config(config))
    answer = await send_request(connection, "GET", "/", [])
    return word_of(b"".join([piece async for piece in answer.body()]))


WITHOUT_POOL = (oidc, aggregated_request)
CONNECTIONS = [
    *product([kubeconfig], ["direct", "http", "https", "socks5"]),
    *product([admission, conversion, aggregated_discovery, aggregated_request], ["direct", "dial"]),
    (oidc, "direct"),
]


@pytest.fixture(scope="module")
def credentials(tmp_path_factory):
    folder = tmp_path_factory.mktemp("peer")
    tls, bundle = server_tls(folder, namespace="a")
    (folder / "ca.crt").write_bytes(base64.b64decode(bundle))
    with pytest.MonkeyPatch.context() as patch:  # an HTTPS proxy is verified by the system's CAs
        patch.setenv("SSL_CERT_FILE", str(folder / "ca.crt"))
        patch.setenv("SSL_CERT_DIR", str(folder))
        yield tls, bundle


@pytest.mark.parametrize("loop", [asyncio, uvloop])
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(("client", "route"), CONNECTIONS)
def test_unsolicited_bytes_are_never_an_answer(credentials, client, route, fault, loop):
    peer = Peer(route, *credentials, **FAULTS[fault])
    answers = []

    async def call_twice():
        async with asyncio.timeout(180), peer.listening(), client(peer) as call:
            for _ in range(2):
                with suppress(UnavailableError, StatusError, OSError):
                    answers.append(await call())
                await peer.write_while_idle()

    loop.run(call_twice())
    assert (answers, peer.requests) == (([], 0) if peer.early else ([1, 2], 2))
    assert len(peer.connections) == (1 if fault == "none" and client not in WITHOUT_POOL else 2)


@pytest.mark.parametrize("loop", [asyncio, uvloop])
def test_tunnel_that_is_lost_during_the_handshake_fails_at_once(credentials, loop):
    class LostAgent(Peer):
        async def _serve(self, reader, writer):
            writer.write(await self._accept_tunnel(reader, writer))
            await reader.read(10_000)
            writer.transport.abort()

    async def connect():
        peer = LostAgent("dial", *credentials)
        async with asyncio.timeout(180), peer.listening(), aggregated_request(peer) as call:
            await call()

    with pytest.raises(UnavailableError):
        loop.run(connect())
