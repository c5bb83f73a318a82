"""An HTTPS server on loopback that stands for a webhook or an aggregated API server.

`Agent` is the node's agent in front of it, and `serve_as_pod` makes it the endpoint of a Service.
"""

import asyncio
import base64
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import orjson

from wherry.api import kinds
from wherry.api.errors import BadGatewayError
from wherry.apiserver.tunnel.agent_dialer import AgentAddress, TcpDialer
from wherry.apiserver.tunnel.streams import relay_streams
from wherry.client.api import Api
from wherry.client.clock import SystemClock
from wherry.http import Limits
from wherry.http.client import ClientConnection
from wherry.http.message import Handler, QueryParameters, Reply, Request, Tunnel, Upgrade
from wherry.http.server import HttpServer
from wherry.pki.certificates import create_ca, issue
from wherry.pki.subject import Subject

Json = dict[str, Any]
SERVICE: Json = {"namespace": "default", "name": "extension", "port": 443}


def server_tls(directory: Path, namespace: str = "default") -> tuple[ssl.SSLContext, str]:
    """Return a server's context for 127.0.0.1 and `SERVICE`, and the caBundle that verifies it."""
    now_s = SystemClock().now()
    ca = create_ca("extension-ca", now_s=now_s)
    subject = Subject("extension", hosts=("127.0.0.1", f"extension.{namespace}.svc"), server=True)
    pair = issue(ca, subject, now_s=now_s)
    path = directory / "extension.pem"
    path.write_bytes(pair.certificate + pair.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(path)
    return context, base64.b64encode(ca.certificate).decode()


@asynccontextmanager
async def serving(handler: Handler, tls: ssl.SSLContext | None = None) -> AsyncIterator[int]:
    """Run a server and yield its port."""
    limits = Limits(drain_s=0.01, goodbye_s=0.01)
    server = HttpServer(
        handler, host="127.0.0.1", port=0, clock=SystemClock(), tls=tls, limits=limits
    )
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(server.run())
        await server.listening.wait()
        try:
            yield server.port
        finally:
            task.cancel()


class Agent:
    """Handles `/dial` by connecting to that port on loopback; also the `Dialer` that leads to
    it.
    """

    def __init__(self) -> None:
        self.port = 0
        self.dialled: list[str] = []
        self.restarting: set[str] = set()
        """The nodes whose agents refuse connections."""

    async def dial(self, address: AgentAddress) -> ClientConnection:
        if address.node in self.restarting:
            raise BadGatewayError(f"error dialing backend: {address.node}: connection refused")
        return await _loopback(self.port)

    async def __call__(self, request: Request) -> Reply:
        path, _, query = request.target.partition("?")
        self.dialled.append(path)

        async def run(tunnel: Tunnel) -> None:
            pod = await _loopback(int(QueryParameters(query).text("port")))
            try:
                await tunnel.write(b"HTTP/1.1 101 Switching Protocols\r\n\r\n")
                await relay_streams(tunnel, pod)
            finally:
                pod.writer.close()

        return Upgrade(run)


async def _loopback(port: int) -> ClientConnection:
    return await TcpDialer().dial(AgentAddress("", "127.0.0.1", port))


async def serve_as_pod(api: Api, port: int, name: str = "extension") -> None:
    """Give `SERVICE` a ready pod, which listens on `port`; the pod and its node are called
    `name`.
    """
    named = {"metadata": {"name": name}}
    ip = "10.244.0.5"
    node = {"status": {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}]}}
    pod = {"spec": {"nodeName": name, "containers": [{"name": "c", "image": "i"}]}}
    ref = {"kind": "Pod", "namespace": "default", "name": name}
    endpoints = {
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": "extension"}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [ip], "targetRef": ref}],
        "ports": [{"port": port}],
    }
    await api.create(kinds.NODE, orjson.dumps({**named, **node}))
    await api.create(kinds.POD, orjson.dumps({**named, **pod}), "default")
    status = orjson.dumps({"status": {"podIP": ip, "podIPs": [{"ip": ip}]}})
    await api.patch(kinds.POD, name, status, "default", subresource="status")
    if name == "extension":
        service = orjson.dumps({**named, "spec": {"ports": [{"port": 443}]}})
        await api.create(kinds.SERVICE, service, "default")
    await api.create(kinds.ENDPOINT_SLICE, orjson.dumps(endpoints), "default")
    await api.list(kinds.ENDPOINT_SLICE)  # the caches have all of it now
