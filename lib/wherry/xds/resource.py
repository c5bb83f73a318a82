"""The types of Envoy's resources, their keys, and pieces that many of them have. Pure."""

from typing import Any, Final, NamedTuple, Self

from wherry.api import Json

ENVOY: Final = "type.googleapis.com/envoy."
SECRET: Final = ENVOY + "extensions.transport_sockets.tls.v3.Secret"
CLUSTER: Final = ENVOY + "config.cluster.v3.Cluster"
ENDPOINTS: Final = ENVOY + "config.endpoint.v3.ClusterLoadAssignment"
LISTENER: Final = ENVOY + "config.listener.v3.Listener"
ROUTES: Final = ENVOY + "config.route.v3.RouteConfiguration"
INBOUND: Final = "inbound"
"""The name of a pod's own listener, routes and cluster."""
FENCED: Final = "fenced"
"""Pilot's mark for the fence of a namespace. It appears in three keys of routes:

    FENCED, NAME               what replaces the routes NAME outside their namespace's own pods
    UID, FENCED                says that this pod is fenced
    UID, FENCED|NAMESPACE      names its namespace

Relays of earlier releases pass none of them on.
"""
ADS: Final = {"ads": {}, "resource_api_version": "V3", "initial_fetch_timeout": "0s"}
"""The config source ADS without a timeout, so that Envoy uses nothing before all that it needs
has come."""


class ResourceKey(NamedTuple):
    """The key of an xDS resource; `pod` is the uid of the only pod that gets it, "" for all."""

    pod: str
    type: str
    name: str

    def __str__(self) -> str:
        return f"{self.pod} {self.type.removeprefix(ENVOY)} {self.name}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a resource name of the form `<pod> <type> <name>`, as Pilot sends it to nodes.

        Raises:
            ValueError: it is not of that form.
        """
        pod, kind, name = text.split(" ", 2)
        return cls(pod, ENVOY + kind, name)


def fence_marks(namespace: str) -> tuple[str, str]:
    """Return the names of the two route tables that mark a pod of a fenced `namespace`."""
    return FENCED, f"{FENCED}|{namespace}"


def typed_config(kind: str, **fields: Any) -> Json:
    """Return the JSON of a protobuf Any for the Envoy extension type `kind`, with `fields`."""
    return {"@type": f"{ENVOY}extensions.{kind}", **fields}


def extension(name: str, kind: str, **fields: Any) -> Json:
    """Return an Envoy extension, such as a filter, as its `name` and `typed_config`."""
    return {"name": name, "typed_config": typed_config(kind, **fields)}


def socket_address(ip: str, port: int) -> Json:
    """Return the JSON of an Envoy `socket_address` for a TCP `ip` and `port`."""
    return {"socket_address": {"address": ip, "port_value": port}}


def protocol_options(**fields: Any) -> Json:
    """Return an Envoy cluster's `typed_extension_protocol_options` for upstream HTTP."""
    kind = "upstreams.http.v3.HttpProtocolOptions"
    return {
        "typed_extension_protocol_options": {
            f"envoy.extensions.{kind}": typed_config(kind, **fields)
        }
    }


def connection_manager(*filters: Json, **fields: Any) -> Json:
    """Return Envoy's HttpConnectionManager filter, with the router after the HTTP `filters`."""
    router = extension("router", "filters.http.router.v3.Router", suppress_envoy_headers=True)
    kind = "filters.network.http_connection_manager.v3.HttpConnectionManager"
    return extension("http", kind, http_filters=[*filters, router], **fields)
