"""Translates Ingresses into the rules and certificates of the routing table. Pure.

A path whose Service is missing, or whose Ingress asks for a protection that cannot be given,
answers 503. If it were left out, a rule with a shorter path would serve its requests, without the
protection.
"""

import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from wherry.addons.ingress import input_validation, path_regex, secret_parsing
from wherry.addons.ingress.annotations import AnnotationOptions, Canary, parse_options
from wherry.addons.ingress.cluster_view import (
    IngressClusterView,
    MissingReferenceError,
    by_namespace,
    oldest_first,
)
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.addons.ingress.gateways.ingress_classes import ClassState, class_name
from wherry.addons.ingress.namespace_budget import MAX_NAMESPACE_RULES, NamespaceBudget
from wherry.addons.ingress.protection.restriction import restriction_of
from wherry.addons.ingress.reuse import ReuseCache
from wherry.addons.ingress.routing_table import (
    ACME_PATH,
    HTTP,
    HTTPS,
    MAX_RULES,
    Certificate,
    PathType,
    Redirect,
    RequestMatch,
    RoutingAction,
    Rule,
    path_pattern,
    pattern_covers_host,
    validate_route_path,
)
from wherry.addons.ingress.views import Ingress, IngressBackend, IngressPath

_AUTH_URL: Final = f"{PREFIX}auth-url"
_CLOSED: Final = RoutingAction(status=503)
_UNPROTECTED_CANARY: Final = (
    "a canary has the address lists, logins and limits of its primary Ingress, and this one asks "
    "for others; it gets no requests until the primary has them too"
)
_MAX_BYTES: Final = 8 << 20
"""The size limit of one Ingress' entries in the table; each path repeats the annotations and its
endpoints."""


@dataclass(slots=True)
class TranslatedIngress:
    """The translation of one Ingress; `warnings` are reason and message of Events."""

    ingress: Ingress
    ports: Mapping[int, int]
    """HAProxy's ports for 80 and 443 at the address of its class."""
    rules: list[Rule] = field(default_factory=list)
    certificates: list[Certificate] = field(default_factory=list)
    warnings: list[tuple[str, str]] = field(default_factory=list)
    canary: Canary | None = None
    missing: set[tuple[str, str]] = field(default_factory=set)
    """Those of the `warnings` that say that a Service, a port or a Secret does not exist."""
    hosts_to_close: Sequence[str] = ()
    """The hosts of a protected Ingress that is too large to be served."""

    def warn(self, reason: str, error: ValueError, more: str = "") -> None:
        self.warnings.append((reason, f"{error}{more}"))
        if isinstance(error, MissingReferenceError):
            self.missing.add(self.warnings[-1])

    @property
    def owner_name(self) -> str:
        """Return the Ingress's name in the routing table, `Ingress/NAMESPACE/NAME`."""
        return f"Ingress/{self.ingress.metadata.key}"


class _ClassTerms(NamedTuple):
    """What the Ingresses of a class get from it."""

    ports: Mapping[int, int]
    why_closed: str


def translate_ingresses(
    cluster: IngressClusterView, classes: Mapping[str, ClassState], cache: ReuseCache
) -> list[TranslatedIngress]:
    """Translate the Ingresses of this controller's IngressClasses, in order of precedence."""
    terms = {name: _ClassTerms(each.ports, each.why_closed) for name, each in classes.items()}
    ours = [each for each in oldest_first(cluster.ingresses.values()) if class_name(each) in terms]
    translated = {
        # A copy, since the steps that compare namespaces change it.
        each.ingress.metadata.key: dataclasses.replace(each, warnings=list(each.warnings))
        for namespace, own in by_namespace(ours).items()
        for each in cache.translate(
            ("Ingress", namespace), (own, terms), cluster, partial(_translate_namespace, own, terms)
        )
    }
    found = sorted((translated[each.metadata.key] for each in ours), key=_precedence_key)
    _warn_of_conflicts([each for each in found if each.canary is None])
    return found


def _precedence_key(each: TranslatedIngress) -> tuple[bool, bool]:
    """Sort canaries first, then Ingresses without rules, which exist to be the default backend."""
    return each.canary is None, bool(each.ingress.spec.rules)


def _translate_namespace(
    ingresses: Sequence[Ingress],
    terms: Mapping[str, _ClassTerms],
    cluster: IngressClusterView,
) -> list[TranslatedIngress]:
    budget = NamespaceBudget()
    found = [
        _translate_ingress(each, terms[class_name(each)], cluster, budget) for each in ingresses
    ]
    main = sorted((each for each in found if each.canary is None), key=_precedence_key)
    _close_hosts_of_oversized(main)
    originals = {_route_key(rule): rule for each in reversed(main) for rule in each.rules}
    budget = NamespaceBudget()  # a canary repeats the annotations of its primary Ingress
    for each in found:
        if each.canary is None:
            continue
        rules = []
        for rule in _canary_rules(each, each.canary, originals):
            if not budget.exceeded:
                budget.charge_rules([rule])
            if budget.exceeded:
                _reject_oversized_ingress(each, _over_budget_text(budget), protects=False)
                break
            rules.append(rule)
        else:
            each.rules = rules
    return found


