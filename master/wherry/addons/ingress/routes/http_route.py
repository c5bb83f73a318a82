"""Attaches HTTPRoutes to listeners, and translates their rules. Pure.

Weights become rules that differ in `RequestMatch.below`. For backends of weight 1 and 3, the first rule takes
requests whose random number is below a quarter of `ALL`, and the second the rest. The share of a
backend that cannot be used, and a rule with a filter that is not supported, answer 500.
With `sessionPersistence`, a rule for each backend comes before these, and takes the requests that have
that backend's token, also if its weight is 0.
"""

import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate
from typing import Final

from msgspec.structs import replace

from wherry.addons.ingress import input_validation, path_regex
from wherry.addons.ingress.cluster_view import (
    IngressClusterView,
    ResolvedBackend,
    by_namespace,
    oldest_first,
)
from wherry.addons.ingress.gateway import ConditionProblem, GatewayState, ListenerState
from wherry.addons.ingress.namespace_budget import NamespaceBudget
from wherry.addons.ingress.reuse import ReuseCache
from wherry.addons.ingress.routes.filters import apply_filters
from wherry.addons.ingress.routes.session_persistence import translate_session
from wherry.addons.ingress.routing_table import (
    ALL,
    LONGEST_MS,
    MAX_RULES,
    FieldMatch,
    PathType,
    Port,
    RequestMatch,
    RoutingAction,
    Rule,
    pattern_covers_host,
    validate_route_path,
)
from wherry.api.duration import parse_duration
from wherry.api.gateway import (
    GATEWAY,
    HTTP_ROUTE,
    BackendRef,
    HttpRoute,
    Reference,
    RouteMatch,
    RouteRule,
    Value,
)
from wherry.api.kinds import SERVICE
from wherry.api.objects import ObjectMeta

_PATH_TYPES: Final[dict[str, PathType]] = {"Exact": "exact", "RegularExpression": "regex"}
_OPERATORS: Final = ("In", "NotIn", "Exists", "DoesNotExist")
_FAILURE: Final = RoutingAction(status=500)


@dataclass(slots=True)
class RouteState:
    """The translation of one HTTPRoute.

    Attributes:
        parents: The `parentRefs` of this controller's Gateways, each with its refusal or None.
        unresolved: What is wrong with the first backend that cannot be used.
        invalid: Why a rule is not served, by its index.
    """

    route: HttpRoute
    parents: dict[Reference, ConditionProblem | None] = field(default_factory=dict)
    unresolved: ConditionProblem | None = None
    invalid: dict[int, str] = field(default_factory=dict)
    rules: dict[Rule, int] = field(default_factory=dict)
    """The table's rules, each with the index of the route's rule that it comes from."""
    listeners: set[tuple[str, str]] = field(default_factory=set)
    """Where it is attached: the Gateway's key, and the listener's name."""


def translate_routes(
    cluster: IngressClusterView, gateways: Mapping[str, GatewayState], cache: ReuseCache
) -> list[RouteState]:
    """Translate all HTTPRoutes, oldest first, and record each in the listeners it attaches to."""
    routes = oldest_first(cluster.routes.values())
    parents = {
        key: [(each.spec, each.can_serve) for each in gateway.listeners]
        for key, gateway in gateways.items()
    }
    translated = {}
    for namespace, own in by_namespace(routes).items():
        refs = (ref for route in own for ref in route.spec.parent_refs)
        inputs = own, [parents.get(f"{ref.namespace or namespace}/{ref.name}") for ref in refs]
        translate = partial(_translate_namespace, own, gateways)
        for state in cache.translate(("HTTPRoute", namespace), inputs, cluster, translate):
            # A copy, since the steps that compare namespaces change it.
            translated[state.route.metadata.key] = dataclasses.replace(
                state, rules=dict(state.rules), invalid=dict(state.invalid)
            )
    listeners = {(key, each.spec.name): each for key, g in gateways.items() for each in g.listeners}
    for key, state in translated.items():
        for place in state.listeners:
            listeners[place].routes.add(key)
    return [translated[each.metadata.key] for each in routes]


