"""Which objects give a port of a Service its routes. Pure.

The oldest VirtualService comes before HTTPRoutes, which are merged. A request that no rule matches
gets 404. A port that is declared as nothing counts as HTTP if it is the Service's only one and has
routes, or if an HTTPRoute names it.
"""

from wherry.addons.mesh import envoy
from wherry.addons.mesh.objects import Objects, service_parents
from wherry.addons.mesh.routes import http_route, parts, virtual_service
from wherry.addons.mesh.views import VIRTUAL_SERVICE
from wherry.api.gateway import HTTP_ROUTE, Reference
from wherry.api.objects import Service
from wherry.api.objects.service import ServicePort
from wherry.xds.resource import Json


def why_no_listener(service: Service) -> str:
    """Say why sidecars leave the calls to a Service alone; "" if they do not."""
    if service.spec.cluster_ip in ("", "None"):
        return "has no cluster IP, so its callers choose a pod themselves"
    if service.spec.internal_traffic_policy == "Local":
        return "has internalTrafficPolicy Local, so the node chooses the pod"
    return ""


def attaches(ref: Reference, service: Service, port: ServicePort) -> bool:
    """Tell whether a route with this parent is for the port; without a number or name, by `takes_routes`."""
    if ref.port or ref.section_name:
        return ref.port in (0, port.port) and ref.section_name in ("", port.name)
    return takes_routes(service, port)


def takes_routes(service: Service, port: ServicePort) -> bool:
    """Tell whether routes for a whole Service are for this port."""
    return envoy.is_http(port) or (len(service.spec.ports) == 1 and not port.app_protocol)


def routes(objects: Objects, service: Service, port: ServicePort) -> list[Json] | None:
    """Return the port's routes in the order in which they are tried; None if it is plain TCP."""
    key = service.metadata.key
    if takes_routes(service, port) and (found := objects.oldest_first(VIRTUAL_SERVICE.kind, key)):
        return virtual_service.translate(objects, found[0], port.port).routes
    attached = [
        route
        for route in objects.oldest_first(HTTP_ROUTE.kind, key)
        if any(of == key and attaches(ref, service, port) for ref, of in service_parents(route))
    ]
    if attached:
        merged = (one for each in attached for one in http_route.translate(objects, each).routes)
        return sorted(merged, key=http_route.precedence)
    if not envoy.is_http(port):
        return None
    action = parts.action([{"name": str(parts.Target(key, port.port)), "weight": 1}])
    return [{"name": "default", "match": {"prefix": "/"}, "route": action}]
