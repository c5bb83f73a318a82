"""Attaches the routes of all four kinds to listeners, within their namespace's budget. Pure."""

import dataclasses
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from wherry.addons.ingress.cluster_view import IngressClusterView
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.addons.ingress.gateways.listener import (
    ConditionProblem,
    ListenerState,
    narrower_hostnames,
)
from wherry.addons.ingress.gateways.translation import GatewayState
from wherry.addons.ingress.namespace_budget import MAX_NAMESPACE_RULES, NamespaceBudget
from wherry.addons.ingress.reuse import ReuseCache
from wherry.addons.ingress.routes.backend_tls import TlsDemands, find_demand
from wherry.addons.ingress.routes.rules import RuleTranslator
from wherry.addons.ingress.routes.security_policy import Targets, find_targets, is_valid_selector
from wherry.addons.ingress.routing_table import (
    MAX_RULES,
    RequestMatch,
    RoutingAction,
    Rule,
    pattern_covers_host,
)
from wherry.api.gateway import GATEWAY, HTTP_ROUTE, HttpRoute, Reference, RouteMatch
from wherry.api.kinds import Kind


@dataclass(slots=True)
class RouteState:
    """The translation of one route.

    Attributes:
        parents: The `parentRefs` of this controller's Gateways, each with its refusal or None.
        unresolved: What is wrong with the first backend that cannot be used.
        invalid: Why a rule is not served, by its index.
        rules: The table's rules, each with the index of the route's rule that it comes from.
        listeners: Where it is attached: the Gateway's key, and the listener's name.
        services: The keys of its backends.
        ignored: What has no effect among its annotations.
    """

    kind: Kind
    route: HttpRoute
    parents: dict[Reference, ConditionProblem | None] = field(default_factory=dict)
    unresolved: ConditionProblem | None = None
    invalid: dict[int, str] = field(default_factory=dict)
    rules: dict[Rule, int] = field(default_factory=dict)
    listeners: set[tuple[str, str]] = field(default_factory=set)
    services: set[str] = field(default_factory=set)
    ignored: Sequence[str] = ()

    @property
    def owner_name(self) -> str:
        """Return the route's name in the routing table, `KIND/NAMESPACE/NAME`."""
        return f"{self.kind.kind}/{self.route.metadata.key}"


class _Place(NamedTuple):
    """One hostname of a route at one listener."""

    gateway: str
    listener: ListenerState
    host: RequestMatch


def translate_routes(
    cluster: IngressClusterView,
    gateways: Mapping[str, GatewayState],
    demands: TlsDemands,
    cache: ReuseCache,
) -> list[RouteState]:
    """Translate all routes, oldest first, and record each in the listeners it attaches to."""
    targets = {
        **find_targets(cluster),
        **{(f"Gateway/{key}", ""): g.why_closed for key, g in gateways.items() if g.why_closed},
    }
    parents = {
        key: [(each.spec, each.port, each.can_serve, each.unaccepted) for each in gateway.listeners]
        for key, gateway in gateways.items()
    }
    namespaces = defaultdict[str, list[tuple[Kind, HttpRoute]]](list)
    for kind, routes in {HTTP_ROUTE: cluster.routes, **cluster.other_routes}.items():
        for route in routes.values():
            namespaces[route.metadata.namespace].append((kind, route))
    found: list[RouteState] = []
    for namespace, own in namespaces.items():
        refs = (ref for _, route in own for ref in route.spec.parent_refs)
        named = [parents.get(f"{ref.namespace or namespace}/{ref.name}") for ref in refs]
        translate = partial(_translate_namespace, own, gateways, demands, targets)
        states = cache.translate(
            ("routes", namespace), (own, named, demands, targets), cluster, translate
        )
        # Copies, since the steps that compare namespaces change them.
        found += (
            dataclasses.replace(s, rules=dict(s.rules), invalid=dict(s.invalid)) for s in states
        )
    listeners = {(key, each.spec.name): each for key, g in gateways.items() for each in g.listeners}
    for state in found:
        for place in state.listeners:
            listeners[place].routes.add(state.owner_name)
    return sorted(found, key=_age)


def _age(state: RouteState) -> tuple[str, str]:
    return state.route.metadata.creation_timestamp or "", state.route.metadata.key