def _translate_namespace(
    routes: Sequence[HttpRoute], gateways: Mapping[str, GatewayState], cluster: IngressClusterView
) -> list[RouteState]:
    found, budget = [RouteState(route) for route in routes], NamespaceBudget()
    for state in found:
        spec, namespace = state.route.spec, state.route.metadata.namespace
        for ref in spec.parent_refs:
            gateway = gateways.get(f"{ref.namespace or namespace}/{ref.name}")
            if gateway is not None and ref.is_a(GATEWAY):
                state.parents[ref] = (
                    None
                    if budget.exceeded
                    else _attach_to_gateway(state, ref, gateway, cluster, budget)
                )
        if budget.exceeded:
            why = f"the HTTPRoutes of the namespace exceed its limit of {budget.exceeded}"
            state.parents = dict.fromkeys(state.parents, ConditionProblem("UnsupportedValue", why))
            state.rules, state.listeners = {}, set()
        backends = (
            _resolve_backend_ref(b, namespace, cluster) for r in spec.rules for b in r.backend_refs
        )
        state.unresolved = next(
            (each for each in backends if isinstance(each, ConditionProblem)), None
        )
    return found


def _attach_to_gateway(
    state: RouteState,
    ref: Reference,
    gateway: GatewayState,
    cluster: IngressClusterView,
    budget: NamespaceBudget,
) -> ConditionProblem | None:
    meta = state.route.metadata
    named = [
        each
        for each in gateway.listeners
        if ref.section_name in ("", each.spec.name) and ref.port in (0, each.spec.port)
    ]
    if not named:
        return ConditionProblem("NoMatchingParent", "the Gateway has no such listener")
    allowing = [
        each for each in named if _listener_allows_route(each, gateway, meta.namespace, cluster)
    ]
    if not allowing:
        return ConditionProblem(
            "NotAllowedByListeners", "allowedRoutes does not include this route"
        )
    hosts = [
        (each, host) for each in allowing for host in _host_matches(state.route, each, gateway)
    ]
    if not hosts:
        return ConditionProblem(
            "NoMatchingListenerHostname", "no listener matches any of these hostnames"
        )
    rules = state.route.spec.rules
    each_host = sum(
        max(len(r.matches), 1) * max(len(r.backend_refs), 1) * (2 if r.session_persistence else 1)
        for r in rules
    )
    if len(state.rules) + len(hosts) * each_host > MAX_RULES:
        what = "combinations of listener, hostname, match and backend"
        return ConditionProblem("UnsupportedValue", f"the route has more than {MAX_RULES} {what}")
    for listener, host in hosts:
        state.listeners.add((gateway.gateway.metadata.key, listener.spec.name))
        if listener.can_serve:
            _add_rules(state, host, listener.port, cluster, budget)
    return None


def _listener_allows_route(
    listener: ListenerState, gateway: GatewayState, namespace: str, cluster: IngressClusterView
) -> bool:
    allowed = listener.spec.allowed_routes.namespaces
    if not listener.allows_http_routes:
        return False
    if allowed.source != "Selector":
        return allowed.source == "All" or namespace == gateway.gateway.metadata.namespace
    if allowed.selector is None or namespace not in cluster.namespaces:
        return False
    # Upstream's definition accepts any operator.
    valid = all(each.operator in _OPERATORS for each in allowed.selector.match_expressions)
    labels = cluster.namespaces[namespace].metadata.labels
    return valid and allowed.selector.compiled().matches(labels)


def _host_matches(
    route: HttpRoute, listener: ListenerState, gateway: GatewayState
) -> Iterator[RequestMatch]:
    """Yield a host match for each hostname that both an HTTPRoute and `listener` cover.

    Each match excludes the hostnames of more specific listeners on the same port.
    """
    own = listener.spec.hostname
    others = (each.spec.hostname for each in gateway.listeners if each.port == listener.port)
    narrower = tuple(each for each in others if each != own and pattern_covers_host(own, each))
    for wanted in route.spec.hostnames or [""]:
        if pattern_covers_host(own, wanted) or pattern_covers_host(wanted, own):
            yield RequestMatch(
                host=wanted if pattern_covers_host(own, wanted) else own, except_hosts=narrower
            )


