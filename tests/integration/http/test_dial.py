"""A client reaches a name by any of its addresses, also if the first is silent."""

import asyncio
import base64
import socket
from contextlib import ExitStack, contextmanager
from random import Random

import pytest
import uvloop

from support.apiserver.extension_server import server_tls, serving
from support.apiserver.verbs_stub import StubVerbs
from wherry.apiserver.tunnel.webhook_https_client import OutboundClient
from wherry.client.kubeconfig import ClientConfig
from wherry.client.rest import RestApi
from wherry.http import Response, dial
from wherry.http.client import connect

NAME = "extension.default.svc"
SILENT = "127.0.0.2"
REFUSING = "127.0.0.3"
GOOD = "127.0.0.1"
both_loops = pytest.mark.parametrize("loop", [asyncio.SelectorEventLoop, uvloop.Loop])


def run(loop, addresses, coroutine):
    class Resolving(loop):
        async def getaddrinfo(self, _host, port, **_hints):
            return [
                (socket.AF_INET6 if ":" in each else socket.AF_INET, 1, 6, "", (each, port))
                for each in addresses
            ]

    with asyncio.Runner(loop_factory=Resolving) as runner:
        return runner.run(coroutine)


@contextmanager
def silent_listener(port):
    """The kernel drops each SYN for a listener whose backlog is full."""
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server((SILENT, port), backlog=0))
        stack.enter_context(socket.create_connection(listener.getsockname()))
        yield listener.getsockname()[1]


async def kubeconfig(port, bundle):
    async with RestApi(ClientConfig(f"https://{NAME}:{port}", base64.b64decode(bundle))) as api:
        assert await api.request("GET", "/") == b"{}"


async def webhook(port, bundle):
    outbound = OutboundClient(StubVerbs(), Random(1))
    config = {"url": f"https://{NAME}:{port}", "caBundle": bundle}
    assert await outbound.post_to_webhook(config, b"{}", timeout_s=180) == b"{}"
    outbound.close_idle()


async def store(port, _bundle):
    assert await dial.reachable_address(NAME, port) == GOOD


@both_loops
@pytest.mark.parametrize("client", [kubeconfig, webhook, store])
def test_silent_and_refusing_addresses_are_passed_over(tmp_path, loop, client):
    tls, bundle = server_tls(tmp_path)

    async def answer(_request):
        return Response(body=b"{}")

    async def main():
        async with serving(answer, tls) as port:
            with silent_listener(port):
                await client(port, bundle)

    run(loop, [SILENT, REFUSING, GOOD], main())


@both_loops
def test_deadline_and_refusal_reach_the_caller_as_plain_errors(loop):
    async def main(port, deadline_s):
        async with asyncio.timeout(deadline_s):
            await connect(NAME, port)

    with silent_listener(0) as port:
        with pytest.raises(TimeoutError):
            run(loop, [REFUSING, SILENT], main(port, 0.05))
        with pytest.raises(ConnectionRefusedError):
            run(loop, [REFUSING, "127.0.0.4"], main(port, None))


def test_address_families_take_turns():
    found = run(uvloop.Loop, ["::1", "::2", "::3", GOOD, GOOD], dial.resolve(NAME, 1))
    assert found == ["::1", GOOD, "::2", "::3"]


def test_empty_host_is_not_this_machine():
    with pytest.raises(socket.gaierror, match="no such host"):
        run(uvloop.Loop, [GOOD], dial.resolve("", 1))