def _translate_namespace(
    routes: Sequence[tuple[Kind, HttpRoute]],
    gateways: Mapping[str, GatewayState],
    demands: TlsDemands,
    targets: Targets,
    cluster: IngressClusterView,
) -> list[RouteState]:
    found = sorted((RouteState(*each) for each in routes), key=_age)
    budget = NamespaceBudget()
    closings_left = MAX_NAMESPACE_RULES
    for state in found:
        translator = RuleTranslator(state.kind, state.route.metadata, cluster, demands)
        attacher = _RouteAttacher(state, translator, targets, budget)
        for ref in state.route.spec.parent_refs:
            gateway = gateways.get(f"{ref.namespace or state.route.metadata.namespace}/{ref.name}")
            if gateway is not None and ref.is_a(GATEWAY):
                is_hopeless = budget.exceeded and closings_left <= 0
                state.parents[ref] = None if is_hopeless else attacher.attach(ref, gateway)
        if budget.exceeded:
            why = f"the routes of the namespace exceed its limit of {budget.exceeded}"
            state.parents = dict.fromkeys(state.parents, ConditionProblem("UnsupportedValue", why))
            state.rules = {}
            state.listeners = set()
            attacher.oversized += attacher.served
        attacher.close_protected_hosts(attacher.oversized[: max(closings_left, 0)])
        closings_left -= len(attacher.oversized)
        _resolve_backends(state, translator)
    return found


def _resolve_backends(state: RouteState, translator: RuleTranslator) -> None:
    for ref in (ref for rule in state.route.spec.rules for ref in rule.backend_refs):
        backend = translator.resolve(ref)
        if isinstance(backend, ConditionProblem):
            state.unresolved = state.unresolved or backend
            continue
        state.services.update(key for key, _ in backend.via)
        if isinstance(demand := find_demand(backend, translator.demands), ConditionProblem):
            state.unresolved = state.unresolved or demand


def _protocol_conflict(places: Sequence[_Place]) -> ConditionProblem | None:
    """Return a problem if all of a route's listeners are refused for a protocol conflict.

    The route reports this itself, because its Gateway may not show it.
    """
    found = None
    for listener in (each.listener for each in places):
        if listener.unaccepted is None or listener.unaccepted.reason != "ProtocolConflict":
            return None
        why = f"listener {listener.spec.name} is refused: {listener.unaccepted.message}"
        found = ConditionProblem("ListenerConflicted", why)
    return found