def _add_rules(
    state: RouteState,
    host: RequestMatch,
    port: Port,
    cluster: IngressClusterView,
    budget: NamespaceBudget,
) -> None:
    meta = state.route.metadata
    for index, rule in enumerate(state.route.spec.rules):
        for given in rule.matches or [RouteMatch()]:
            if budget.exceeded:
                return
            shares = []
            try:
                match = _translate_match(host, given)
                shares = [(match, _FAILURE)]
                shares = list(_weighted_actions(rule, match, port, meta, cluster))
            except ValueError as error:
                state.invalid[index] = str(error)
            rules = [Rule(f"HTTPRoute/{meta.key}", port.number, *share) for share in shares]
            budget.charge_rules(rules)
            for each in rules:
                state.rules.setdefault(each, index)


def _translate_match(host: RequestMatch, given: RouteMatch) -> RequestMatch:
    path_type = _PATH_TYPES.get(given.path.type, "prefix")
    return replace(
        host,
        path_type=path_type,
        path=validate_route_path(
            path_type, input_validation.validate_single_line(given.path.value or "/")
        ),
        method=given.method,
        headers=_translate_field_matches(
            [replace(each, name=each.name.lower()) for each in given.headers]
        ),
        query=_translate_field_matches(given.query_params),
    )


def _translate_field_matches(given: Sequence[Value]) -> tuple[FieldMatch, ...]:
    firsts = {each.name: each for each in reversed(given)}.values()
    found = tuple(
        FieldMatch(
            input_validation.validate_field_name(each.name),
            input_validation.validate_single_line(each.value),
            each.type == "RegularExpression",
        )
        for each in firsts
    )
    for each in found:
        if each.regex:
            path_regex.validate_regex(each.value)
    return found


def _weighted_actions(
    rule: RouteRule, match: RequestMatch, port: Port, route: ObjectMeta, cluster: IngressClusterView
) -> Iterator[tuple[RequestMatch, RoutingAction]]:
    if rule.retry is not None:
        raise ValueError("retry is not supported")
    limits_ms = [
        round(1000 * parse_duration(each)) or LONGEST_MS for each in rule.timeouts.values()
    ]
    common = RoutingAction(silence_ms=min(min(limits_ms, default=0), LONGEST_MS))
    common = apply_filters(common, rule.filters, match, port)
    if common.redirect:
        yield match, common
        return

    def backend_action(ref: BackendRef) -> RoutingAction:
        backend = _resolve_backend_ref(ref, route.namespace, cluster)
        if not isinstance(backend, ResolvedBackend):
            return _FAILURE
        action = replace(
            backend.apply_to_action(common), session=translate_session(route, rule, match, ref)
        )
        return apply_filters(action, ref.filters, match, port)

    for action in map(backend_action, rule.backend_refs if rule.session_persistence else ()):
        if action.endpoints or action.outside:  # otherwise its clients begin new sessions
            yield replace(match, session=action.session), action
    refs = [each for each in rule.backend_refs if each.weight > 0]
    sums = list(accumulate(each.weight for each in refs))
    for ref, so_far in zip(refs, sums, strict=True):
        yield replace(match, below=ALL * so_far // sums[-1]), backend_action(ref)
    if not refs:
        yield match, _FAILURE


def _resolve_backend_ref(
    ref: BackendRef, namespace: str, cluster: IngressClusterView
) -> ResolvedBackend | ConditionProblem:
    if not ref.is_a(SERVICE):
        return ConditionProblem("InvalidKind", f"{ref.name!r} is not a Service")
    if not cluster.permits_reference(HTTP_ROUTE, namespace, SERVICE, ref):
        return ConditionProblem("RefNotPermitted", f"no ReferenceGrant allows Service {ref.name!r}")
    try:
        return cluster.resolve_backend(ref.namespace or namespace, ref.name, ref.port)
    except ValueError as error:
        return ConditionProblem("BackendNotFound", str(error))
