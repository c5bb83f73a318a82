"""Translates all Ingresses, Gateways and HTTPRoutes into one routing table. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from wherry.addons.ingress import host_ownership, input_validation
from wherry.addons.ingress.challenge import challenge_rules
from wherry.addons.ingress.cluster_view import IngressClusterView
from wherry.addons.ingress.gateways.ingress_classes import ClassState, translate_classes
from wherry.addons.ingress.gateways.own_address import OwnAddresses
from wherry.addons.ingress.gateways.placement import Placement, place_all
from wherry.addons.ingress.gateways.translation import (
    GatewayState,
    find_gateways,
    translate_gateways,
)
from wherry.addons.ingress.ingress import TranslatedIngress, translate_ingresses
from wherry.addons.ingress.protection.guests import refuse_guests
from wherry.addons.ingress.protection.path_spellings import sort_with_guards
from wherry.addons.ingress.protection.unserved import UnservedPath, close_unserved_paths
from wherry.addons.ingress.reuse import ReuseCache
from wherry.addons.ingress.routes.attachment import RouteState, translate_routes
from wherry.addons.ingress.routes.backend_tls import PolicyState, translate_tls_policies
from wherry.addons.ingress.routing_table import (
    HTTP,
    HTTPS,
    STANDARD_PORTS,
    Entry,
    ListenerHosts,
    Table,
    TrustedProxies,
    host_specificity,
)
from wherry.addons.ingress.views import CONTROLLER, ControllerClass, Ingress, IngressConfigMap
from wherry.api.objects import Service


@dataclass(frozen=True, slots=True, kw_only=True)
class RoutingPlan:
    """The ingress routing table, and the translated objects from which statuses are written.

    `classless` are Ingresses whose class does not exist: no other controller will correct their
    status. `unserved` are the protected paths of such objects that answer 503.
    """

    table: Table
    service: Service
    settings: IngressConfigMap
    invalid_settings: Sequence[str]
    ingresses: Sequence[TranslatedIngress]
    classless: Sequence[Ingress]
    classes: Sequence[ControllerClass]
    gateways: Sequence[GatewayState]
    routes: Sequence[RouteState]
    ingress_classes: Mapping[str, ClassState]
    addresses: OwnAddresses = field(compare=False)
    policies: Sequence[PolicyState]
    placement: Placement
    unserved: Sequence[UnservedPath]


def build_routing_plan(cluster: IngressClusterView, cache: ReuseCache | None = None) -> RoutingPlan:
    """Build the routing table from all Ingresses, Gateways and HTTPRoutes.

    Where an Ingress and an HTTPRoute have the same match, the Ingress wins. With the `cache` of the
    last call, only the namespaces that a change touches are translated again.
    """
    cache = cache or ReuseCache()
    cache.begin_pass()
    addresses = OwnAddresses(cluster)
    gateways = find_gateways(cluster, addresses)
    refused = {key for key, state in gateways.items() if state.unaccepted}
    placement = place_all(cluster, addresses, refused)
    addresses.holders = placement.holders.names
    ingress_classes = translate_classes(cluster, placement.classes, addresses)
    ingresses = translate_ingresses(cluster, ingress_classes, cache)
    translate_gateways(gateways, placement, cluster, addresses)
    policies, demands = translate_tls_policies(cluster)
    routes = translate_routes(cluster, gateways, demands, cache)
    hosts = host_ownership.HostOwners(cluster, ingresses, routes)
    host_ownership.enforce_namespace_fences(hosts, ingresses, gateways.values(), routes)
    refuse_guests(hosts, ingresses, routes)
    host_ownership.limit_password_hashing([*ingresses, *routes])
    certificates = host_ownership.certificates_by_precedence(hosts, ingresses, gateways.values())
    listeners = [
        each for gateway in gateways.values() for each in gateway.listeners if each.can_serve
    ]
    rules = [rule for each in ingresses for rule in each.rules]
    rules += [rule for each in routes for rule in each.rules]
    host_ownership.warn_host_owners(hosts, ingresses, rules, certificates)
    unserved = close_unserved_paths(cluster, rules)
    proxies, invalid_settings = _parse_settings(cluster.settings)
    separate = list(filter(addresses.is_separate, addresses.desired.values()))
    challenged = [
        port.number
        for each in separate
        for port in each.ports.values()
        if each.service.status.load_balancer.ingress
        and port.service_port in (HTTP, HTTPS)
        and not port.stream
    ]
    entries: list[Entry] = [
        proxies,
        *STANDARD_PORTS,
        *(each.port for each in listeners if not each.port.service_port),
        *(port for each in separate for port in each.ports.values()),
        *_listener_hosts(gateways.values()),
        *certificates,
        *challenge_rules(cluster, challenged),
        *sort_with_guards([*rules, *unserved]),
    ]
    return RoutingPlan(
        table=tuple(dict.fromkeys(entries)),
        service=cluster.own_service,
        settings=cluster.settings,
        invalid_settings=invalid_settings,
        ingresses=ingresses,
        classless=[
            each
            for each in cluster.ingresses.values()
            if each.spec.ingress_class_name not in ("", *cluster.ingress_classes)
        ],
        classes=[
            c for c in cluster.gateway_classes.values() if c.spec.controller_name == CONTROLLER
        ],
        gateways=list(gateways.values()),
        routes=routes,
        ingress_classes=ingress_classes,
        addresses=addresses,
        policies=policies,
        placement=placement,
        unserved=list(unserved.values()),
    )


def _listener_hosts(gateways: Iterable[GatewayState]) -> Iterator[ListenerHosts]:
    by_port = defaultdict[int, set[str]](set)
    for each in (each for state in gateways if not state.is_fenced for each in state.listeners):
        if each.can_serve and each.spec.protocol == "HTTPS":
            by_port[each.port.number].add(each.spec.hostname)
    for port, hosts in by_port.items():
        if len(hosts) > 1:
            yield ListenerHosts(port, tuple(sorted(hosts, key=lambda h: (host_specificity(h), h))))


def _parse_settings(settings: IngressConfigMap) -> tuple[TrustedProxies, list[str]]:
    """Parse the ingress ConfigMap; return its valid `trustedProxies` and error messages."""
    invalid = [f"unknown key {key!r}" for key in sorted(settings.data.keys() - {"trustedProxies"})]
    ranges: list[str] = []
    for each in input_validation.split_list(settings.data.get("trustedProxies", "")):
        try:
            ranges += input_validation.parse_cidrs(each)
        except ValueError as error:
            invalid.append(f"trustedProxies: {error}")
    return TrustedProxies(tuple(ranges)), invalid