def _over_budget_text(budget: NamespaceBudget) -> str:
    return f"more than older Ingresses leave of its namespace's limit of {budget.exceeded}"


def _translate_ingress(
    ingress: Ingress, terms: _ClassTerms, cluster: IngressClusterView, budget: NamespaceBudget
) -> TranslatedIngress:
    result = TranslatedIngress(ingress, terms.ports)
    size = 0
    options: dict[str, AnnotationOptions] = {}
    secured = set(_add_certificates(result, cluster, budget))
    for place, path in _ingress_paths(ingress):
        # Only `auth-url` can differ by host.
        host = place.host if "$" in ingress.metadata.annotations.get(_AUTH_URL, "") else ""
        if host not in options:
            options[host] = parse_options(ingress.metadata, host, cluster, terms.why_closed)
            result.warnings += options[host].warnings
            result.canary = options[host].canary
        rules = list(_rules_for_path(result, options[host], place, path, secured, cluster))
        result.rules += rules
        size += 0 if budget.exceeded else budget.charge_rules(rules)
        if len(result.rules) > MAX_RULES or size > _MAX_BYTES:
            why = f"more than {MAX_RULES // 2} paths, or too many for its annotations and endpoints"
        elif budget.exceeded:
            why = _over_budget_text(budget)
        else:
            continue
        _reject_oversized_ingress(result, why, protects=options[host].action.restricts_access)
        break
    return result


def _reject_oversized_ingress(result: TranslatedIngress, why: str, *, protects: bool) -> None:
    result.warnings.insert(0, ("TooLarge", f"the Ingress has {why}; it is not served"))
    result.rules = []
    result.hosts_to_close = [rule.host for rule in result.ingress.spec.rules if protects]


