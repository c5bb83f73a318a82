"""The ingress controller's cached objects, and how it resolves Services and Secrets. Pure."""

import dataclasses
import math
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address
from typing import Final, TypeVar, cast

from msgspec.structs import replace

from wherry.addons.ingress import external_hosts, input_validation
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.addons.ingress.protection import keys
from wherry.addons.ingress.routing_table import Endpoint, RoutingAction
from wherry.addons.ingress.views import (
    CaConfigMap,
    ControllerClass,
    Ingress,
    IngressConfigMap,
    Policy,
    Secret,
    SecretData,
)
from wherry.api.gateway import Gateway, HttpRoute, Object, Reference, ReferenceGrant
from wherry.api.kinds import INGRESS, SERVICE, Kind
from wherry.api.objects import EndpointSlice, Service, fence

NAMESPACE: Final = "kube-system"
NAME: Final = "wherry-ingress"
"""The name of the ingress controller's Service, ConfigMap and DaemonSet."""
_MAX_ALIASES: Final = 3
"""The longest chain of ExternalName Services that is followed; they may form a loop."""
_SOURCE_RANGES: Final = "service.beta.kubernetes.io/load-balancer-source-ranges"
T = TypeVar("T")
ObjectT = TypeVar("ObjectT", bound=Object)


class MissingReferenceError(ValueError):
    """A Service, its port or a Secret does not exist."""


