"""An SCTP association through a Service, in both proxy modes: a program for a kernel with SCTP."""

import asyncio
import socket
import tempfile
from pathlib import Path

from support.network.service_hosts import world
from wherry.proxy.modes import PROGRAMS


async def check(directory: Path, mode: str) -> None:
    async with world(directory, mode) as w:
        port = {"protocol": "SCTP", "nodePort": 30080}
        await w.service("signal", "10.96.0.20", type="NodePort", port=port)
        await w.endpoints("signal", w.b, port=3868, protocol="SCTP")
        await w.programmed()
        sctp = (socket.socket, socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_SCTP)
        with await w.b.call(*sctp) as server:
            server.settimeout(60)
            server.bind((w.b.address, 3868))
            server.listen()
            for destination in (("10.96.0.20", 80), (w.hosts[0].address, 30080)):
                with await w.client.call(*sctp) as client:
                    client.settimeout(60)
                    client.bind((w.client.address, 0))  # NAT cannot translate further addresses
                    client.connect(destination)
                    with server.accept()[0] as accepted:
                        accepted.sendall(b"hello")
                        assert client.recv(10) == b"hello"


if __name__ == "__main__":
    for each in PROGRAMS:
        with tempfile.TemporaryDirectory() as scratch:
            asyncio.run(check(Path(scratch), each))
    print("passed")
