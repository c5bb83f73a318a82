"""Forwards a pod's log, exec, attach and portforward requests to its node's agent."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from typing import Protocol
from urllib.parse import quote, urlencode

import orjson
from msgspec.structs import replace

from wherry.api import kinds
from wherry.api.errors import BadGatewayError, BadRequestError, NotFoundError
from wherry.api.log_search import ALL_NAMESPACES, ALL_PODS, CURRENT_SINCE, LogQuery
from wherry.api.objects import Decoder, ObjectMeta, View
from wherry.api.objects.pod_network import CONNECT, SOCKETS, WRITTEN
from wherry.apiserver.access.gate import AuthGate, require_authorized
from wherry.apiserver.metrics import RequestMetrics
from wherry.apiserver.tunnel.agent_dialer import (
    AgentAddress,
    Dialer,
    error_as_status,
)
from wherry.apiserver.tunnel.agent_dialer import (
    request_agent as ask_agent,
)
from wherry.apiserver.tunnel.kept_volumes import KeptVolumeRequest
from wherry.apiserver.tunnel.pod_stream_requests import (
    StreamPod,
    agent_url_path,
    decode_node,
    decode_pod,
    offers_websocket_v5,
    pod_node_name,
    websocket_protocols,
)
from wherry.apiserver.tunnel.volume_files import volume_files_target
from wherry.apiserver.verbs import (
    ApiRequest,
    ListOptions,
    RequestAttributes,
    User,
    Verbs,
    check_path_segment,
)
from wherry.http.client import ClientConnection, ClientResponse
from wherry.http.message import (
    NO_CACHE,
    QueryParameters,
    Reply,
    Request,
    Response,
    StreamingResponse,
    Tunnel,
    Upgrade,
)
from wherry.kinds.catalogue import BUILT_IN

_POD = BUILT_IN[kinds.POD]
_NODE = BUILT_IN[kinds.NODE]
_NAMESPACE = BUILT_IN[kinds.NAMESPACE]
_ALL_LOGS = RequestAttributes("get", version="v1", resource="pods", subresource="log")
_EPOCH = "1970-01-01T00:00:00Z"
_CHUNK = 64 * 1024
_PASSED_ON = ("x-stream-protocol-version", "sec-websocket-key", "sec-websocket-version", "origin")
"""Headers of an upgrade request that the stream server needs; no credentials among them."""


class _Metadata(View, frozen=True):
    metadata: ObjectMeta = ObjectMeta()


_decode_metadata = Decoder(_Metadata)


class Grants(Protocol):
    """Tells since when users hold their rights; `history/grants.py` implements it."""

    async def catch_up(self, user: User) -> None:
        """Wait until `since` knows the latest grants to `user`."""
        ...

    async def since(self, user: User, asked: RequestAttributes) -> int:
        """Return since when `user` may make the request `asked`, in Unix microseconds."""
        ...


class PodStreams:
    """Serves the pod subresources `log`, `exec`, `attach` and `portforward` through the agents."""

    def __init__(
        self,
        verbs: Verbs,
        dialer: Dialer,
        metrics: RequestMetrics,
        gate: AuthGate,
        grants: Grants | None = None,
    ) -> None:
        self._grants = grants
        self._gate = gate
        self._verbs = verbs
        self._dialer = dialer
        self._metrics = metrics

    async def serve_log(self, request: ApiRequest, query: QueryParameters) -> Reply:
        """Return a container's log as text, as the agent sends it."""
        if request.name == ALL_PODS:
            return await self._serve_log_search(request, query)
        pod = await self._get_pod(request)
        target = agent_url_path(pod, "log", query)
        address = await self._agent_address(pod_node_name(pod), request.user)
        answer = await ask_agent(self._dialer, address, "GET", target, [("Connection", "close")])
        if answer.status != 200:
            return await _agent_error_response(answer)
        return StreamingResponse(
            self._stream_body(request, answer), content_type="text/plain", headers=[NO_CACHE]
        )

    async def _serve_log_search(self, request: ApiRequest, query: QueryParameters) -> Reply:
        """Serve a log search across pods, as `wherry.api.log_search` defines it.

        Without `?node=`, return the names of all nodes; with it, stream the results of that node.
        """
        asked = LogQuery.parse(query.text)
        everywhere = request.namespace == ALL_NAMESPACES
        namespace = None
        if everywhere or asked.deleted:
            # A right in a namespace says nothing about an earlier one of its name.
            require_authorized(self._gate, request.user, _ALL_LOGS)
        else:
            namespace = await self._get_namespace_metadata(request, "")
        if not (node := query.text("node")):
            listing = ApiRequest("list", _NODE, user=request.user)
            nodes = (await self._verbs.list(listing, ListOptions())).items
            names = [decode_node(raw).metadata.name for raw in nodes]
            return Response(body=orjson.dumps({"nodes": names}), headers=[NO_CACHE])
        check_path_segment("node", node)
        created = _EPOCH if namespace is None else namespace.creation_timestamp or ""
        parameters = asked.parameters() | {"node": node, "namespaceCreated": created}
        if self._grants is not None:
            right = _ALL_LOGS if namespace is None else replace(_ALL_LOGS, namespace=namespace.name)
            await self._grants.catch_up(request.user)
            granted_ns = 1000 * await self._grants.since(
                request.user, replace(right, name=ALL_PODS)
            )
            if granted_ns > asked.since_ns:
                parameters |= {"sinceNanos": str(granted_ns), CURRENT_SINCE: str(asked.since_ns)}
        path = "/logSearch" if everywhere else f"/logSearch/{quote(request.namespace, safe='')}"
        target = f"{path}?{urlencode(parameters)}"
        address = await self._agent_address(node, request.user)
        answer = await ask_agent(self._dialer, address, "GET", target, [("Connection", "close")])
        if answer.status == 400:
            return await _agent_error_response(answer)
        if answer.status != 200:  # a 403 or 404 of one agent must not end the whole search
            message = (await error_as_status(answer)).get("message", "")
            raise BadGatewayError(f"its agent cannot search logs: {message}")
        if namespace is None:
            return StreamingResponse(self._stream_body(request, answer), headers=[NO_CACHE])
        return StreamingResponse(
            self._stream_until_namespace_gone(request, answer, namespace), headers=[NO_CACHE]
        )

    async def _stream_until_namespace_gone(
        self, request: ApiRequest, answer: ClientResponse, namespace: ObjectMeta
    ) -> AsyncGenerator[bytes, None]:
        """Stream an agent's log search results until `namespace` is deleted or re-created.

        The user's rights do not carry over to a new namespace of the same name.
        """
        async with aclosing(self._stream_body(request, answer)) as pieces:
            with suppress(NotFoundError):
                async for piece in pieces:
                    current = await self._get_namespace_metadata(
                        request, namespace.resource_version
                    )
                    if current.uid != namespace.uid:
                        return
                    yield piece

    async def _get_namespace_metadata(self, request: ApiRequest, revision: str) -> ObjectMeta:
        asking = ApiRequest("get", _NAMESPACE, "", request.namespace, user=request.user)
        return _decode_metadata(await self._verbs.get(asking, revision)).metadata

    async def connect(self, request: ApiRequest, http: Request, query: QueryParameters) -> Reply:
        """Forward an exec, attach or port-forward to the pod's agent, and upgrade the connection.

        Raises:
            BadRequestError: the request asks for no upgrade, or for an unsupported protocol;
                kubectl then tries SPDY by itself.
        """
        if not http.upgrade and (target := _network_target(request, query)):
            return await self._forward_network_query(request, target)
        if request.name == ALL_PODS and request.subresource == "exec" and query.text("kept"):
            if http.method != "POST":
                raise BadRequestError("a request about kept volumes must be a POST")
            return await KeptVolumeRequest(
                self._verbs, self._dialer, self._gate, request.user, request.namespace, query
            ).serve()
        translator, method = None, http.method
        if request.name == ALL_PODS and request.subresource == "exec" and query.text("claim"):
            if not http.upgrade:
                raise BadRequestError("Upgrade request required")
            node, target = await volume_files_target(self._verbs, self._gate, request, query)
            headers = [("Connection", "Upgrade"), ("Upgrade", "tcp")]
        else:
            pod = await self._get_pod(request)
            target = agent_url_path(pod, request.subresource, query)
            if request.subresource != "portforward" and offers_websocket_v5(http):
                from wherry.apiserver.tunnel.websocket_spdy_translator import (  # loads wsproto
                    SPDY_HEADERS,
                    WebSocketSpdyTranslator,
                )

                translator, method, headers = (
                    WebSocketSpdyTranslator(http, query),
                    "POST",
                    list(SPDY_HEADERS),
                )
            else:
                headers = _upgrade_headers(http)
            node = pod_node_name(pod)
        address = await self._agent_address(node, request.user)
        answer = await ask_agent(self._dialer, address, method, target, headers)
        if answer.status != 101:
            return await _agent_error_response(answer)

        async def run(tunnel: Tunnel) -> None:
            self._metrics.long_running_started("rest", request.attributes)
            try:
                if translator is not None:
                    await translator.run(tunnel, answer.connection)
                else:
                    await tunnel.write(answer.head)
                    await relay_streams(tunnel, answer.connection)
            finally:
                answer.connection.writer.close()
                self._metrics.long_running_ended("rest", request.attributes)

        return Upgrade(run)

    async def _forward_network_query(self, request: ApiRequest, target: str) -> Reply:
        address = await self._agent_address(
            pod_node_name(await self._get_pod(request)), request.user
        )
        headers = [("Connection", "close"), ("Content-Length", "0")]
        answer = await ask_agent(self._dialer, address, "POST", target, headers)
        if answer.status != 200:
            return await _agent_error_response(answer)
        return StreamingResponse(self._stream_body(request, answer), headers=[NO_CACHE])

    async def _get_pod(self, request: ApiRequest) -> StreamPod:
        raw = await self._verbs.get(
            ApiRequest("get", _POD, request.namespace, request.name, user=request.user)
        )
        return decode_pod(raw)

    async def _agent_address(self, node_name: str, user: User) -> AgentAddress:
        try:
            raw = await self._verbs.get(ApiRequest("get", _NODE, "", node_name, user=user))
        except NotFoundError as error:
            raise BadGatewayError(f"error dialing backend: no such node {node_name}") from error
        host, port = decode_node(raw).agent_address
        if not host:
            raise BadGatewayError(f"error dialing backend: node {node_name} has no address")
        return AgentAddress(node_name, host, port)

    async def _stream_body(
        self, request: ApiRequest, answer: ClientResponse
    ) -> AsyncGenerator[bytes, None]:
        self._metrics.long_running_started("rest", request.attributes)
        body = answer.body()
        try:
            async for piece in body:
                yield piece
        finally:
            await body.aclose()
            self._metrics.long_running_ended("rest", request.attributes)


