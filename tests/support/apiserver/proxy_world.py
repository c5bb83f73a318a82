"""A REST front, the agent of its node n1, and a backend behind the pods."""

import ssl
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import uvloop

from support.apiserver.rest_front import RestFront, running
from support.apiserver.scripted_server import ScriptedServer
from wherry.agent.server.streaming import dial
from wherry.api.errors import StatusError
from wherry.apiserver.tunnel.agent_dialer import AgentAddress, TcpDialer
from wherry.client.clock import SystemClock
from wherry.http import Reply, Request, Response, Upgrade
from wherry.http.client import ClientConnection
from wherry.http.message import TEXT, status_response
from wherry.http.server import HttpServer
from wherry.pki.tls import server_context

NAMESPACE = "/api/v1/namespaces/a"
POD = f"{NAMESPACE}/pods/p/proxy"
POD_IP = "10.9.9.9"
HELLO = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 5\r\n\r\nhello"


@dataclass
class Direct:
    """Connects where the backend is, whatever is asked for."""

    backend: ScriptedServer
    asked: list[AgentAddress] = field(default_factory=list)

    async def dial(self, address: AgentAddress) -> ClientConnection:
        self.asked.append(address)
        return await TcpDialer().dial(AgentAddress("", "127.0.0.1", self.backend.port))


class ProxyWorld(RestFront):
    """See the module; pod p is there from the beginning."""

    def __init__(self, directory: Path) -> None:
        self.backend = ScriptedServer(HELLO)
        self.direct = Direct(self.backend)
        super().__init__(directory, direct=self.direct)
        self.dialled: list[str] = []
        """What the agent was asked for, path and query."""
        self.closed_port = False
        """Whether nobody listens at the pod's port."""
        self.verbs.objects["pods", "a", "p"] = pod()

    async def agent(self, request: Request) -> Reply:
        """Answer as the agent of n1."""
        self.dialled.append(request.target)
        if not request.target.startswith("/dial/"):
            lines = [f"{request.method} {request.target} HTTP/1.1"]
            lines += [f"{name}: {value}" for name, value in request.header_lines]
            return Response(200, "\r\n".join([*lines, "", ""]).encode(), TEXT)
        try:
            return Upgrade(await dial("127.0.0.1", 1 if self.closed_port else self.backend.port))
        except StatusError as error:
            return status_response(error)


def pod(name: str = "p", ip: str = POD_IP, **spec: Any) -> dict[str, Any]:
    """Return a pod on n1 whose container listens on `web`, 8080."""
    container = {"name": "c", "ports": [{"name": "web", "containerPort": 8080}]}
    return {
        "metadata": {"name": name, "namespace": "a"},
        "spec": {"nodeName": "n1", "containers": [container], **spec},
        "status": {"podIP": ip, "podIPs": [{"ip": ip}]},
    }


def service(name: str, *ports: dict[str, Any]) -> dict[str, Any]:
    return {"metadata": {"name": name, "namespace": "a"}, "spec": {"ports": list(ports)}}


def endpoint(address: str = POD_IP, target: str = "p", **more: Any) -> dict[str, Any]:
    """Return an endpoint of a slice; `target` "" is no pod."""
    ref = {"kind": "Pod", "namespace": "a", "name": target}
    return {"addresses": [address], **({"targetRef": ref} if target else {}), **more}


def endpoint_slice(ports: list[dict[str, Any]], *endpoints: dict[str, Any]) -> dict[str, Any]:
    return {"metadata": {"name": "s"}, "ports": ports, "endpoints": list(endpoints)}


def in_proxy_world(
    directory: Path,
    story: Callable[[ProxyWorld], Awaitable[None]],
    backend_tls: ssl.SSLContext | None = None,
) -> None:
    """Tell a story with door, agent and backend running."""

    async def main() -> None:
        world = ProxyWorld(directory)
        tls = server_context(world.pki.files("system:node:n1", server=True))
        agent = HttpServer(world.agent, host="127.0.0.1", port=0, clock=SystemClock(), tls=tls)
        async with world.backend.listening(backend_tls), running(world.http, agent):
            world.register(agent.port)
            await story(world)

    uvloop.run(main())
