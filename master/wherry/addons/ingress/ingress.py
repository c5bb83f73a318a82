"""Translates Ingresses into entries of the table. Pure.

A path whose Service is missing, or whose Ingress has invalid annotations, answers 503. If it were
left out, a rule with a shorter path would serve its requests, without the protection it asked for.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from wherry.addons.ingress import secret, syntax
from wherry.addons.ingress.annotations import Canary, Options, closed, parse_options
from wherry.addons.ingress.cluster import Cluster, oldest_first
from wherry.addons.ingress.table import (
    HTTP,
    HTTPS,
    Action,
    Certificate,
    Match,
    PathType,
    Redirect,
    Rewrite,
    Rule,
    covers,
    path_pattern,
)
from wherry.addons.ingress.views import CONTROLLER, Ingress, IngressBackend

_OLD_CLASS: Final = "kubernetes.io/ingress.class"
_IS_DEFAULT: Final = "ingressclass.kubernetes.io/is-default-class"
_TO_HTTPS: Final = Action(redirect=Redirect(code=308))


@dataclass(slots=True)
class Translated:
    """The translation of one Ingress; `warnings` are reason and message of Events."""

    ingress: Ingress
    rules: list[Rule] = field(default_factory=list)
    certificates: list[Certificate] = field(default_factory=list)
    warnings: list[tuple[str, str]] = field(default_factory=list)
    canary: Canary | None = None

    @property
    def owner(self) -> str:
        """Return the name of the Ingress in the table."""
        return f"Ingress/{self.ingress.metadata.key}"


def translate_ingresses(cluster: Cluster) -> list[Translated]:
    """Translate those of this controller's classes, in the order in which they win conflicts."""
    classes = {k: c for k, c in cluster.ingress_classes.items() if c.spec.controller == CONTROLLER}
    names = set(classes)
    if any(each.metadata.annotations.get(_IS_DEFAULT) == "true" for each in classes.values()):
        names.add("")
    found = [
        _translate(each, cluster)
        for each in oldest_first(cluster.ingresses.values())
        if (each.spec.ingress_class_name or each.metadata.annotations.get(_OLD_CLASS, "")) in names
    ]
    # An Ingress without rules exists to be the default backend.
    found.sort(key=lambda each: (each.canary is None, bool(each.ingress.spec.rules)))
    main = [each for each in found if each.canary is None]
    _warn_of_conflicts(main)
    for each in found:
        if each.canary is not None:
            each.rules = list(_canary_rules(each, each.canary, main))
    return found


def _translate(ingress: Ingress, cluster: Cluster) -> Translated:
    result = Translated(ingress)
    try:
        options = parse_options(ingress.metadata, cluster)
    except ValueError as error:
        options = closed(ingress.metadata)
        result.warnings.append(("InvalidAnnotation", f"{error}; the Ingress is not served"))
    if options.ignored:
        result.warnings.append(("IgnoredAnnotation", f"no effect: {', '.join(options.ignored)}"))
    result.canary = options.canary
    secured = _add_certificates(result, cluster)
    for match, action in _routes(result, options, cluster):
        has_tls = match.host != "" and any(covers(each, match.host) for each in secured)
        to_https = options.force_ssl_redirect or (options.ssl_redirect and has_tls)
        plain = _TO_HTTPS if to_https and not options.canary else action
        result.rules += [
            Rule(result.owner, HTTP, match, plain),
            Rule(result.owner, HTTPS, match, action),
        ]
    return result


def _add_certificates(result: Translated, cluster: Cluster) -> list[str]:
    """Add the certificates that can be used, and return all hosts that ask for TLS."""
    spec, namespace = result.ingress.spec, result.ingress.metadata.namespace
    secured = []
    for tls in spec.tls:
        hosts = tls.hosts or [rule.host for rule in spec.rules] or [""]
        secured += hosts
        try:
            if tls.secret_name:
                pem = cluster.secret(namespace, tls.secret_name, secret.key_and_chain)
                result.certificates += [
                    Certificate(result.owner, HTTPS, syntax.host(each), pem) for each in hosts
                ]
        except ValueError as error:
            result.warnings.append(("InvalidCertificate", f"{error}; using the default one"))
    return secured


