"""Finds the route to a pod, Service or node, and connects; to a pod via its agent (ADR 22)."""

import ssl
from collections.abc import Collection
from dataclasses import dataclass
from random import Random
from urllib.parse import quote

from wherry.api import kinds
from wherry.api.dialing import dial_failure
from wherry.api.errors import (
    BadGatewayError,
    NotFoundError,
    UnavailableError,
)
from wherry.api.kinds import Kind
from wherry.api.objects import Service
from wherry.api.objects.view import Decoder
from wherry.apiserver.tunnel.agent_dialer import (
    AgentAddress,
    Dialer,
    error_as_status,
)
from wherry.apiserver.tunnel.agent_dialer import request_agent as ask_agent
from wherry.apiserver.tunnel.pod_stream_requests import decode_node
from wherry.apiserver.tunnel.proxy.target import (
    ProxyPod,
    ProxyTarget,
    ReadyEndpoint,
    check_address,
    decode_endpoints,
    decode_pod,
    decode_slice,
    no_endpoints_error,
    parse_port_number,
    pod_port,
    ready_from_endpoints,
    ready_from_slices,
    service_port_name,
    unreachable_error,
)
from wherry.apiserver.verbs import ApiRequest, ListOptions, User, Verbs
from wherry.http.client import ClientConnection
from wherry.kinds.catalogue import BUILT_IN

_HANDSHAKE_S = 10.0
_DIAL = [("Connection", "Upgrade"), ("Upgrade", "tcp")]
_decode_service = Decoder(Service)


@dataclass(frozen=True, slots=True)
class NetworkRoute:
    """The route from the API server to a proxy target, a webhook or an aggregated server.

    Without `agent`, the API server dials `host` and `port` itself. With `agent` and `pod`
    (`NAMESPACE/NAME`), the agent dials the pod. With `agent` alone, the target is the agent.
    """

    host: str
    port: int
    secure: bool = False
    agent: AgentAddress | None = None
    pod: str = ""


