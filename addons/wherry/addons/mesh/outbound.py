"""The outbound Envoy resources that all sidecars share: for Services and pod addresses. Pure.

Each address and port has a listener of its own, without a socket, so a change of one Service sends
only that Service's resources. Towards a pod with a sidecar, the connection is mutual TLS, and the
server's certificate must name the ServiceAccount of one of the Service's pods.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

from wherry.addons.mesh import inbound, shared_envoy_config
from wherry.addons.mesh.object_index import ObjectIndex
from wherry.addons.mesh.routes import route_parts, selection
from wherry.addons.mesh.routes.route_parts import RouteTarget
from wherry.addons.mesh.security_policy import PodAuthentication
from wherry.addons.mesh.settings import MeshOptions, parse_mesh_options
from wherry.addons.mesh.views import MeshPod, Subset, TrafficPolicy
from wherry.api import Json, mesh
from wherry.api.objects import Service
from wherry.api.objects.service import Endpoint, ServicePort
from wherry.xds.resource import ADS, CLUSTER, ENDPOINTS, LISTENER, ROUTES, extension, socket_address

Resources = Iterator[tuple[str, Json]]
"""Envoy resources, each as its type and its content."""
_OUTBOUND: Final = "outbound"
_MUTUAL: Final = {"mtls": True}
_BY_CLIENT: Final = {"connection_properties": {"source_ip": True}}


@dataclass(frozen=True, slots=True)
class UpstreamHost:
    """An upstream endpoint; `rank` is 0 if ready, 1 if serving while it terminates, else 2."""

    address: str
    port: int
    rank: int
    pod: MeshPod | None
    identity: str
    """The identity that the server's certificate must have; "" for plain text."""


def service_resources(objects: ObjectIndex, service: Service) -> Resources:
    """Yield the Envoy clusters, endpoints, listeners and routes for a Service's TCP ports."""
    if service.spec.type == "ExternalName":
        return
    key = service.metadata.key
    rule = route_parts.find_destination_rule(objects, key)
    for port in (each for each in service.spec.ports if each.protocol == "TCP"):
        for subset in ("", *(each.name for each in (rule.subsets if rule else ()))):
            target = RouteTarget(key, port.port, subset)
            yield from target_resources(objects, target, str(target))
        if not selection.why_no_listener(service):
            yield from _service_port_listeners(objects, service, port)


def route_substitutes(objects: ObjectIndex, service: Service) -> Iterator[Json]:
    """Yield the route tables that fenced pods of other namespaces get in place of the users'."""
    if service.spec.type == "ExternalName" or selection.why_no_listener(service):
        return
    for port in (each for each in service.spec.ports if each.protocol == "TCP"):
        plain = selection.default_routes(service, port)
        if selection.routes_for_port(objects, service, port) not in (None, plain):
            yield _route_table(service, port, plain)


def _route_table(service: Service, port: ServicePort, routes: list[Json]) -> Json:
    routes = [one for each in routes for one in route_parts.with_idempotent_retries(each)]
    if service.spec.session_affinity == "ClientIP":
        routes = [
            each | {"route": each["route"] | {"hash_policy": [_BY_CLIENT]}}
            if "route" in each
            else each
            for each in routes
        ]
    name = str(RouteTarget(service.metadata.key, port.port))
    # An application that passes a response on must not pass on the leave to repeat a request.
    return shared_envoy_config.route_table(
        name, routes, response_headers_to_remove=[shared_envoy_config.RETRY_HEADER]
    )


