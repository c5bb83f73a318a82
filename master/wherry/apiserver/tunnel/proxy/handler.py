"""The proxy subresource of pods, services and nodes: finds the target and forwards the request.

    pods      -> the agent of the pod's node: `/dial`, which becomes a TCP connection to the pod
    services  -> the same for a ready endpoint that is a pod; other endpoints are never used
    nodes     -> the agent itself, with the API server's certificate; its other ports from here

The client's request is sent over that connection, without the headers that were meant for the API
server. Each request gets a connection of its own. Request bodies are complete before they are
forwarded, and together hold at most `_MAX_HELD` bytes. Answers are passed on at the client's pace.
"""

import ssl
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import contextmanager
from functools import cache, partial
from random import Random

from wherry.api.dialing import NODE_HEADER
from wherry.api.errors import (
    BadGatewayError,
    InternalError,
    TooManyRequestsError,
    UnavailableError,
)
from wherry.apiserver.metrics import RequestMetrics
from wherry.apiserver.tunnel.agent_dialer import (
    Dialer,
)
from wherry.apiserver.tunnel.proxy.html import HtmlUrlRewriter, is_rewritable_html
from wherry.apiserver.tunnel.proxy.rewrite import (
    backend_path,
    body_length,
    forwarded_headers,
    response_headers,
    rewrite_link,
    rewrite_url,
    split_path,
)
from wherry.apiserver.tunnel.proxy.target import (
    parse_proxy_target,
    unreachable_error,
)
from wherry.apiserver.tunnel.route_resolver import NetworkRoute, RouteResolver
from wherry.apiserver.tunnel.streams import relay_streams
from wherry.apiserver.verbs import ApiRequest, RequestAttributes, Verbs
from wherry.http.client import ClientResponse, send_request
from wherry.http.message import Reply, Request, Response, StreamingResponse, Tunnel, Upgrade
from wherry.pki.server_trust import insecure_context

_MAX_HELD = 64 << 20
_NO_BODY = (204, 304)
_ENCODING = "content-encoding"


