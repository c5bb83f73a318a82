"""Finds the target of a proxied request: name, port and endpoint. Pure.

Sources: apimachinery `net.SplitSchemeNamePort`; `ResourceLocation` of kube-apiserver's storages of
pods, services and nodes. Beyond them, a pod's port may be given by its name, and a Service whose
ports all have names may be requested without one: the first port is used.
"""

import ipaddress
import re
from collections.abc import Iterable, Sequence

import msgspec

from wherry.api.errors import BadRequestError, ServiceUnavailableError
from wherry.api.objects import (
    Decoder,
    EndpointSlice,
    ObjectMeta,
    ObjectReference,
    ServicePort,
    View,
)

_SCHEMES = ("", "http", "https")
_NUMBER = re.compile(r"[+-]?[0-9]{1,18}")
_MAX_PORT = 65535


class ProxyTarget(msgspec.Struct, frozen=True):
    """A proxy target from a URL, `[SCHEME:]NAME[:PORT]`; `port` is a number, a name or ""."""

    name: str
    port: str = ""
    scheme: str = ""

    @property
    def uses_https(self) -> bool:
        """Whether the target is reached by HTTPS."""
        return self.scheme == "https"


class ProxyPort(View, frozen=True):
    """A port of a container."""

    name: str = ""
    container_port: int = 0


class ProxyContainer(View, frozen=True):
    """A container, with its ports."""

    ports: tuple[ProxyPort, ...] = ()


class ProxyPodSpec(View, frozen=True):
    """The node and the container ports in a pod's `spec`, for the `proxy` subresource."""

    node_name: str = ""
    containers: tuple[ProxyContainer, ...] = ()


class ProxyPodIP(View, frozen=True):
    """One of a pod's addresses."""

    ip: str = ""


class ProxyPodStatus(View, frozen=True):
    """A pod's addresses."""

    pod_ip: str = msgspec.field(name="podIP", default="")
    pod_ips: tuple[ProxyPodIP, ...] = msgspec.field(name="podIPs", default=())


class ProxyPod(View, frozen=True):
    """The fields of a pod that the `proxy` subresource needs."""

    metadata: ObjectMeta = ObjectMeta()
    spec: ProxyPodSpec = ProxyPodSpec()
    status: ProxyPodStatus = ProxyPodStatus()

    @property
    def addresses(self) -> tuple[str, ...]:
        """Return the pod's IPs: `status.podIP` first, then the rest of `status.podIPs`."""
        return tuple(dict.fromkeys(a for a in (self.status.pod_ip, *self._pod_ips) if a))

    @property
    def _pod_ips(self) -> tuple[str, ...]:
        return tuple(one.ip for one in self.status.pod_ips)


class EndpointsAddress(View, frozen=True):
    """An address of Endpoints."""

    ip: str = ""
    target_ref: ObjectReference | None = None


class EndpointsPort(View, frozen=True):
    """A port of Endpoints."""

    name: str = ""
    port: int = 0


class EndpointsSubset(View, frozen=True):
    """A subset of an Endpoints object: ready addresses, and the ports that they share."""

    addresses: tuple[EndpointsAddress, ...] = ()
    ports: tuple[EndpointsPort, ...] = ()


class ProxyEndpoints(View, frozen=True):
    """The fields of Endpoints that the `proxy` subresource needs."""

    subsets: tuple[EndpointsSubset, ...] = ()


class ReadyEndpoint(msgspec.Struct, frozen=True):
    """A ready endpoint of a Service for a proxied request; `pod` is "" if it is not a pod."""

    address: str
    port: int
    pod: str


decode_pod = Decoder(ProxyPod)
decode_slice = Decoder(EndpointSlice)
decode_endpoints = Decoder(ProxyEndpoints)


def parse_proxy_target(text: str, singular: str) -> ProxyTarget:
    """Parse `[SCHEME:]NAME[:PORT]` from a proxy URL; `singular` names the resource in errors.

    Raises:
        BadRequestError: the text has too many parts, no name, or a scheme other than http(s).
    """
    parts = text.split(":")
    match parts:
        case [name]:
            asked = ProxyTarget(name)
        case [name, port]:
            asked = ProxyTarget(name, port)
        case [scheme, name, port]:
            asked = ProxyTarget(name, port, scheme)
        case _:
            asked = ProxyTarget("")
    if not asked.name or asked.scheme not in _SCHEMES:
        raise BadRequestError(f'invalid {singular} request "{text}"')
    return asked


