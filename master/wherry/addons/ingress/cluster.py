"""The objects that the controller has seen, and how references between them resolve. Pure."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final, TypeVar

from wherry.addons.ingress.table import Endpoint
from wherry.addons.ingress.views import (
    Class,
    Gateway,
    HttpRoute,
    Ingress,
    Object,
    Reference,
    ReferenceGrant,
    Secret,
    SecretData,
)
from wherry.api.kinds import Kind
from wherry.api.objects import EndpointSlice, Service

NAMESPACE: Final = "kube-system"
NAME: Final = "wherry-ingress"
"""Of the controller's Service, ServiceAccount and Lease."""
T = TypeVar("T")
ObjectT = TypeVar("ObjectT", bound=Object)


@dataclass(frozen=True, slots=True)
class Backend:
    """The endpoints of a Service's port, and whether its `appProtocol` is HTTP/2."""

    endpoints: tuple[Endpoint, ...]
    http2: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """Objects by `namespace/name`; `slices_of` takes the key of a Service."""

    ingress_classes: Mapping[str, Class]
    ingresses: Mapping[str, Ingress]
    gateway_classes: Mapping[str, Class]
    gateways: Mapping[str, Gateway]
    routes: Mapping[str, HttpRoute]
    grants: Mapping[str, ReferenceGrant]
    namespaces: Mapping[str, Object]
    secrets: Mapping[str, Secret]
    services: Mapping[str, Service]
    slices_of: Callable[[str], Iterable[EndpointSlice]]

    @property
    def own_service(self) -> Service:
        """Return the load balancer in front of the controller; an empty one if it is missing."""
        return self.services.get(f"{NAMESPACE}/{NAME}") or Service()

    def backend(self, namespace: str, name: str, port: int | str) -> Backend:
        """Resolve a port of a Service, given by number or name.

        Raises:
            ValueError: there is no such Service or port.
        """
        key = f"{namespace}/{name}"
        service = self.services.get(key)
        if service is None:
            raise ValueError(f"Service {key!r} not found")
        if service.spec.type == "ExternalName":  # CVE-2021-25740
            raise ValueError(f"Service {key!r} is of type ExternalName, which is not supported")
        for each in service.spec.ports:
            if port in (each.port, each.name) and each.protocol == "TCP":
                endpoints = _endpoints(self.slices_of(key), each.name)
                return Backend(endpoints, each.app_protocol == "kubernetes.io/h2c")
        raise ValueError(f"Service {key!r} has no TCP port {port!r}")

    def secret(self, namespace: str, name: str, read: Callable[[SecretData], T]) -> T:
        """Return the result of `read` for the data of a Secret.

        Raises:
            ValueError: there is no such Secret, or `read` refuses it.
        """
        key = f"{namespace}/{name}"
        if key not in self.secrets:
            raise ValueError(f"Secret {key!r} not found")
        try:
            return read(self.secrets[key].data)
        except ValueError as error:
            raise ValueError(f"Secret {key!r}: {error}") from error

    def permits(self, source: Kind, namespace: str, target: Kind, ref: Reference) -> bool:
        """Tell whether an object in `namespace` may use `ref`; another namespace must grant it."""
        return ref.namespace in ("", namespace) or any(
            grant.metadata.namespace == ref.namespace
            and any(of.is_a(source) and of.namespace == namespace for of in grant.spec.sources)
            and any(to.is_a(target) and to.name in ("", ref.name) for to in grant.spec.to)
            for grant in self.grants.values()
        )


def oldest_first(objects: Iterable[ObjectT]) -> list[ObjectT]:
    """Return objects in the order in which they win conflicts."""
    return sorted(objects, key=lambda o: (o.metadata.creation_timestamp or "", o.metadata.key))


def _endpoints(slices: Iterable[EndpointSlice], port_name: str) -> tuple[Endpoint, ...]:
    """Return the ready endpoints, or else those that serve while they terminate; of one family."""
    found: dict[tuple[bool, int], set[Endpoint]] = {}
    for one in slices:
        port = next((each.port for each in one.ports if (each.name or "") == port_name), None)
        for endpoint in one.endpoints:
            unready = endpoint.conditions.ready is False
            try:
                address = ip_address(endpoint.addresses[0])
            except (IndexError, ValueError):
                continue  # a slice of type FQDN
            if port and (not unready or endpoint.conditions.serving):
                found.setdefault((unready, address.version), set()).add((str(address), port))
    return tuple(sorted(found[min(found)])) if found else ()