class ProxyHandler:
    """Serves the `proxy` subresource of pods, Services and nodes.

    Args:
        verbs: Reads the pods, Services, endpoints and nodes.
        dialer: Connects to agents.
        direct: Connects to targets that are not reached through an agent.
        metrics: Counts the open streams.
        rng: Shuffles a Service's endpoints; without it, they are tried in order.
    """

    def __init__(
        self,
        verbs: Verbs,
        dialer: Dialer,
        direct: Dialer,
        metrics: RequestMetrics,
        rng: Random | None,
    ) -> None:
        self._routes = RouteResolver(verbs, dialer, direct, rng)
        self._metrics = metrics
        self._held = 0

    async def connect(self, request: ApiRequest, http: Request) -> Reply:
        """Forward a request to its pod, Service or node, and return the answer.

        Raises:
            StatusError: the target does not exist or cannot be reached.
        """
        path, _, query = http.target.partition("?")
        prefix, rest = split_path(path, namespaced=request.resource.kind.namespaced)
        asked = parse_proxy_target(request.name, request.resource.singular)
        way = await self._routes.route_for_request(request, asked)
        if not rest and http.method in ("GET", "HEAD") and not http.upgrade:
            where = f"{prefix}/?{query}" if query else f"{prefix}/"
            return Response(301, content_type="", headers=[("Location", where)])
        path = backend_path(rest or "/")
        headers = forwarded_headers(http, prefix + path)
        if way.agent is not None and not way.pod:
            headers.append((NODE_HEADER, way.agent.node))
        target = f"{path}?{query}" if query else path
        with self._reserve_buffer(len(http.body)):
            answer = await self._send_to_backend(way, http.method, target, headers, http.body)
        hosts = (f"{way.host}:{way.port}", way.host, http.headers.get("host", ""))
        return await self.build_reply(answer, request.attributes, http, prefix, hosts)

    @contextmanager
    def _reserve_buffer(self, size: int) -> Iterator[None]:
        """Reserve `size` bytes for a buffered request body; raise 429 above 64 MiB in total."""
        if size and self._held + size > _MAX_HELD:
            raise TooManyRequestsError("too many requests, please try again later", retry_after_s=1)
        self._held += size
        try:
            yield
        finally:
            self._held -= size

    async def _send_to_backend(
        self,
        way: NetworkRoute,
        method: str,
        target: str,
        headers: Sequence[tuple[str, str]],
        body: bytes,
    ) -> ClientResponse:
        try:
            connection = await self._routes.open(way, _unverified_tls_context(), way.host)
            return await send_request(
                connection, method, target, headers, body, allow_early_answer=not way.secure
            )
        except UnavailableError as error:
            raise unreachable_error(str(error)) from error

    def _upgrade_reply(
        self, answer: ClientResponse, attributes: RequestAttributes, *, asked_for: bool
    ) -> Reply:
        if not asked_for:
            answer.connection.writer.transport.abort()
            raise BadGatewayError("the backend switched protocols without an upgrade request")

        async def run(tunnel: Tunnel) -> None:
            self._metrics.long_running_started("rest", attributes)
            try:
                await tunnel.write(answer.head)
                await relay_streams(tunnel, answer.connection)
            finally:
                answer.connection.writer.close()
                self._metrics.long_running_ended("rest", attributes)

        return Upgrade(run)

    async def build_reply(
        self,
        answer: ClientResponse,
        attributes: RequestAttributes,
        http: Request,
        prefix: str = "",
        hosts: tuple[str, ...] = (),
    ) -> Reply:
        """Turn a proxied backend's response into the reply for the client.

        The proxy's path `prefix` is added to `Location` and to the links in HTML (see
        `rewrite_url`).
        """
        if answer.status == 101:
            return self._upgrade_reply(answer, attributes, asked_for=http.upgrade)
        if http.upgrade and answer.status < 400:  # a client would follow a redirect with its token
            answer.connection.writer.transport.abort()
            raise InternalError(f"invalid upgrade response: status code {answer.status}")
        try:
            headers = [
                (name, rewrite_url(value, prefix, hosts) if name.lower() == "location" else value)
                for name, value in response_headers(answer.headers)
            ]
        except BaseException:
            answer.connection.writer.transport.abort()
            raise
        if http.method == "HEAD" or answer.status in _NO_BODY:
            answer.connection.writer.close()
            if answer.status in _NO_BODY:
                return Response(answer.status, content_type="", headers=headers)
            length = (
                None if is_rewritable_html(answer.status, headers) else body_length(answer.headers)
            )
            return StreamingResponse(
                _empty_body(), answer.status, content_type="", headers=headers, length=length
            )
        page = None
        length = body_length(answer.headers)
        if prefix and is_rewritable_html(answer.status, headers):
            gzipped = any(name.lower() == _ENCODING for name, _ in headers)
            page = HtmlUrlRewriter(
                partial(rewrite_link, prefix=prefix, hosts=hosts), gzipped=gzipped
            )
            headers = [(name, value) for name, value in headers if name.lower() != _ENCODING]
            length = None
        pieces = self._stream_body(answer, attributes, len(http.body), page)
        await anext(pieces)  # it has begun, so that its end comes, whatever becomes of the client
        return StreamingResponse(
            pieces, answer.status, content_type="", headers=headers, length=length
        )

    async def _stream_body(
        self,
        answer: ClientResponse,
        attributes: RequestAttributes,
        held: int,
        page: HtmlUrlRewriter | None,
    ) -> AsyncGenerator[bytes, None]:
        self._metrics.long_running_started("rest", attributes)
        body = answer.body()
        try:
            with self._reserve_buffer(held):  # the end of it may not have been sent yet
                yield b""
                async for piece in body:
                    for passed in (piece,) if page is None else page.feed(piece):
                        yield passed
                if page is not None:
                    yield page.flush_remainder()
        finally:
            await body.aclose()
            answer.connection.writer.close()
            self._metrics.long_running_ended("rest", attributes)


async def _empty_body() -> AsyncGenerator[bytes, None]:
    yield b""


@cache
def _unverified_tls_context() -> ssl.SSLContext:
    """Return a TLS context that verifies no certificate, as Kubernetes' proxy does."""
    return insecure_context()
