"""Closes the protected paths of Ingresses and routes whose class or Gateway is missing. Pure.

Files from an earlier cluster may give `/admin` a login and the class `traefik`, and `/` no class.
Nothing serves the first Ingress, so the second would serve `/admin` without the login.

Only a host that the same namespace leaves open is closed in this way. So such an object takes
nothing from others, and does not disturb a protected copy that has replaced it.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from wherry.addons.ingress import input_validation, path_regex
from wherry.addons.ingress.cluster_view import IngressClusterView
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.addons.ingress.gateways.ingress_classes import class_name, default_classes
from wherry.addons.ingress.protection.keys import protecting_keys
from wherry.addons.ingress.routes.security_policy import find_targets
from wherry.addons.ingress.routing_table import (
    MAX_RULES,
    PathType,
    RequestMatch,
    RoutingAction,
    Rule,
    owner_namespace,
    validate_route_path,
)
from wherry.api.gateway import GATEWAY, HTTP_ROUTE, RouteMatch
from wherry.api.kinds import INGRESS, Kind
from wherry.api.objects import ObjectMeta
from wherry.api.objects.fence import patterns_of

_CLOSED: Final = RoutingAction(status=503)
_FOR_HTTPS: Final = f"{PREFIX}force-ssl-redirect"
"""It keeps nobody out."""


class UnservedPath(NamedTuple):
    """A path that nothing serves, and the key or policy that protects it."""

    kind: Kind
    meta: ObjectMeta
    why: str
    host: str
    path_type: PathType
    path: str
    is_text_prefix: bool = False


def close_unserved_paths(
    cluster: IngressClusterView, served: Sequence[Rule]
) -> dict[Rule, UnservedPath]:
    """Return the rules that answer 503 in place of such paths; they must follow `served`."""
    paths = [*_ingress_paths(cluster), *_route_paths(cluster)]
    open_ports = defaultdict[tuple[str, str], set[int]](set)
    for rule in served if paths else ():
        if not (rule.action.restricts_access or rule.action.redirect or rule.action.stream):
            open_ports[owner_namespace(rule), rule.match.host].add(rule.port)
    found = {}
    counts = Counter[str]()
    for each in paths:
        namespace = each.meta.namespace
        owner = f"{each.kind.kind}/{each.meta.key}"
        hosts = (*patterns_of(each.host), "")
        for port in sorted({port for host in hosts for port in open_ports[namespace, host]}):
            counts[namespace] += 1
            if counts[namespace] <= MAX_RULES:
                found[Rule(owner, port, _match(each), _CLOSED, each.is_text_prefix)] = each
            elif counts[namespace] <= 2 * MAX_RULES:
                whole = RequestMatch(host=each.host, closes_host=True)
                found[Rule(owner, port, whole, _CLOSED)] = each
    return found


def _match(of: UnservedPath) -> RequestMatch:
    path_type = of.path_type
    try:
        path = validate_route_path(path_type, input_validation.validate_single_line(of.path))
    except ValueError:
        path_type = "regex-prefix"
        path = f"{path_regex.literal_prefix(of.path)}.*"
    if path_type == "prefix":
        path = path.rstrip("/") or "/"
    return RequestMatch(host=of.host, one_label=of.kind == INGRESS, path_type=path_type, path=path)


def _first_protecting_key(meta: ObjectMeta) -> str:
    return next((key for key in protecting_keys(meta.annotations) if key != _FOR_HTTPS), "")


def _ingress_paths(cluster: IngressClusterView) -> Iterator[UnservedPath]:
    known = {*cluster.ingress_classes, *([""] if default_classes(cluster) else [])}
    for ingress in cluster.ingresses.values():
        meta = ingress.metadata
        if class_name(ingress) in known or not (key := _first_protecting_key(meta)):
            continue
        why = f"it has {key}, and its IngressClass does not exist"
        is_regex = any(
            not input_validation.is_off(meta.annotations.get(PREFIX + name, ""))
            for name in ("use-regex", "rewrite-target")
        )
        for rule in ingress.spec.rules:
            for each in rule.http.paths:
                path_type: PathType = "regex-prefix" if is_regex else "prefix"
                if each.path_type == "Exact":
                    path_type = "exact"
                is_text = path_type == "prefix" and each.is_text_prefix
                path = each.path or "/"
                yield UnservedPath(INGRESS, meta, why, rule.host, path_type, path, is_text)


def _route_paths(cluster: IngressClusterView) -> Iterator[UnservedPath]:
    types: dict[str, PathType] = {"Exact": "exact", "RegularExpression": "regex"}
    targeted = {owner for owner, _ in find_targets(cluster)}
    for route in cluster.routes.values():
        meta = route.metadata
        parents = [ref for ref in route.spec.parent_refs if ref.is_a(GATEWAY)]
        keys = (f"{ref.namespace or meta.namespace}/{ref.name}" for ref in parents)
        gateways = filter(None, map(cluster.gateways.get, keys))
        if not parents or any(
            g.spec.gateway_class_name in cluster.gateway_classes for g in gateways
        ):
            continue
        has_policy = f"{HTTP_ROUTE.kind}/{meta.key}" in targeted
        for rule in route.spec.rules:
            protection = _first_protecting_key(meta)
            if has_policy or any(each.type == "ExtensionRef" for each in rule.filters):
                protection = "a SecurityPolicy" if has_policy else "an ExtensionRef"
            why = f"it has {protection}, and its Gateway or GatewayClass does not exist"
            for given in (rule.matches or [RouteMatch()]) if protection else ():
                path_type = types.get(given.path.type, "prefix")
                for host in route.spec.hostnames:
                    yield UnservedPath(
                        HTTP_ROUTE, meta, why, host, path_type, given.path.value or "/"
                    )