def _routes(
    result: Translated, options: Options, cluster: Cluster
) -> Iterator[tuple[Match, Action]]:
    for match, backend in _paths(result.ingress, options):
        try:
            syntax.host(match.host)
            syntax.line(match.path)
        except ValueError as error:
            result.warnings.append(("InvalidRule", str(error)))
            continue
        action = options.action
        if options.rewrite_target and not match.fallback:
            action = replace(action, rewrite=Rewrite(path_pattern(match), options.rewrite_target))
        try:
            action = _to_backend(action, backend, result.ingress.metadata.namespace, cluster)
        except ValueError as error:
            result.warnings.append(("InvalidBackend", str(error)))
        if options.app_root and not match.fallback:
            to_root = Action(redirect=Redirect(code=302, location=options.app_root))
            yield replace(match, path_type="exact", path="/"), to_root
        yield match, action


def _paths(ingress: Ingress, options: Options) -> Iterator[tuple[Match, IngressBackend]]:
    inexact: PathType = "regex-prefix" if options.regex else "prefix"
    for rule in ingress.spec.rules:
        for each in rule.http.paths:
            kind: PathType = "exact" if each.path_type == "Exact" else inexact
            path = (each.path.rstrip("/") if kind == "prefix" else each.path) or "/"
            yield Match(host=rule.host, one_label=True, path_type=kind, path=path), each.backend
    if ingress.spec.default_backend is not None:
        for host in dict.fromkeys([*(rule.host for rule in ingress.spec.rules), ""]):
            yield Match(host=host, one_label=True, fallback=True), ingress.spec.default_backend


def _to_backend(action: Action, given: IngressBackend, namespace: str, cluster: Cluster) -> Action:
    if action.redirect or action.status:
        return action
    if given.service is None:
        raise ValueError("only Services are supported as backends")
    port = given.service.port
    backend = cluster.backend(namespace, given.service.name, port.name or port.number)
    return replace(action, endpoints=backend.endpoints, http2=action.http2 or backend.http2)


def _warn_of_conflicts(found: Sequence[Translated]) -> None:
    winners: dict[Match, str] = {}
    for each in found:
        for match in (rule.match for rule in each.rules if not rule.match.fallback):
            if (winner := winners.setdefault(match, each.owner)) != each.owner:
                where = match.host + match.path
                each.warnings.append(("Conflict", f"{where!r} is served by the older {winner}"))


def _canary_rules(result: Translated, canary: Canary, main: Sequence[Translated]) -> Iterator[Rule]:
    """Yield the main Ingress' rules with the canary's endpoints, so that its annotations apply."""
    originals = {
        _place(rule): rule
        for each in reversed(main)
        if each.ingress.metadata.namespace == result.ingress.metadata.namespace
        for rule in each.rules
    }
    for rule in result.rules:
        original = originals.get(_place(rule))
        if original is None:
            where = rule.match.host + rule.match.path
            result.warnings.append(("InvalidRule", f"{where!r} has no Ingress to be a canary of"))
        elif rule.action.endpoints:
            match, action = (
                original.match,
                replace(original.action, endpoints=rule.action.endpoints),
            )
            for header, chosen in ((canary.always, action), (canary.never, original.action)):
                if header is not None:
                    yield replace(rule, match=replace(match, headers=(header,)), action=chosen)
            yield replace(rule, match=replace(match, below=canary.below), action=action)


def _place(rule: Rule) -> tuple[object, ...]:
    match = rule.match
    return rule.port, match.host, match.path.rstrip("/"), match.path_type == "exact", match.fallback
