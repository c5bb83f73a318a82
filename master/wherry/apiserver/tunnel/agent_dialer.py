"""HTTP/1.1 to a node's agent, over mTLS, or to a pod through it: one connection for each request.

An answer is either the head of an upgrade (101), after which the connection is raw, or an
ordinary response, whose body comes as it arrives. Only 101 makes a connection raw: otherwise
a client could go on talking to the agent with the API server's identity (CVE-2018-1002105).
"""

import asyncio
import ssl
from collections.abc import Callable, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from typing import Any, Protocol

import orjson

from wherry.api.dialing import dial_failure
from wherry.api.errors import BadGatewayError, UnavailableError, error_from_status
from wherry.http.client import ClientConnection, ClientResponse, connect, send_request
from wherry.pki.certificates import identity
from wherry.pki.node_subjects import HOLLOW_NODES

_CONNECT_S = 10.0
_HEAD_S = 30.0
_ERROR_BYTES = 64 * 1024


@dataclass(frozen=True, slots=True)
class AgentAddress:
    """A node and where its agent listens."""

    node: str
    host: str
    port: int


class Dialer(Protocol):
    """Opens connections to agents."""

    async def dial(self, address: AgentAddress) -> ClientConnection:
        """Open a connection to a node's agent.

        Raises:
            BadGatewayError: the agent does not answer, or another server does.
        """
        ...


class TcpDialer:
    """Connects by TCP without TLS, to targets other than node agents."""

    async def dial(self, address: AgentAddress) -> ClientConnection:
        return await _connect(address, None)


class TlsDialer:
    """Connects to an agent by TLS, and checks that its certificate is that of the node.

    The certificate of hollow (simulated) nodes is accepted for any node. `context` returns the
    client's TLS context, and is called for every connection because certificates rotate. The
    context checks no host name: a node is identified by its name, and its address may change.
    """

    def __init__(self, context: Callable[[], ssl.SSLContext]) -> None:
        self._context = context

    async def dial(self, address: AgentAddress) -> ClientConnection:
        """Connect to an agent; raise `BadGatewayError` if its certificate is another node's."""
        connection = await _connect(address, self._context())
        tls = connection.writer.get_extra_info("ssl_object")
        user, _ = identity(tls.getpeercert(binary_form=True))
        if user not in (f"system:node:{address.node}", HOLLOW_NODES):
            connection.writer.transport.abort()
            raise BadGatewayError(
                f"error dialing backend: {address.host}:{address.port} is {user!r}, "
                f"not node {address.node}"
            )
        return connection


async def _connect(address: AgentAddress, context: ssl.SSLContext | None) -> ClientConnection:
    try:
        async with asyncio.timeout(_CONNECT_S):
            return await connect(address.host, address.port, context)
    except (OSError, TimeoutError, UnicodeError) as error:  # the last: a name with too long a label
        raise BadGatewayError(
            f"error dialing backend: dial tcp {address.host}:{address.port}: {dial_failure(error)}"
        ) from error


async def request_agent(
    dialer: Dialer,
    address: AgentAddress,
    method: str,
    target: str,
    headers: Sequence[tuple[str, str]],
) -> ClientResponse:
    """Send an HTTP request without a body to a node's agent; return once its headers arrive.

    Raises:
        BadGatewayError: the connection fails, or the agent gives no valid response in time.
    """
    connection = await dialer.dial(address)
    host = f"{address.host}:{address.port}"
    try:
        async with asyncio.timeout(_HEAD_S):
            return await send_request(connection, method, target, [("Host", host), *headers])
    except (UnavailableError, TimeoutError) as error:
        why = str(error) or "i/o timeout"
        raise BadGatewayError(f"error dialing backend: {host} did not respond: {why}") from error


async def error_as_status(answer: ClientResponse) -> dict[str, Any]:
    """Return an agent's error response as a Status; plain text, as from a kubelet, is wrapped."""
    body = bytearray()
    async with aclosing(answer.body()) as pieces:
        async for piece in pieces:
            body += piece
            if len(body) > _ERROR_BYTES:
                break
    with suppress(orjson.JSONDecodeError):
        status = orjson.loads(body)
        if isinstance(status, dict) and status.get("kind") == "Status":
            return status
    text = body.decode(errors="replace").strip() or f"the agent answered {answer.status}"
    return error_from_status({"message": text, "code": answer.status}).to_status()