@dataclass(frozen=True, slots=True)
class ResolvedBackend:
    """A resolved Service port: its endpoints, or the host `outside` the cluster.

    The fields are named as in `RoutingAction`; `http2` follows from the port's `appProtocol`.
    `via` has key and port name of the Service, and of each that it is an alias of.
    `why_closed` names an annotation of one of them that asks for a protection.
    """

    endpoints: tuple[Endpoint, ...] = ()
    http2: bool = False
    outside: Endpoint | None = None
    server_name: str = ""
    via: tuple[tuple[str, str], ...] = ()
    app_protocol: str = ""
    why_closed: str = ""

    def apply_to_action(self, action: RoutingAction) -> RoutingAction:
        """Return a copy of the routing `action` that sends its requests to this backend."""
        return replace(
            action,
            service=":".join(self.via[-1]) if self.via else "",
            endpoints=self.endpoints,
            http2=action.http2 or self.http2,
            outside=self.outside,
            server_name=self.server_name,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class IngressClusterView:
    """The ingress controller's cached objects, each kind keyed by `namespace/name`.

    `slices_of` returns the EndpointSlices for the key of a Service. `now` is in seconds since the
    epoch; by default, every wait is over.
    """

    settings: IngressConfigMap
    ingress_classes: Mapping[str, ControllerClass]
    ingresses: Mapping[str, Ingress]
    gateway_classes: Mapping[str, ControllerClass]
    gateways: Mapping[str, Gateway]
    routes: Mapping[str, HttpRoute]
    grants: Mapping[str, ReferenceGrant]
    namespaces: Mapping[str, Object]
    secrets: Mapping[str, Secret]
    services: Mapping[str, Service]
    slices_of: Callable[[str], Iterable[EndpointSlice]]
    other_routes: Mapping[Kind, Mapping[str, HttpRoute]] = field(default_factory=dict)
    tls_policies: Mapping[str, Policy] = field(default_factory=dict)
    security_policies: Mapping[str, Policy] = field(default_factory=dict)
    config_maps: Mapping[str, CaConfigMap] = field(default_factory=dict)
    address_record: IngressConfigMap = field(default_factory=IngressConfigMap)
    now: float = math.inf
    _parsed: dict[object, object] = field(default_factory=dict, init=False)
    """The results and errors of `read_secret`: thousands of objects may name one large Secret."""

    @property
    def own_service(self) -> Service:
        """Return the ingress controller's own Service; an empty one if it is missing."""
        return self.services.get(f"{NAMESPACE}/{NAME}") or Service()

    @property
    def why_all_closed(self) -> str:
        """Return which key of the controller's ConfigMap asks for a protection; "" if none does."""
        meta = self.settings.metadata
        ignored = input_validation.split_list(meta.annotations.get(keys.IGNORE, ""))
        asking = [
            key
            for key, value in sorted(self.settings.data.items())
            if key not in ignored and keys.asks_for_protection(PREFIX + key, value)
        ]
        return keys.describe_unsupported(asking, f"ConfigMap {NAMESPACE}/{NAME}") if asking else ""

    def is_fenced(self, namespace: str) -> bool:
        found = self.namespaces.get(namespace)
        return found is not None and fence.is_fenced(found.metadata.labels)

    def resolve_backend(
        self, namespace: str, name: str, port: int | str, aliases: int = 0
    ) -> ResolvedBackend:
        """Resolve a port of a Service, given by number or name.

        Raises:
            ValueError: there is no such Service or port, or its ExternalName is forbidden.
        """
        key = f"{namespace}/{name}"
        service = self.services.get(key)
        if service is None:
            raise MissingReferenceError(f"Service {key!r} not found")
        why_closed = keys.why_closed_by(
            f"Service {key}", without_balancer_keys(service.metadata.annotations)
        )
        if service.spec.type == "ExternalName":
            found = self._resolve_external_name(service, port, aliases)
            named = next((p.name for p in service.spec.ports if port in (p.port, p.name)), "")
            return dataclasses.replace(
                found, via=((key, named), *found.via), why_closed=why_closed or found.why_closed
            )
        for each in service.spec.ports:
            if port in (each.port, each.name) and each.protocol == "TCP":
                endpoints = _usable_endpoints(self.slices_of(key), each.name)
                return ResolvedBackend(
                    endpoints,
                    each.app_protocol == "kubernetes.io/h2c",
                    via=((key, each.name),),
                    app_protocol=each.app_protocol or "",
                    why_closed=why_closed,
                )
        raise MissingReferenceError(f"Service {key!r} has no TCP port {port!r}")

    def _resolve_external_name(
        self, service: Service, port: int | str, aliases: int
    ) -> ResolvedBackend:
        """Resolve a port of an ExternalName Service, as ingress-nginx does.

        A port that is given by number need not be listed in the Service.
        """
        meta = service.metadata
        for each in service.spec.ports:
            if port in (each.port, each.name):
                port = each.target_port if isinstance(each.target_port, int) else 0
                port = port or each.port
                break
        if isinstance(port, str) or not 0 < port < 65536:
            raise MissingReferenceError(f"Service {meta.key!r} has no TCP port {port!r}")
        if aliases >= _MAX_ALIASES:
            raise ValueError("too many ExternalNames in a chain")
        try:
            return self.resolve_host_backend(
                meta.namespace, service.spec.external_name, port, aliases + 1
            )
        except ValueError as error:
            kind = MissingReferenceError if isinstance(error, MissingReferenceError) else ValueError
            raise kind(f"Service {meta.key!r}: {error}") from error

    def resolve_host_backend(
        self, namespace: str, host: str, port: int, aliases: int = 0
    ) -> ResolvedBackend:
        """Resolve `host` to a Service or an external server, as a pod in `namespace` would.

        HAProxy itself has no DNS search domains. It passes the NetworkPolicies of other namespaces
        (CVE-2021-25740), and any address or name may lead there. So a fenced namespace gets only
        its own Services, and those that a ReferenceGrant offers to its Ingresses.

        Raises:
            ValueError: the host is forbidden, or is a Service that is missing or lacks the port.
        """
        host = external_hosts.validate_host(host)
        fenced = self.is_fenced(namespace)
        is_address = external_hosts.is_ip_address(host)
        found = re.fullmatch(r"([^.]+)(?:\.([^.]+)(\.svc(?:\..+)?)?)?", host)
        if found and not is_address:
            name = found[1]
            of = found[2] or namespace
            if f"{of}/{name}" in self.services or found[3] in (".svc", ".svc.cluster.local"):
                service = Reference(name=name, namespace=of)
                if fenced and not self.permits_reference(INGRESS, namespace, SERVICE, service):
                    raise ValueError(
                        f"namespace {namespace} is fenced, and no ReferenceGrant in namespace "
                        f"{of} allows it to use Service {name}"
                    )
                inner = self.resolve_backend(of, name, port, aliases)
                return dataclasses.replace(inner, server_name=inner.server_name or host)
        if fenced:
            raise ValueError(f"namespace {namespace} is fenced, and {host!r} names no Service")
        return ResolvedBackend(outside=(host, port), server_name="" if is_address else host)

    def read_secret(self, namespace: str, name: str, read: Callable[[SecretData], T]) -> T:
        """Return the result of `read` for the data of a Secret.

        Raises:
            ValueError: there is no such Secret, or `read` refuses it.
        """
        key = f"{namespace}/{name}"
        if key not in self.secrets:
            raise MissingReferenceError(f"Secret {key!r} not found")
        if (key, read) not in self._parsed:
            try:
                self._parsed[key, read] = read(self.secrets[key].data)
            except ValueError as error:
                self._parsed[key, read] = error
        found = self._parsed[key, read]
        if isinstance(found, ValueError):
            raise ValueError(f"Secret {key!r}: {found}") from found  # noqa: TRY004
        return cast("T", found)

    def permits_reference(self, source: Kind, namespace: str, target: Kind, ref: Reference) -> bool:
        """Tell whether a `source` object in `namespace` may refer to the `target` object `ref`.

        A reference into another namespace needs a ReferenceGrant there.
        """
        return ref.namespace in ("", namespace) or any(
            grant.metadata.namespace == ref.namespace
            and any(of.is_a(source) and of.namespace == namespace for of in grant.spec.sources)
            and any(to.is_a(target) and to.name in ("", ref.name) for to in grant.spec.to)
            for grant in self.grants.values()
        )


def without_balancer_keys(annotations: Mapping[str, str]) -> dict[str, str]:
    """Drop a Service's source ranges, which the proxy enforces at that Service's own address."""
    return {key: value for key, value in annotations.items() if key != _SOURCE_RANGES}


def oldest_first(objects: Iterable[ObjectT]) -> list[ObjectT]:
    """Sort objects by `creationTimestamp`, then key: the order in which they win conflicts."""
    return sorted(objects, key=lambda o: (o.metadata.creation_timestamp or "", o.metadata.key))


def by_namespace(objects: Iterable[ObjectT]) -> dict[str, list[ObjectT]]:
    """Group objects by namespace, keeping their order."""
    groups: dict[str, list[ObjectT]] = {}
    for each in objects:
        groups.setdefault(each.metadata.namespace, []).append(each)
    return groups


def _usable_endpoints(slices: Iterable[EndpointSlice], port_name: str) -> tuple[Endpoint, ...]:
    """Return (address, port) of a Service's ready endpoints, or else of its serving ones.

    Serving but unready endpoints are terminating. All results are of one IP family, IPv4 first.
    """
    found: dict[tuple[bool, int], set[Endpoint]] = {}
    for one in slices:
        if one.address_type == "FQDN":
            continue  # validation lets such a slice have the name 127.0.0.1
        port = next((each.port for each in one.ports if (each.name or "") == port_name), None)
        for endpoint in one.endpoints:
            unready = endpoint.conditions.ready is False
            try:
                address = ip_address(endpoint.addresses[0])
            except (IndexError, ValueError):
                continue
            if port and (not unready or endpoint.conditions.serving):
                found.setdefault((unready, address.version), set()).add((str(address), port))
    return tuple(sorted(found[min(found)])) if found else ()