@dataclass(slots=True)
class _RouteAttacher:
    """Adds a route's rules to `state`, parent by parent; `oversized` are the places left out."""

    state: RouteState
    translator: RuleTranslator
    targets: Targets
    budget: NamespaceBudget
    served: list[_Place] = field(default_factory=list)
    oversized: list[_Place] = field(default_factory=list)
    _annotated: dict[str, tuple[RoutingAction, str]] = field(default_factory=dict)
    _why_backend_closes: str = ""

    def __post_init__(self) -> None:
        for ref in (ref for rule in self.state.route.spec.rules for ref in rule.backend_refs):
            backend = self.translator.resolve(ref)
            if not isinstance(backend, ConditionProblem):
                self._why_backend_closes = self._why_backend_closes or backend.why_closed

    def attach(self, ref: Reference, gateway: GatewayState) -> ConditionProblem | None:
        state = self.state
        places = _find_places(state, ref, gateway, self.translator.cluster)
        if isinstance(places, ConditionProblem):
            return places
        each_host = sum(
            max(len(r.matches), 1)
            * max(len(r.backend_refs), 1)
            * (2 if r.session_persistence else 1)
            for r in state.route.spec.rules
        )
        if self.budget.exceeded or len(state.rules) + len(places) * each_host > MAX_RULES:
            self.oversized += places
            what = "combinations of listener, hostname, match and backend"
            return ConditionProblem(
                "UnsupportedValue", f"the route has more than {MAX_RULES} {what}"
            )
        problem = _protocol_conflict(places)
        self.served += places
        for place in places:
            state.listeners.add((place.gateway, place.listener.spec.name))
            protection, why_closed = self._protection(place)
            if why_closed:
                problem = ConditionProblem("Closed", why_closed[:2000])
            if place.listener.can_serve:
                self._add_rules(place, protection)
        return problem

    def close_protected_hosts(self, places: Sequence[_Place]) -> None:
        """Keep other routes from serving the protected paths that are left out."""
        for place in places:
            if place.listener.can_serve and self._protection(place)[0].restricts_access:
                match = replace(place.host, closes_host=True)
                port = place.listener.port.number
                self.state.rules[
                    Rule(self.state.owner_name, port, match, self.translator.closed)
                ] = 0

    def _protection(self, place: _Place) -> tuple[RoutingAction, str]:
        """Return the action that all rules begin with, and why it closes the route, or ""."""
        state = self.state
        parent = f"Gateway/{place.gateway}"
        for target in ((state.owner_name, ""), (parent, ""), (parent, place.listener.spec.name)):
            if target in self.targets:
                return self.translator.closed, self.targets[target]
        if self._why_backend_closes:
            return self.translator.closed, self._why_backend_closes
        differs_by_host = "$" in state.route.metadata.annotations.get(f"{PREFIX}auth-url", "")
        host = place.host.host if differs_by_host else ""
        if host not in self._annotated:
            try:
                action, state.ignored = self.translator.parse_protections(host)
                self._annotated[host] = action, ""
            except ValueError as error:
                self._annotated[host] = self.translator.closed, str(error)
        return self._annotated[host]

    def _add_rules(self, place: _Place, protection: RoutingAction) -> None:
        state = self.state
        port = place.listener.port
        for index, rule in enumerate(state.route.spec.rules):
            for given in rule.matches or [RouteMatch()]:
                if self.budget.exceeded:
                    return
                shares, invalid = self.translator.translate(
                    rule, given, place.host, port, protection
                )
                if invalid:
                    state.invalid[index] = invalid
                rules = [Rule(state.owner_name, port.number, *share) for share in shares]
                self.budget.charge_rules(rules)
                for each in rules:
                    state.rules.setdefault(each, index)


def _find_places(
    state: RouteState, ref: Reference, gateway: GatewayState, cluster: IngressClusterView
) -> list[_Place] | ConditionProblem:
    named = [
        each
        for each in gateway.listeners
        if ref.section_name in ("", each.spec.name) and ref.port in (0, each.spec.port)
    ]
    if not named:
        return ConditionProblem("NoMatchingParent", "the Gateway has no such listener")
    allowing = [each for each in named if _listener_allows_route(each, gateway, state, cluster)]
    if not allowing:
        return ConditionProblem(
            "NotAllowedByListeners", "protocol or allowedRoutes does not include this route"
        )
    return [
        _Place(gateway.gateway.metadata.key, each, host)
        for each in allowing
        for host in _host_matches(state.route, each, gateway)
    ] or ConditionProblem(
        "NoMatchingListenerHostname", "no listener matches any of these hostnames"
    )


def _listener_allows_route(
    listener: ListenerState, gateway: GatewayState, state: RouteState, cluster: IngressClusterView
) -> bool:
    allowed = listener.spec.allowed_routes.namespaces
    namespace = state.route.metadata.namespace
    if state.kind not in listener.route_kinds:
        return False
    if allowed.source != "Selector":
        return allowed.source == "All" or namespace == gateway.gateway.metadata.namespace
    if allowed.selector is None or namespace not in cluster.namespaces:
        return False
    labels = cluster.namespaces[namespace].metadata.labels
    return is_valid_selector(allowed.selector) and allowed.selector.compiled().matches(labels)


def _host_matches(
    route: HttpRoute, listener: ListenerState, gateway: GatewayState
) -> Iterator[RequestMatch]:
    """Yield a host match for each hostname that both a route and `listener` cover.

    Each match excludes the hostnames of more specific listeners on the same port.
    """
    own = listener.spec.hostname
    narrower = narrower_hostnames(listener.spec, gateway.gateway)
    for wanted in route.spec.hostnames or [""]:
        if pattern_covers_host(own, wanted) or pattern_covers_host(wanted, own):
            yield RequestMatch(
                host=wanted if pattern_covers_host(own, wanted) else own, except_hosts=narrower
            )
