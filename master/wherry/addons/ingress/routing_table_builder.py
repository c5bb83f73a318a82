"""Translates all Ingresses, Gateways and HTTPRoutes into one routing table. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass

from wherry.addons.ingress import host_ownership, input_validation
from wherry.addons.ingress.challenge import challenge_rules
from wherry.addons.ingress.cluster_view import IngressClusterView
from wherry.addons.ingress.gateway import GatewayState, translate_gateways
from wherry.addons.ingress.ingress import TranslatedIngress, translate_ingresses
from wherry.addons.ingress.reuse import ReuseCache
from wherry.addons.ingress.routes.http_route import RouteState, translate_routes
from wherry.addons.ingress.routing_table import (
    STANDARD_PORTS,
    Entry,
    Table,
    TrustedProxies,
    sort_by_precedence,
)
from wherry.addons.ingress.views import CONTROLLER, ControllerClass, Ingress, IngressConfigMap
from wherry.api.objects import Service


@dataclass(frozen=True, slots=True, kw_only=True)
class RoutingPlan:
    """The ingress routing table, and the translated objects from which statuses are written.

    `classless` are Ingresses whose class does not exist: no other controller will correct their status.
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


def build_routing_plan(cluster: IngressClusterView, cache: ReuseCache | None = None) -> RoutingPlan:
    """Build the routing table from all Ingresses, Gateways and HTTPRoutes.

    Where an Ingress and an HTTPRoute have the same match, the Ingress wins. With the `cache` of the
    last call, only the namespaces that a change touches are translated again.
    """
    cache = cache or ReuseCache()
    cache.begin_pass()
    ingresses = translate_ingresses(cluster, cache)
    gateways = translate_gateways(cluster)
    routes = translate_routes(cluster, gateways, cache)
    hosts = host_ownership.HostOwners(cluster, ingresses, routes)
    host_ownership.enforce_namespace_fences(hosts, ingresses, gateways.values(), routes)
    host_ownership.limit_password_hashing(ingresses)
    certificates = host_ownership.certificates_by_precedence(hosts, ingresses, gateways.values())
    listeners = [
        each for gateway in gateways.values() for each in gateway.listeners if each.can_serve
    ]
    rules = [rule for each in ingresses for rule in each.rules]
    rules += [rule for each in routes for rule in each.rules]
    host_ownership.warn_host_owners(hosts, ingresses, rules, certificates)
    proxies, invalid_settings = _parse_settings(cluster.settings)
    entries: list[Entry] = [
        proxies,
        *STANDARD_PORTS,
        *(each.port for each in listeners),
        *certificates,
        *challenge_rules(cluster),
        *sort_by_precedence(rules),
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
    )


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
