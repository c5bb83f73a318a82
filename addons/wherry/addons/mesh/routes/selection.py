"""Chooses the VirtualService or HTTPRoutes that give a Service port its Envoy routes. Pure.

The oldest VirtualService comes before HTTPRoutes, which are merged. A request that no rule matches
gets 404. An object none of whose rules is valid is left out. A port that is declared as nothing
counts as HTTP if it is the Service's only one and has routes, or if an HTTPRoute names it.
"""

from wherry.addons.mesh import shared_envoy_config
from wherry.addons.mesh.object_index import ObjectIndex, service_parents
from wherry.addons.mesh.routes import http_route, route_parts, virtual_service
from wherry.addons.mesh.views import VIRTUAL_SERVICE, IstioObject
from wherry.api import Json
from wherry.api.gateway import HTTP_ROUTE, Reference
from wherry.api.objects import Service
from wherry.api.objects.service import ServicePort


def why_no_listener(service: Service) -> str:
    """Return why sidecars do not intercept calls to `service`, or "" if they do."""
    if service.spec.cluster_ip in ("", "None"):
        return "has no cluster IP, so its callers choose a pod themselves"
    if service.spec.internal_traffic_policy == "Local":
        return "has internalTrafficPolicy Local, so the node chooses the pod"
    return ""


def attaches_to_port(ref: Reference, service: Service, port: ServicePort) -> bool:
    """Tell whether an HTTPRoute with the parentRef `ref` applies to this Service `port`.

    If `ref` has neither `port` nor `sectionName`, `accepts_portless_routes` decides.
    """
    if ref.port or ref.section_name:
        is_named = ref.port in (0, port.port) and ref.section_name in ("", port.name)
        return is_named and not shared_envoy_config.is_opaque(port)
    return accepts_portless_routes(service, port)


def accepts_portless_routes(service: Service, port: ServicePort) -> bool:
    """Tell whether routes that name no port apply to this `port` of `service`.

    They do if it is HTTP, or is the Service's only port and declares no other protocol.
    """
    undeclared = not port.app_protocol and not shared_envoy_config.is_opaque(port)
    return shared_envoy_config.is_http(port) or (len(service.spec.ports) == 1 and undeclared)


def effective_virtual_service(
    objects: ObjectIndex, service: Service, port: ServicePort
) -> tuple[IstioObject, route_parts.RouteTranslation] | None:
    """Return the VirtualService in effect for a Service port, and its Envoy routes; or None."""
    if accepts_portless_routes(service, port):
        for each in objects.oldest_first(VIRTUAL_SERVICE.kind, service.metadata.key):
            found = virtual_service.translate(objects, each, port.port)
            if not found.are_all_rules_invalid(len(each.spec.http)):
                return each, found
    return None


def routes_for_port(objects: ObjectIndex, service: Service, port: ServicePort) -> list[Json] | None:
    """Return a Service port's Envoy routes in the order they are tried; None for plain TCP."""
    key = service.metadata.key
    if holder := effective_virtual_service(objects, service, port):
        return holder[1].routes
    attached = [
        found
        for route in objects.oldest_first(HTTP_ROUTE.kind, key)
        if any(
            of == key and attaches_to_port(ref, service, port) for ref, of in service_parents(route)
        )
        and not (found := http_route.translate(objects, route)).are_all_rules_invalid(
            len(route.spec.rules)
        )
    ]
    if attached:
        return sorted(
            (one for each in attached for one in each.routes), key=http_route.precedence_key
        )
    if not shared_envoy_config.is_http(port):
        return None
    return default_routes(service, port)


def default_routes(service: Service, port: ServicePort) -> list[Json]:
    """Return the Envoy routes that send every request to the Service port's own endpoints."""
    target = route_parts.RouteTarget(service.metadata.key, port.port)
    action = route_parts.weighted_route_action([{"name": str(target), "weight": 1}])
    return [{"name": "default", "match": {"prefix": "/"}, "route": action}]