def _service_port_listeners(objects: ObjectIndex, service: Service, port: ServicePort) -> Resources:
    name = str(RouteTarget(service.metadata.key, port.port))
    sticky = service.spec.session_affinity == "ClientIP"
    if (routes := selection.routes_for_port(objects, service, port)) is None:
        by_client: list[Json] = [{"source_ip": {}}] if sticky else []
        handler = shared_envoy_config.tcp_proxy_filter(
            _OUTBOUND, name, max_connect_attempts=3, hash_policy=by_client
        )
    else:
        yield ROUTES, _route_table(service, port, routes)
        fault = extension("fault", "filters.http.fault.v3.HTTPFault")
        handler = shared_envoy_config.http_connection_manager(
            _OUTBOUND, name, parse_mesh_options(objects), fault
        )
    for ip in service.spec.cluster_ips or [service.spec.cluster_ip]:
        yield LISTENER, _build_listener(ip, port.port, handler)


def _build_listener(ip: str, port: int, handler: Json) -> Json:
    return {
        "name": f"{ip}_{port}",
        "address": socket_address(ip, port),
        "bind_to_port": False,
        "stat_prefix": _OUTBOUND,
        "traffic_direction": "OUTBOUND",
        "filter_chains": [{"filters": [handler]}],
    }


def target_resources(
    objects: ObjectIndex, target: RouteTarget, name: str, *, http2: bool = False
) -> Resources:
    """Yield the Envoy cluster `name` and its endpoints, for a Service port or subset."""
    found = list_upstream_hosts(objects, target)
    service = objects.get_service(target.service)
    policy = _effective_subset(objects, target).traffic_policy
    balance: str = (policy.load_balancer.simple if policy.load_balancer else "") or "LEAST_REQUEST"
    if service and service.spec.session_affinity == "ClientIP" and not policy.load_balancer:
        balance = "RING_HASH"
    cluster = shared_envoy_config.build_cluster(
        name, http2=http2, type="EDS", eds_cluster_config={"eds_config": ADS}, lb_policy=balance
    )
    # Also those of pods that are not ready: the cluster is then in place when they become so.
    if identities := {each.identity for each in found} - {""}:
        tls = {
            "name": "mtls",
            "match": _MUTUAL,
            "transport_socket": shared_envoy_config.client_tls(identities),
        }
        cluster["transport_socket_matches"] = [tls]
    yield CLUSTER, cluster
    mutual = {"metadata": {"filter_metadata": {"envoy.transport_socket_match": _MUTUAL}}}
    endpoints = [
        {
            "endpoint": {"address": socket_address(each.address, each.port)},
            **(mutual if each.identity else {}),
        }
        for each in usable_hosts(found)
    ]
    yield ENDPOINTS, {"cluster_name": name, "endpoints": [{"lb_endpoints": endpoints}]}


def usable_hosts(found: list[UpstreamHost]) -> list[UpstreamHost]:
    """Return the ready endpoints, or else the terminating ones that still serve.

    The node's Service proxy chooses in the same way.
    """
    return [each for each in found if each.rank == 0] or [each for each in found if each.rank == 1]


def list_upstream_hosts(objects: ObjectIndex, target: RouteTarget) -> list[UpstreamHost]:
    """Return all endpoints of a Service port or subset, in the Service's first IP family."""
    service = objects.get_service(target.service)
    if service is None:
        return []
    names = {p.name for p in service.spec.ports if (p.port, p.protocol) == (target.port, "TCP")}
    subset = _effective_subset(objects, target)
    found = []
    for one in objects.find("slices", target.service):
        port = next((each.port for each in one.ports if (each.name or "") in names), None)
        if port and one.address_type == (service.spec.ip_families or ["IPv4"])[0]:
            found += [_host_from_endpoint(objects, each, port, subset) for each in one.endpoints]
    best_last = sorted(filter(None, found), key=lambda each: (each.address, each.port, -each.rank))
    return list({(each.address, each.port): each for each in best_last}.values())