class RouteResolver:
    """Resolves pods, Services and nodes to a network route (`NetworkRoute`), and connects.

    Args:
        verbs: Reads the pods, Services, endpoints and nodes.
        dialer: Connects to agents.
        direct: Connects to targets that are not reached through an agent.
        rng: Shuffles a Service's endpoints; without it, they are tried in order.
        revision: The resourceVersion for reads; "0" reads from the watch caches.
    """

    def __init__(
        self, verbs: Verbs, dialer: Dialer, direct: Dialer, rng: Random | None, revision: str = ""
    ) -> None:
        self._verbs = verbs
        self._dialer = dialer
        self._direct = direct
        self._rng = rng
        self._revision = revision

    async def route_for_request(self, request: ApiRequest, target: ProxyTarget) -> NetworkRoute:
        """Return the route to the pod, Service or node of a request for the `proxy` subresource.

        Raises:
            StatusError: the target does not exist, or has no usable address.
        """
        user = request.user
        if request.resource.kind == kinds.NODE:
            return await self._route_to_node(user, target)
        if request.resource.kind == kinds.SERVICE:
            return await self.route_to_service(user, request.namespace, target, pods_only=True)
        pod = decode_pod(await self._get_object(user, kinds.POD, request.namespace, target.name))
        address = next(iter(pod.addresses), "")
        return await self._route_to_pod(user, pod, address, pod_port(pod, target), target)

    async def route_to_service(
        self,
        user: User,
        namespace: str,
        target: ProxyTarget,
        *,
        pods_only: bool,
        besides: Collection[AgentAddress] = (),
    ) -> NetworkRoute:
        """Return the route to a ready endpoint of the Service `target`, by no agent of `besides`.

        Without `pods_only`, an ExternalName or an endpoint that is not a pod is allowed too.

        Raises:
            StatusError: the Service or its port does not exist, or it has no usable endpoint.
        """
        spec = _decode_service(
            await self._get_object(user, kinds.SERVICE, namespace, target.name)
        ).spec
        if spec.type == "ExternalName" and not pods_only:
            return NetworkRoute(
                spec.external_name, parse_port_number(target.port), target.uses_https
            )
        port = service_port_name(spec.ports, target)
        found = await self._ready_endpoints(user, namespace, target.name, port, pods_only=pods_only)
        if self._rng is not None:
            self._rng.shuffle(found)
        for one in found:
            way = await self._route_to_endpoint(user, namespace, one, target)
            if way is not None and way.agent not in besides:
                return way
        raise no_endpoints_error(target.name)

    async def open(
        self, way: NetworkRoute, tls: ssl.SSLContext, server_name: str
    ) -> ClientConnection:
        """Open a connection along the route `way`, with TLS if `way.secure`.

        Raises:
            UnavailableError: the connection or the handshake failed.
        """
        try:
            connection = await self._dial(way)
        except BadGatewayError as error:
            raise UnavailableError(error.message.removeprefix("error dialing backend: ")) from error
        if not way.secure:
            return connection
        try:
            await connection.start_tls(tls, server_name, _HANDSHAKE_S)
        except ssl.SSLCertVerificationError as error:
            why = f"tls: failed to verify certificate: {error.verify_message}"
            raise UnavailableError(why) from error
        except (OSError, EOFError) as error:
            raise UnavailableError(dial_failure(error)) from error
        return connection

    async def _dial(self, way: NetworkRoute) -> ClientConnection:
        if way.agent is None:
            return await self._direct.dial(AgentAddress("", way.host, way.port))
        if not way.pod:
            return await self._dialer.dial(way.agent)
        target = f"/dial/{way.pod}?port={way.port}"
        answer = await ask_agent(self._dialer, way.agent, "GET", target, _DIAL)
        if answer.status != 101:
            raise UnavailableError(str((await error_as_status(answer)).get("message", "")))
        return answer.connection

    async def _get_object(self, user: User, kind: Kind, namespace: str, name: str) -> bytes:
        request = ApiRequest("get", BUILT_IN[kind], namespace, name, user=user)
        return await self._verbs.get(request, self._revision)

    async def _route_to_node(self, user: User, target: ProxyTarget) -> NetworkRoute:
        host, port = await self._agent_address(user, target.name)
        if target.port in ("", str(port)):
            return NetworkRoute(host, port, agent=AgentAddress(target.name, host, port))
        check_address(host)
        return NetworkRoute(host, parse_port_number(target.port), target.uses_https)

    async def _agent_address(self, user: User, node: str) -> tuple[str, int]:
        host, port = decode_node(await self._get_object(user, kinds.NODE, "", node)).agent_address
        if not host:
            raise unreachable_error(f"node {node} has no address")
        return host, port

    async def _route_to_pod(
        self, user: User, pod: ProxyPod, address: str, port: int, target: ProxyTarget
    ) -> NetworkRoute:
        check_address(address)
        node = pod.spec.node_name
        try:
            agent = AgentAddress(node, *await self._agent_address(user, node))
        except NotFoundError as error:
            raise unreachable_error(f"no such node {node}") from error
        where = f"{quote(pod.metadata.namespace)}/{quote(pod.metadata.name)}"
        return NetworkRoute(address, port, target.uses_https, agent, where)

    async def _ready_endpoints(
        self, user: User, namespace: str, service: str, port: str, *, pods_only: bool
    ) -> list[ReadyEndpoint]:
        options = ListOptions(f"kubernetes.io/service-name={service}", revision=self._revision)
        slices = ApiRequest("list", BUILT_IN[kinds.ENDPOINT_SLICE], namespace, user=user)
        page = await self._verbs.list(slices, options)
        if page.items:
            return ready_from_slices(
                map(decode_slice, page.items), port, namespace, pods_only=pods_only
            )
        try:  # a cluster without the controller that makes slices
            raw = await self._get_object(user, kinds.ENDPOINTS, namespace, service)
        except NotFoundError:
            return []
        return ready_from_endpoints(decode_endpoints(raw), port, namespace)

    async def _route_to_endpoint(
        self, user: User, namespace: str, one: ReadyEndpoint, target: ProxyTarget
    ) -> NetworkRoute | None:
        """Return the route to an endpoint; None if its pod is gone or has another IP."""
        if not one.pod:
            check_address(one.address)
            return NetworkRoute(one.address, one.port, target.uses_https)
        try:
            pod = decode_pod(await self._get_object(user, kinds.POD, namespace, one.pod))
        except NotFoundError:
            return None
        if one.address not in pod.addresses:
            return None
        return await self._route_to_pod(user, pod, one.address, one.port, target)
