"""Connections that arrive while the store or an HTTP server is busy wait, and are not reset."""

import asyncio
import socket
from contextlib import ExitStack

import pytest

from support.pki.certificates import TestPki
from support.ports import claim
from wherry.client.clock import SystemClock
from wherry.http import Response
from wherry.http.server import HttpServer
from wherry.pki.tls import client_context, server_context
from wherry.store.rpc.framed_connections import HANDSHAKE_S, SocketNetwork

pytestmark = pytest.mark.usefixtures("real_loop")


class SkippingLoop(asyncio.SelectorEventLoop):
    skipped_s = 0.0

    def time(self):
        return super().time() + self.skipped_s


class Echo:
    def __init__(self, connection):
        self._connection = connection

    def frames(self, frames):
        for frame in frames:
            self._connection.send(frame)

    def on_closed(self):
        pass


def test_300_tls_connections_that_arrive_at_once_are_all_served(tmp_path):
    files = TestPki(tmp_path, "ca").files("system:store", server=True)
    tls = client_context(files)
    (port,) = claim(1)
    frame = b"\0\0\0\1!"

    async def exchange(tcp):
        reader, writer = await asyncio.open_connection(
            sock=tcp, ssl=tls, server_hostname="127.0.0.1"
        )
        writer.write(frame)
        try:
            return await reader.readexactly(len(frame))
        finally:
            writer.close()
            await writer.wait_closed()

    async def main():
        listener = await SocketNetwork(server_context(files)).listen(f"127.0.0.1:{port}", Echo)
        with ExitStack() as stack:
            stack.callback(listener.close)
            # The store's loop does not run meanwhile, so all of them must fit into the backlog.
            address = ("127.0.0.1", port)
            burst = [stack.enter_context(socket.create_connection(address, 10)) for _ in range(300)]
            assert await exchange(burst.pop()) == frame  # by now, the others are accepted
            asyncio.get_running_loop().skipped_s = HANDSHAKE_S  # as long as a client would wait
            await asyncio.sleep(0)
            assert await asyncio.gather(*map(exchange, burst)) == [frame] * 299

    with asyncio.Runner(loop_factory=SkippingLoop) as runner:
        runner.run(main())


def test_http_server_waits_for_the_handshakes_of_a_burst(tmp_path):
    files = TestPki(tmp_path, "ca").files("system:apiserver", server=True)

    async def answer(_request):
        return Response()

    async def status_line(tcp):
        reader, writer = await asyncio.open_connection(
            sock=tcp, ssl=client_context(files), server_hostname="127.0.0.1"
        )
        writer.write(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        try:
            return (await reader.read()).partition(b"\r")[0]
        finally:
            writer.close()
            await writer.wait_closed()

    async def main():
        tls = server_context(files)
        server = HttpServer(answer, host="127.0.0.1", port=0, clock=SystemClock(), tls=tls)
        serving = asyncio.create_task(server.run())
        await server.listening.wait()
        address = ("127.0.0.1", server.port)
        with socket.create_connection(address) as late, socket.create_connection(address) as first:
            assert await status_line(first) == b"HTTP/1.1 200 OK"
            asyncio.get_running_loop().skipped_s = 15
            await asyncio.sleep(0)
            assert await status_line(late) == b"HTTP/1.1 200 OK"
        serving.cancel()
        await asyncio.wait([serving])

    with asyncio.Runner(loop_factory=SkippingLoop) as runner:
        runner.run(main())
