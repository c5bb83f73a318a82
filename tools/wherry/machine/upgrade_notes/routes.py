"""Names the routes, Gateways, classes and Services that an upgrade closes or moves. Pure.

It runs this release's controllers on the objects, whose statuses say what the earlier one did.
"""

from collections.abc import Iterator
from typing import Final, TypeVar

from wherry.addons.ingress import views
from wherry.addons.ingress.authentication import CA_SECRET
from wherry.addons.ingress.cluster_view import NAME, NAMESPACE, IngressClusterView
from wherry.addons.ingress.gateways import sharing
from wherry.addons.ingress.gateways.placement import was_at_shared_address
from wherry.addons.ingress.routing_table import Rule
from wherry.addons.ingress.routing_table_builder import RoutingPlan, build_routing_plan
from wherry.api import gateway, kinds
from wherry.api.load_balancer import addresses_of, origin_of
from wherry.api.objects import Service
from wherry.api.objects.own_addresses import RECORD_KEY
from wherry.controllers.load_balancer.requested_addresses import requested_pool
from wherry.controllers.load_balancer.settings import CONFIG_MAP_KEY, NAMED_POOL
from wherry.machine.upgrade_notes.cluster_objects import ClusterObjects

ObjectT = TypeVar("ObjectT", bound=gateway.Object)
_CLOSING: Final = ("InvalidAnnotation", "ProtectedHost")
_SHARED: Final = f"{sharing.ANNOTATION}={sharing.SHARED}"


def pool_notes(objects: ClusterObjects) -> Iterator[str]:
    """Yield a line for each Service that has an address although it names a pool."""
    for service in objects.list(kinds.SERVICE, Service):
        if origin_of(service) and addresses_of(service) and (pool := requested_pool(service)):
            yield (
                f"this upgrade takes {', '.join(addresses_of(service))} from Service "
                f"{service.metadata.key}, which asks for the address pool {pool!r}; remove that "
                f"annotation first, or afterwards add the key {NAMED_POOL}{pool} to ConfigMap "
                f"{CONFIG_MAP_KEY}"
            )


def ingress_notes(objects: ClusterObjects) -> Iterator[str]:
    """Yield a line for each object of the ingress controller that is moved or closed."""
    cluster = _read_cluster(objects)
    plan = build_routing_plan(cluster)
    yield from dict.fromkeys([*_moves(plan, cluster), *_closings(plan), *_verifications(plan)])


def _read_cluster(objects: ClusterObjects) -> IngressClusterView:
    def by_key(kind: kinds.Kind, view: type[ObjectT], namespace: str = "") -> dict[str, ObjectT]:
        return {each.metadata.key: each for each in objects.list(kind, view, namespace)}

    config_maps = by_key(kinds.CONFIG_MAP, views.IngressConfigMap, NAMESPACE)
    other_routes = (gateway.GRPC_ROUTE, gateway.TLS_ROUTE, gateway.TCP_ROUTE)
    return IngressClusterView(
        settings=config_maps.get(f"{NAMESPACE}/{NAME}", views.IngressConfigMap()),
        address_record=config_maps.get(RECORD_KEY, views.IngressConfigMap()),
        ingress_classes=by_key(kinds.INGRESS_CLASS, views.ControllerClass),
        ingresses=by_key(kinds.INGRESS, views.Ingress),
        gateway_classes=by_key(gateway.GATEWAY_CLASS, views.ControllerClass),
        gateways=by_key(gateway.GATEWAY, gateway.Gateway),
        routes=by_key(gateway.HTTP_ROUTE, gateway.HttpRoute),
        other_routes={kind: by_key(kind, gateway.HttpRoute) for kind in other_routes},
        grants=by_key(gateway.REFERENCE_GRANT, gateway.ReferenceGrant),
        security_policies=by_key(views.SECURITY_POLICY, views.Policy),
        namespaces=by_key(kinds.NAMESPACE, gateway.Object),
        secrets=by_key(kinds.SECRET, views.Secret),
        services={each.metadata.key: each for each in objects.list(kinds.SERVICE, Service)},
        slices_of=lambda _: (),
    )


def _moves(plan: RoutingPlan, cluster: IngressClusterView) -> Iterator[str]:
    holders = plan.placement.holders
    for each in plan.placement.candidates:
        if each.was_served and (why := holders.why_own(each)):
            yield (
                f"this upgrade moves {each.kind.kind} {each.meta.key} from the shared address to "
                f"one of the pool, or closes it if none is free: {why}; to choose who stays, first "
                f"annotate each of those with {_SHARED}"
            )
    for state in plan.gateways:
        meta = state.gateway.metadata
        if state.is_fenced and state.why_own and was_at_shared_address(state.gateway, cluster):
            yield (
                f"this upgrade closes Gateway {meta.key} at the shared address: its namespace is "
                f"fenced; to keep it, first annotate namespace {meta.namespace} with {_SHARED}"
            )


def _closings(plan: RoutingPlan) -> Iterator[str]:
    """Yield also the objects that are closed already: their statuses do not all say so."""
    for each in plan.ingresses:
        for why in (text for reason, text in each.warnings if reason in _CLOSING):
            yield f"this upgrade closes Ingress {each.ingress.metadata.key}: {why}"
    for state in plan.routes:
        reasons = [
            each.message for each in state.parents.values() if each and each.reason == "Closed"
        ]
        for why in (*reasons, *state.invalid.values()):
            if not _is_reported(state.route, why):
                yield f"this upgrade closes {state.kind.kind} {state.route.metadata.key}: {why}"
    for path in plan.unserved:
        yield (
            f"this upgrade closes {path.host}{path.path} of {path.kind.kind} {path.meta.key}, "
            f"which an open route has served: {path.why}"
        )


def _is_reported(route: gateway.HttpRoute, why: str) -> bool:
    parents = route.status.get("parents", ())
    return any(why in each["message"] for one in parents for each in one.get("conditions", ()))


def _verifications(plan: RoutingPlan) -> Iterator[str]:
    for rule in plan.table:
        forward = rule.action.forward if isinstance(rule, Rule) else None
        if (
            isinstance(rule, Rule)
            and forward
            and (verify := forward.to.verify)
            and not verify.ca_pem
        ):
            yield (
                f"this upgrade closes {rule.owner.replace('/', ' ', 1)} unless a public CA vouches "
                f"for its login server {verify.hostname}; for another CA, annotate it with "
                f"{CA_SECRET} first"
            )