def _effective_subset(objects: ObjectIndex, target: RouteTarget) -> Subset:
    """Return the DestinationRule subset of `target`, with the rule's `trafficPolicy` merged in.

    A target without a subset gets one without labels, which covers the whole Service.
    """
    rule = route_parts.find_destination_rule(objects, target.service)
    whole = Subset(name="", traffic_policy=rule.traffic_policy if rule else TrafficPolicy())
    own = next((e for e in (rule.subsets if rule else ()) if e.name == target.subset), whole)
    first = own.traffic_policy
    second = whole.traffic_policy
    policy = TrafficPolicy(
        load_balancer=first.load_balancer or second.load_balancer, tls=first.tls or second.tls
    )
    return Subset(name=own.name, labels=own.labels, traffic_policy=policy)


def _host_from_endpoint(
    objects: ObjectIndex, endpoint: Endpoint, port: int, subset: Subset
) -> UpstreamHost | None:
    try:
        ip = str(ip_address(endpoint.addresses[0]))
    except (IndexError, ValueError):
        return None
    ref = endpoint.target_ref
    if ref and ref.kind == "Pod":
        pod = objects.get_pod(f"{ref.namespace}/{ref.name}")
        if pod is None or pod.ended:  # whoever has the address must not get plain text by mistake
            return None
    else:
        pod = objects.pod_by_ip(ip)
    if subset.labels and not (pod and pod.has_labels(subset.labels)):
        return None
    mode = subset.traffic_policy.tls.mode if subset.traffic_policy.tls else ""
    secure = (
        pod
        and (pod.guarded if mode else accepts_mutual_tls(objects, pod, port))
        and mode != "DISABLE"
    )
    if mode == "ISTIO_MUTUAL" and not secure:
        return None
    state = endpoint.conditions
    rank = 0 if state.ready is not False else 1 if state.serving else 2
    return UpstreamHost(ip, port, rank, pod, pod.spiffe_id if pod and secure else "")


def accepts_mutual_tls(objects: ObjectIndex, pod: MeshPod, port: int) -> bool:
    """Tell whether the sidecar of `pod` accepts mutual TLS on `port`."""
    if not pod.guarded or port in (mesh.METRICS_PORT, mesh.HEALTH_PORT):
        return False
    return PodAuthentication.for_pod(objects, pod).mtls_mode(port)[0] != "DISABLE"


def pod_ip_resources(objects: ObjectIndex, ip: str, pod: MeshPod) -> Resources:
    """Yield Envoy listeners for calls to a pod's own `ip`, as headless Services' callers make.

    There is one for each declared port.

    They pass TCP on. A pool of HTTP connections would outlive the pod whose address it has. The
    port of the metrics needs a listener too, or the caller's own would answer.
    """
    for port in sorted({*inbound.inbound_ports(objects, pod), mesh.METRICS_PORT}):
        to = (
            direct_cluster_name(pod.spiffe_id)
            if accepts_mutual_tls(objects, pod, port)
            else inbound.PASSTHROUGH
        )
        yield (
            LISTENER,
            _build_listener(ip, port, shared_envoy_config.tcp_proxy_filter(_OUTBOUND, to)),
        )


def direct_cluster_name(identity: str) -> str:
    """Return the name of the Envoy cluster for direct calls to pods with this SPIFFE id.

    Dots become underscores, since a dot would cut off the cluster's label in Envoy's metrics.
    """
    *_, namespace, _, account = identity.split("/")
    return f"direct|{namespace}/{account.replace('.', '_')}"


def identity_resources(identity: str) -> Resources:
    """Yield the Envoy cluster for direct mutual TLS calls to the pods of one SPIFFE id."""
    tls = shared_envoy_config.client_tls([identity])
    yield (
        CLUSTER,
        shared_envoy_config.original_dst_cluster(
            direct_cluster_name(identity), transport_socket=tls
        ),
    )


def trace_collector_resources(objects: ObjectIndex, settings: MeshOptions) -> Resources:
    """Yield the Envoy cluster and endpoints of the trace collector, if tracing is on."""
    if settings.tracer:
        target = RouteTarget(settings.collector, settings.collector_port)
        yield from target_resources(
            objects, target, shared_envoy_config.TRACING, http2=settings.tracer == "otlp"
        )
