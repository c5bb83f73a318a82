"""The types of Envoy's resources, their keys, and pieces that many of them have. Pure."""

from typing import Any, Final, NamedTuple, Self

Json = dict[str, Any]
ENVOY: Final = "type.googleapis.com/envoy."
SECRET: Final = ENVOY + "extensions.transport_sockets.tls.v3.Secret"
CLUSTER: Final = ENVOY + "config.cluster.v3.Cluster"
ENDPOINTS: Final = ENVOY + "config.endpoint.v3.ClusterLoadAssignment"
LISTENER: Final = ENVOY + "config.listener.v3.Listener"
ROUTES: Final = ENVOY + "config.route.v3.RouteConfiguration"
INBOUND: Final = "inbound"
"""The name of a pod's own listener, routes and cluster."""
ADS: Final = {"ads": {}, "resource_api_version": "V3", "initial_fetch_timeout": "0s"}
"""The config source ADS without a timeout, so that Envoy uses nothing before all that it needs
has come."""


class Key(NamedTuple):
    """Names a resource. `pod` is the uid of the only pod that may have it, "" for all pods."""

    pod: str
    type: str
    name: str

    def __str__(self) -> str:
        return f"{self.pod} {self.type.removeprefix(ENVOY)} {self.name}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read a name of the stream between Pilot and a node, which has resources of all types.

        Raises:
            ValueError: it is not of that form.
        """
        pod, kind, name = text.split(" ", 2)
        return cls(pod, ENVOY + kind, name)


def typed(kind: str, **fields: Any) -> Json:
    """Return a message of one of Envoy's extensions."""
    return {"@type": f"{ENVOY}extensions.{kind}", **fields}


def extension(name: str, kind: str, **fields: Any) -> Json:
    """Return a filter, a transport socket or the like."""
    return {"name": name, "typed_config": typed(kind, **fields)}


def address(ip: str, port: int) -> Json:
    """Return a TCP address."""
    return {"socket_address": {"address": ip, "port_value": port}}


def protocol_options(**fields: Any) -> Json:
    """Return the field of a cluster that says which HTTP it speaks."""
    kind = "upstreams.http.v3.HttpProtocolOptions"
    return {"typed_extension_protocol_options": {f"envoy.extensions.{kind}": typed(kind, **fields)}}


def connection_manager(*filters: Json, **fields: Any) -> Json:
    """Return the network filter that speaks HTTP, with the router after the given HTTP filters."""
    router = extension("router", "filters.http.router.v3.Router", suppress_envoy_headers=True)
    kind = "filters.network.http_connection_manager.v3.HttpConnectionManager"
    return extension("http", kind, http_filters=[*filters, router], **fields)
