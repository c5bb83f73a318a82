"""Decides what to request from an agent for `logs`, `exec`, `attach` and `port-forward`.

Paths and parameters of the agent are those of the kubelet's server.
"""

from collections.abc import Sequence
from urllib.parse import quote, urlencode

import msgspec

from wherry.api.dialing import AGENT_IP
from wherry.api.errors import BadRequestError, Cause, InvalidError
from wherry.api.objects import Decoder, NodeAddress, ObjectMeta, View
from wherry.http.message import QueryParameters, Request

DEFAULT_CONTAINER = "kubectl.kubernetes.io/default-container"
AGENT_PORT = 10250
V5 = "v5.channel.k8s.io"
_WEBSOCKET = (
    "v4.channel.k8s.io",
    "v4.base64.channel.k8s.io",
    "base64.channel.k8s.io",
    "channel.k8s.io",
)
"""The WebSocket subprotocols of containerd 1.6, which are passed on; `websocket_spdy_translator.py`
serves v5.
"""
_LEAST = {"tailLines": 0, "limitBytes": 1, "sinceSeconds": 1}


class NamedContainer(View, frozen=True):
    """A container of a pod's spec, of which only the name is decoded."""

    name: str = ""


class StreamPodSpec(View, frozen=True):
    """The part of a pod's spec that streams need: its node and its containers' names."""

    node_name: str = ""
    containers: tuple[NamedContainer, ...] = ()
    init_containers: tuple[NamedContainer, ...] = ()
    ephemeral_containers: tuple[NamedContainer, ...] = ()


class StreamPod(View, frozen=True):
    """The fields of a pod that logs, exec, attach and port-forward need."""

    metadata: ObjectMeta = ObjectMeta()
    spec: StreamPodSpec = StreamPodSpec()


class DaemonEndpoint(View, frozen=True):
    """A Node's `status.daemonEndpoints.kubeletEndpoint`: the port on which its agent listens."""

    port: int = msgspec.field(name="Port", default=0)


class DaemonEndpoints(View, frozen=True):
    """A Node's `status.daemonEndpoints`."""

    kubelet_endpoint: DaemonEndpoint = DaemonEndpoint()


class StreamNodeStatus(View, frozen=True):
    """The addresses and the agent's port in a Node's `status`."""

    addresses: tuple[NodeAddress, ...] = ()
    daemon_endpoints: DaemonEndpoints = DaemonEndpoints()


class StreamNode(View, frozen=True):
    """The fields of a Node that say how to reach its agent."""

    metadata: ObjectMeta = ObjectMeta()
    status: StreamNodeStatus = StreamNodeStatus()

    @property
    def agent_address(self) -> tuple[str, int]:
        """Return host and port of the agent; host is "" while none is known."""
        first = {a.type: a.address for a in reversed(self.status.addresses)}
        host = first.get(AGENT_IP) or first.get("InternalIP", "")
        return host, self.status.daemon_endpoints.kubelet_endpoint.port or AGENT_PORT


decode_pod = Decoder(StreamPod)
decode_node = Decoder(StreamNode)


def choose_container(pod: StreamPod, requested_name: str) -> str:
    """Return the name of the container for logs, exec or attach.

    That is `requested_name`, else the pod's default-container annotation, else the pod's only
    container.

    Raises:
        BadRequestError: the pod has no such container, or has several and none is named.
    """
    name = pod.metadata.name
    main = [c.name for c in pod.spec.containers]
    init = [c.name for c in pod.spec.init_containers]
    known = {*main, *init, *(c.name for c in pod.spec.ephemeral_containers)}
    requested_name = requested_name or pod.metadata.annotations.get(DEFAULT_CONTAINER, "")
    if requested_name in known:
        return requested_name
    if requested_name:
        raise BadRequestError(f"container {requested_name} is not valid for pod {name}")
    if len(main) == 1:
        return main[0]
    message = (
        f"a container name must be specified for pod {name}, choose one of: [{' '.join(main)}]"
    )
    if init:
        message += f" or one of the init containers: [{' '.join(init)}]"
    raise BadRequestError(message)


def pod_node_name(pod: StreamPod) -> str:
    """Return the pod's `spec.nodeName`.

    Raises:
        BadRequestError: the pod is not scheduled yet.
    """
    if not pod.spec.node_name:
        raise BadRequestError(f"pod {pod.metadata.name} does not have a host assigned")
    return pod.spec.node_name


def agent_url_path(pod: StreamPod, subresource: str, query: QueryParameters) -> str:
    """Return the agent's URL path and query for a pod's log, exec, attach or portforward.

    Raises:
        BadRequestError: no such container.
        InvalidError: a log option is out of range.
    """
    where = f"{quote(pod.metadata.namespace)}/{quote(pod.metadata.name)}"
    if subresource == "portforward":
        ports = [p for p in (*query.texts("ports"), *query.texts("port")) if p]
        return _with_query(f"/portForward/{where}", [("port", ",".join(ports))] if ports else [])
    container = quote(choose_container(pod, query.text("container")))
    if subresource == "log":
        return _with_query(f"/containerLogs/{where}/{container}", _log_parameters(query))
    parameters = [("command", value) for value in query.texts("command")]
    if subresource == "exec" and not parameters:
        raise BadRequestError("you must specify at least one command for the container")
    for name, theirs in (("stdin", "input"), ("stdout", "output"), ("stderr", "error")):
        if query.flag(name):
            parameters.append((theirs, "1"))
    if query.flag("tty"):
        parameters.append(("tty", "1"))
    return _with_query(f"/{subresource}/{where}/{container}", parameters)


def _log_parameters(query: QueryParameters) -> list[tuple[str, str]]:
    parameters = [
        (flag, "true") for flag in ("follow", "previous", "timestamps") if query.flag(flag)
    ]
    for name, least in _LEAST.items():
        number = query.number(name)
        if number is None:
            continue
        if number < least:
            why = f"must be greater than {'or equal to ' if not least else ''}0"
            raise InvalidError(
                f'PodLogOptions "" is invalid: {name}: Invalid value: {number}: {why}',
                kind="PodLogOptions",
                causes=[Cause("FieldValueInvalid", f"Invalid value: {number}: {why}", name)],
            )
        parameters.append((name, str(number)))
    if since := query.text("sinceTime"):
        if query.text("sinceSeconds"):
            raise InvalidError(
                (
                    'PodLogOptions "" is invalid: at most one of `sinceTime` or `sinceSeconds` may '
                    "be specified"
                ),
                kind="PodLogOptions",
            )
        parameters.append(("sinceTime", since))
    return parameters


def _with_query(path: str, parameters: Sequence[tuple[str, str]]) -> str:
    return f"{path}?{urlencode(parameters)}" if parameters else path


def offers_websocket_v5(request: Request) -> bool:
    """Tell whether a request is the handshake of a WebSocket that offers v5."""
    offered = map(str.strip, request.headers.get("sec-websocket-protocol", "").split(","))
    is_websocket = request.headers.get("upgrade", "").lower() == "websocket"
    return bool(request.upgrade) and is_websocket and V5 in offered


def websocket_protocols(offered: str) -> str | None:
    """Return the `offered` WebSocket subprotocols that containerd supports, comma-separated.

    Return None if it supports none of them. An empty offer, as from kr8s' port-forward, gives "".
    """
    protocols = [p.strip() for p in offered.split(",") if p.strip()]
    supported = [p for p in protocols if p in _WEBSOCKET]
    return ", ".join(supported) if supported or not protocols else None
