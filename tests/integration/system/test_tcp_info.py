"""`read_tcp_info` with the sockets that asyncio's and uvloop's transports show."""

import asyncio
import socket

import pytest
import uvloop

from wherry.system.tcp_info import read_tcp_info


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_closed_connection_has_no_tcp_info(run):
    """Under TLS, a protocol learns one iteration late that its socket is closed."""

    async def read_before_and_after_close(address):
        _, writer = await asyncio.open_connection(*address)
        connection = writer.get_extra_info("socket")
        assert read_tcp_info(connection) is not None
        writer.close()
        await writer.wait_closed()
        assert read_tcp_info(connection) is None

    with socket.create_server(("127.0.0.1", 0)) as server:
        run(read_before_and_after_close(server.getsockname()))