def pod_port(pod: ProxyPod, target: ProxyTarget) -> int:
    """Return the pod port to proxy to: the requested one, else the first, else 80 or 443.

    Raises:
        ServiceUnavailableError: no container has a port of that name, or it is out of range.
    """
    ports = [port for container in pod.spec.containers for port in container.ports]
    if not target.port:
        return ports[0].container_port if ports else _default_port(target)
    if target.port.isdecimal():
        return parse_port_number(target.port)
    for port in ports:
        if port.name == target.port:
            return port.container_port
    raise unreachable_error(f"dial tcp: lookup tcp/{target.port}: unknown port")


def parse_port_number(text: str) -> int:
    """Parse a port number; raise `ServiceUnavailableError` unless it is from 1 to 65535."""
    if not text.isascii() or not text.isdecimal():
        raise unreachable_error(f"dial tcp: lookup tcp/{text}: unknown port")
    if len(text) > len(str(_MAX_PORT)) or not 0 < int(text) <= _MAX_PORT:
        raise unreachable_error(f"dial tcp: address {text}: invalid port")
    return int(text)


def unreachable_error(why: str) -> ServiceUnavailableError:
    """Return the 503 for a proxy target that cannot be reached."""
    return ServiceUnavailableError(f"error trying to reach service: {why}")


def _default_port(target: ProxyTarget) -> int:
    return 443 if target.uses_https else 80


def service_port_name(ports: Sequence[ServicePort], target: ProxyTarget) -> str:
    """Return the name of the Service port that `target` selects; "" for an unnamed port.

    If `target` has no port, that is the unnamed port, or else the first port.

    Raises:
        ServiceUnavailableError: the Service has no such port.
    """
    if _NUMBER.fullmatch(target.port):
        number = int(target.port)
        for port in ports:
            if port.port == number:
                return port.name
        raise ServiceUnavailableError(f'no service port {number} found for service "{target.name}"')
    names = [port.name for port in ports]
    if target.port and target.port not in names:
        raise ServiceUnavailableError(
            f'no service port "{target.port}" found for service "{target.name}"'
        )
    if target.port in names:
        return target.port
    return names[0] if names else ""


def no_endpoints_error(name: str) -> ServiceUnavailableError:
    """Return the error for a Service without endpoints."""
    return ServiceUnavailableError(f'no endpoints available for service "{name}"')


def ready_from_slices(
    slices: Iterable[EndpointSlice], port: str, namespace: str, *, pods_only: bool = True
) -> list[ReadyEndpoint]:
    """Return the ready endpoints of the EndpointSlices that have a port named `port`.

    With `pods_only`, only endpoints that are pods in `namespace` are returned.
    """
    return [
        ReadyEndpoint(endpoint.addresses[0], number, pod)
        for one in slices
        for number in [p.port for p in one.ports if (p.name or "") == port and p.port][:1]
        for endpoint in one.endpoints
        if endpoint.addresses and endpoint.conditions.ready is not False
        if (pod := _endpoint_pod_name(endpoint.target_ref, namespace)) or not pods_only
    ]


def ready_from_endpoints(
    endpoints: ProxyEndpoints, port: str, namespace: str
) -> list[ReadyEndpoint]:
    """Return the ready pod addresses of an Endpoints object, for the port named `port`."""
    return [
        ReadyEndpoint(address.ip, number, pod)
        for subset in endpoints.subsets
        for number in [p.port for p in subset.ports if p.name == port and p.port][:1]
        for address in subset.addresses
        if (pod := _endpoint_pod_name(address.target_ref, namespace))
    ]


def _endpoint_pod_name(ref: ObjectReference | None, namespace: str) -> str:
    """Return the name of an endpoint's pod; "" if it is no pod in this namespace.

    A user who can write endpoints must not gain the API server's network access through them.
    """
    return ref.name if ref is not None and (ref.kind, ref.namespace) == ("Pod", namespace) else ""


def check_address(address: str) -> None:
    """Raise `BadRequestError` for a loopback, link-local or multicast address, as upstream does.

    A user who can write addresses must not reach services on the API server's loopback interface,
    or a cloud's metadata service.
    """
    try:
        ip = ipaddress.ip_address(address)
    except ValueError as error:
        raise BadRequestError("address not allowed") from error
    if isinstance(ip, ipaddress.IPv6Address):
        ip = ip.ipv4_mapped or ip
    if (
        ip.is_loopback
        or ip.is_link_local
        or ip.is_multicast
        or ip.is_unspecified
        or ip == ipaddress.IPv4Address("255.255.255.255")
    ):
        raise BadRequestError("address not allowed")