def _network_target(request: ApiRequest, query: QueryParameters) -> str:
    """Return the agent's path for a request about a pod's sockets, files or connections.

    The result is "" for any other request.
    """
    pod = f"{quote(request.namespace, safe='')}/{quote(request.name, safe='')}"
    if request.subresource == "portforward" and query.flag(SOCKETS):
        return f"/sockets/{pod}"
    if request.subresource == "exec" and query.flag(WRITTEN):
        return f"/written/{pod}"
    if request.subresource == "exec" and (host := query.text(CONNECT)):
        return f"/connect/{pod}?{urlencode({'host': host, 'port': query.text('port')})}"
    return ""


def _upgrade_headers(http: Request) -> list[tuple[str, str]]:
    """Return the SPDY or WebSocket upgrade headers to forward to the agent, without credentials."""
    protocol = http.headers.get("upgrade", "").lower()
    if not http.upgrade or protocol not in ("websocket", "spdy/3.1"):
        raise BadRequestError("Upgrade request required")
    headers = [("Connection", "Upgrade"), ("Upgrade", http.headers["upgrade"])]
    headers += [(name, value) for name, value in http.header_lines if name in _PASSED_ON]
    if protocol == "websocket":
        passed = websocket_protocols(http.headers.get("sec-websocket-protocol", ""))
        if passed is None:
            raise BadRequestError("Upgrade request required: none of the subprotocols is supported")
        if passed:
            headers.append(("Sec-WebSocket-Protocol", passed))
    return headers


async def _agent_error_response(answer: ClientResponse) -> Response:
    """Return an agent's error as a Status response; a code below 400 becomes 502."""
    # Only an upgrade or a log is a valid answer.
    code = answer.status if 400 <= answer.status < 600 else 502
    return Response(code, orjson.dumps({**await error_as_status(answer), "code": code}))


async def relay_streams(client: Tunnel, agent: ClientConnection) -> None:
    """Copy bytes between the client's and the agent's connection until either side closes."""

    async def copy_to_agent() -> None:
        with suppress(OSError):
            while data := await client.read():
                agent.writer.write(data)
                await agent.writer.drain()
        agent.writer.close()  # the agent's side then ends, and with it the other direction

    async with asyncio.TaskGroup() as tasks:
        up = tasks.create_task(copy_to_agent())
        with suppress(OSError):
            while data := await agent.reader.read(_CHUNK):
                await client.write(data)
        up.cancel()
