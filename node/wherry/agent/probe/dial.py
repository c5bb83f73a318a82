"""Opens the connections of probes and hooks, bypassing a pod's service mesh sidecar.

A sidecar would refuse the node's plain text, and would accept a TCP probe for a dead application.
The agent therefore makes these sockets inside the pod's network namespace, where connections to
the pod's own address pass no sidecar.
"""

import asyncio
import ctypes
import os
import socket
import ssl
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from wherry.http import client
from wherry.http.dial import Streams

_CLONE_NEWNET: Final = 0x4000_0000


@dataclass(frozen=True, slots=True)
class Dialer:
    """Connects to `pod_ip` from the network namespace `netns`, and to other hosts from the node."""

    pod_ip: str = ""
    netns: str = ""

    def uses_pod_netns(self, host: str) -> bool:
        """Tell whether connections to `host` are made from inside the pod's network namespace."""
        return bool(self.netns) and host == self.pod_ip

    async def connect(self, host: str, port: int, context: ssl.SSLContext | None = None) -> Streams:
        """Open a TCP connection, as `asyncio.open_connection` does."""
        if not self.uses_pod_netns(host):
            opened = await client.connect(host, port, context)
            return opened.reader, opened.writer
        made = _socket_in(self.netns, socket.AF_INET6 if ":" in self.pod_ip else socket.AF_INET)
        try:
            made.setblocking(False)  # noqa: FBT003
            await asyncio.get_running_loop().sock_connect(made, (host, port))
            name = host if context else None
            return await asyncio.open_connection(sock=made, ssl=context, server_hostname=name)
        except BaseException:
            made.close()
            raise

    @asynccontextmanager
    async def tunnel(self, port: int) -> AsyncIterator[str]:
        """Yield a Unix socket address for gRPC, relayed to `port` of the pod.

        The relay is needed because gRPC creates its own sockets, outside the pod's namespace.
        """
        far_reader, far_writer = await self.connect(self.pod_ip, port)
        accepted: asyncio.Queue[Streams] = asyncio.Queue()

        async def relay() -> None:
            reader, writer = await accepted.get()
            with closing(writer):
                await asyncio.gather(_copy(reader, far_writer), _copy(far_reader, writer))

        with closing(far_writer), tempfile.TemporaryDirectory(prefix="wherry-probe-") as folder:
            path = f"{folder}/socket"
            server = await asyncio.start_unix_server(lambda *ends: accepted.put_nowait(ends), path)
            with closing(server):
                async with asyncio.TaskGroup() as tasks:
                    relaying = tasks.create_task(relay())
                    yield f"unix:{path}"
                    relaying.cancel()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()


def _socket_in(netns: str, family: int) -> socket.socket:
    """Create a socket in the network namespace `netns`; the socket stays in that namespace."""
    with in_network_namespace(netns):
        return socket.socket(family)


@contextmanager
def in_network_namespace(netns: str) -> Iterator[None]:
    """Move this thread into a network namespace for a block, in which nothing may be awaited."""
    with Path("/proc/thread-self/ns/net").open("rb") as own, Path(netns).open("rb") as other:
        _setns(other.fileno())
        try:
            yield
        finally:
            _setns(own.fileno())


def _setns(namespace: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(namespace, _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