def _close_hosts_of_oversized(ingresses: Sequence[TranslatedIngress]) -> None:
    """Add rules that answer 503 for the `hosts_to_close` of one namespace's Ingresses.

    These rules need a bound too. Beyond it, only the hosts that the namespace serves are closed.
    """
    served = {rule.match.host for each in ingresses for rule in each.rules}
    closed: set[tuple[object, ...]] = set()
    for each in ingresses:
        for host in each.hosts_to_close:
            place = (host, *each.ports.values())
            if place not in closed and (host in served or len(closed) < MAX_NAMESPACE_RULES // 2):
                closed.add(place)
                match = RequestMatch(host=host, one_label=True, closes_host=True)
                each.rules += [
                    Rule(each.owner_name, port, match, _CLOSED) for port in each.ports.values()
                ]


def _subtree_match(host: str, path: str) -> RequestMatch:
    """Return a match for all paths that begin with `path`, which outranks that prefix's rule."""
    return RequestMatch(host=host, one_label=True, path_type="regex-prefix", path=f"{path}.*")


def _add_certificates(
    result: TranslatedIngress, cluster: IngressClusterView, budget: NamespaceBudget
) -> list[str]:
    """Add an Ingress's usable `spec.tls` certificates to `result`; return all its TLS hosts."""
    spec = result.ingress.spec
    namespace = result.ingress.metadata.namespace
    secured = []
    for tls in spec.tls:
        hosts = tls.hosts or [rule.host for rule in spec.rules] or [""]
        secured += hosts
        if len(secured) > MAX_RULES:
            result.warnings.append(("TooLarge", f"spec.tls has more than {MAX_RULES} hosts"))
            break
        try:
            if tls.secret_name and HTTPS in result.ports:
                pem = cluster.read_secret(
                    namespace, tls.secret_name, secret_parsing.parse_tls_secret
                )
                found = [
                    Certificate(
                        result.owner_name,
                        result.ports[HTTPS],
                        input_validation.validate_host(each),
                        pem,
                    )
                    for each in hosts
                ]
                budget.charge_certificates(found)
                result.certificates += found
        except ValueError as error:
            result.warn("InvalidCertificate", error, "; using the default one")
    return secured


def _ingress_paths(ingress: Ingress) -> Iterator[tuple[RequestMatch, IngressPath]]:
    """Yield each path of an Ingress, with a match of its host and its raw text.

    `defaultBackend` comes last, as a fallback match for each host.
    """
    for rule in ingress.spec.rules:
        for each in rule.http.paths:
            place = RequestMatch(host=rule.host, one_label=True, path=each.path or "/")
            yield place, each
    if ingress.spec.default_backend is not None:
        for host in dict.fromkeys([*(rule.host for rule in ingress.spec.rules), ""]):
            yield (
                RequestMatch(host=host, one_label=True, fallback=True),
                IngressPath(backend=ingress.spec.default_backend),
            )


def _rules_for_path(
    result: TranslatedIngress,
    options: AnnotationOptions,
    place: RequestMatch,
    path: IngressPath,
    secured: set[str],
    cluster: IngressClusterView,
) -> Iterator[Rule]:
    action = options.action
    routes = []
    try:
        input_validation.validate_host(place.host)
    except ValueError as error:
        result.warnings.append(("InvalidRule", str(error)))
        return
    try:
        match = place if place.fallback else _path_match(place, path.path_type, options)
    except ValueError as error:
        result.warnings.append(("InvalidRule", str(error)))
        if not action.restricts_access:
            return
        match = _subtree_match(place.host, path_regex.literal_prefix(place.path))
        action = _CLOSED
    if options.ssl_redirect and place.host and _is_tls_host(place.host, secured):
        action = replace(action, https_only=True)
    # As `no-auth-locations` of ingress-nginx. A rewrite would lead to another path of the backend.
    if place.path.startswith(ACME_PATH) and (action.auth or action.forward) and not action.rewrite:
        action = replace(action, acme=True)
    if action.rewrite:
        whole = "(.*)" if action.redirect else ""
        rewrite = replace(action.rewrite, pattern=whole if match.fallback else path_pattern(match))
        action = replace(action, rewrite=rewrite if rewrite.pattern else None)
    try:
        action = _route_to_backend(action, path.backend, result, cluster)
    except ValueError as error:
        result.warn("InvalidBackend", error)
    if options.app_root and not match.fallback:
        to_root = Redirect(code=302, location=options.app_root)
        root = replace(match, path_type="exact", path="/")
        routes.append((root, RoutingAction(https_only=action.https_only, redirect=to_root)))
    ports = (HTTP,) if options.foreign.http_only and not action.https_only else (HTTP, HTTPS)
    yield from (
        Rule(
            result.owner_name,
            result.ports[port],
            own_match,
            own_action,
            path.is_text_prefix and own_match.path_type == "prefix",
        )
        for own_match, own_action in (*routes, (match, action))
        for port in ports
        if port in result.ports
    )


def _path_match(place: RequestMatch, kind: str, options: AnnotationOptions) -> RequestMatch:
    path_type: PathType = (
        "exact" if kind == "Exact" else "regex-prefix" if options.regex else "prefix"
    )
    if kind == "ImplementationSpecific":
        path_type = options.foreign.implementation_specific or path_type
    path = validate_route_path(path_type, input_validation.validate_single_line(place.path))
    return replace(
        place,
        path_type=path_type,
        path=(path.rstrip("/") or "/") if path_type == "prefix" else path,
    )


def _is_tls_host(host: str, secured: set[str]) -> bool:
    return host in secured or any(
        pattern_covers_host(each, host) for each in secured if each[:1] in ("", "*")
    )


def _route_to_backend(
    action: RoutingAction,
    given: IngressBackend,
    result: TranslatedIngress,
    cluster: IngressClusterView,
) -> RoutingAction:
    if action.redirect or action.status:
        return action
    if given.service is None:
        raise ValueError("only Services are supported as backends")
    port = given.service.port
    namespace = result.ingress.metadata.namespace
    backend = cluster.resolve_backend(namespace, given.service.name, port.name or port.number)
    if backend.why_closed:
        result.warnings.append(("InvalidAnnotation", backend.why_closed))
        return _CLOSED
    return backend.apply_to_action(action)


def _warn_of_conflicts(found: Sequence[TranslatedIngress]) -> None:
    winners: dict[tuple[int, RequestMatch], str] = {}
    for each in found:
        for port, match in (
            (rule.port, rule.match) for rule in each.rules if not rule.match.fallback
        ):
            if (winner := winners.setdefault((port, match), each.owner_name)) != each.owner_name:
                where = match.host + match.path
                each.warnings.append(("Conflict", f"{where!r} is served by the older {winner}"))


def _canary_rules(
    result: TranslatedIngress, canary: Canary, originals: Mapping[tuple[object, ...], Rule]
) -> Iterator[Rule]:
    """Yield a canary Ingress's rules: those of the main Ingress, with the canary's endpoints.

    The main Ingress's annotations thus apply to the canary's requests too.
    """
    for rule in result.rules:
        original = originals.get(_route_key(rule))
        if original is None:
            where = rule.match.host + rule.match.path
            result.warnings.append(
                ("InvalidRule", f"{where!r} has no primary Ingress for this canary")
            )
        elif not restriction_of(original.action).includes(restriction_of(rule.action)):
            if not rule.action.status:  # otherwise it has been told why
                result.warnings.append(("InvalidAnnotation", _UNPROTECTED_CANARY))
        elif rule.action.service or rule.action.outside:
            own = rule.action
            action = replace(
                original.action,
                service=own.service,
                endpoints=own.endpoints,
                outside=own.outside,
                server_name=own.server_name,
            )
            match = replace(original.match, needs_endpoint=True)
            if canary.always:
                yield replace(rule, match=replace(match, headers=(canary.always,)), action=action)
            if canary.never:
                never = replace(original.match, headers=(canary.never,))
                yield replace(rule, match=never, action=original.action)
            yield replace(rule, match=replace(match, below=canary.below), action=action)


def _route_key(rule: Rule) -> tuple[object, ...]:
    match = rule.match
    return rule.port, match.host, match.path.rstrip("/"), match.path_type == "exact", match.fallback
