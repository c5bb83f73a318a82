"""Finds a pod's PeerAuthentications and AuthorizationPolicies, and builds Envoy's RBAC. Pure.

A policy that cannot be served fails closed: such a PeerAuthentication counts as STRICT, and such an
AuthorizationPolicy denies every request to the pods that it selects.

On a port that is not declared as HTTP, the sidecar sees no method, path or header. As in Istio, an
ALLOW rule that names one then never matches, and a DENY rule matches by its other conditions.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from dataclasses import dataclass, field
from functools import partial
from ipaddress import ip_network
from typing import Final

from msgspec import structs

from wherry.addons.mesh.matching import MeshRequest, condition_matches
from wherry.addons.mesh.object_index import ObjectIndex
from wherry.addons.mesh.path_matchers import admitting_matcher, excluding_matcher
from wherry.addons.mesh.views import (
    AUTHORIZATION_POLICY,
    PEER_AUTHENTICATION,
    ROOT_NAMESPACE,
    IstioObject,
    MeshPod,
    Operation,
    PolicyRule,
    RuleCondition,
    Source,
)
from wherry.api import Json, mesh

DRY_RUN: Final = "istio.io/dry-run"
_ANY: Final = {"any": True}
_NEVER: Final = {"not_rule": _ANY}
_EVERYTHING: Final = {"permissions": [_ANY], "principals": [_ANY]}


@dataclass(frozen=True, slots=True)
class PodAuthentication:
    """The PeerAuthentications that bear on a pod, the narrowest first."""

    policies: tuple[IstioObject, ...]

    @classmethod
    def for_pod(cls, objects: ObjectIndex, pod: MeshPod) -> "PodAuthentication":
        """Find a pod's effective PeerAuthentication in each scope: workload, namespace, mesh."""
        namespace = pod.metadata.namespace
        scopes = (
            objects.policies_selecting(PEER_AUTHENTICATION, namespace, pod),
            objects.oldest_first(PEER_AUTHENTICATION.kind, namespace),
            objects.oldest_first(PEER_AUTHENTICATION.kind, ROOT_NAMESPACE),
        )
        return cls(tuple(effective_authentication(each) for each in scopes if each))

    @property
    def ports_with_own_mode(self) -> set[int]:
        """Return the ports that `portLevelMtls` gives a mutual TLS mode of their own."""
        return {int(n) for each in self.policies if each.spec for n in each.spec.port_level_mtls}

    def mtls_mode(self, port: int) -> tuple[str, IstioObject | None]:
        """Return a port's mutual TLS mode, and the PeerAuthentication that sets it (or None)."""
        for each in self.policies:
            if each.problem:
                return "STRICT", each
            for given in (each.spec.port_level_mtls.get(str(port)), each.spec.mtls):
                if given and given.mode != "UNSET":
                    return given.mode, each
        return "PERMISSIVE", None


def effective_authentication(oldest_first: Iterable[IstioObject]) -> IstioObject:
    """Return the effective PeerAuthentication of one scope: an invalid one, else the oldest.

    An invalid one wins because it counts as STRICT, and so fails closed.
    """
    return min(oldest_first, key=lambda each: not each.problem)


@dataclass(slots=True)
class PodAuthorization:
    """The AuthorizationPolicies of one pod, translated to Envoy's RBAC.

    `rules` maps each action, DENY first, to Envoy's policies by `NAMESPACE/NAME/RULE`. `sources`
    maps each action to the AuthorizationPolicies behind them.
    """

    rules: dict[str, Json] = field(default_factory=dict)
    sources: dict[str, list[IstioObject]] = field(default_factory=dict)

    @classmethod
    def for_pod(cls, objects: ObjectIndex, pod: MeshPod, *, http: bool) -> "PodAuthorization":
        """Translate the AuthorizationPolicies for `pod`, for its HTTP or its plain TCP ports."""
        found = cls()
        for namespace in dict.fromkeys((ROOT_NAMESPACE, pod.metadata.namespace)):
            for_all = objects.oldest_first(AUTHORIZATION_POLICY.kind, namespace)
            for each in (
                *for_all,
                *objects.policies_selecting(AUTHORIZATION_POLICY, namespace, pod),
            ):
                is_elsewhere = each.has_targets and namespace != pod.metadata.namespace
                if not (is_dry_run(each) or is_elsewhere):
                    found._add_policy(each, http=http)
        found.rules = dict(sorted(found.rules.items(), reverse=True))
        return found

    @property
    def reads_paths(self) -> bool:
        """Tell whether any RBAC rule depends on the request's URL path."""
        return '"url_path":' in json.dumps(self.rules)

    def restricted_to_port(self, port: int) -> "PodAuthorization":
        """Return the RBAC rules reduced to `port`, unaffected by rules for other ports."""
        return self._map_permissions(lambda permission: _simplify_for_port(permission, port))

    def for_other_ports(self, ports: Set[int]) -> "PodAuthorization":
        """Return only the RBAC rules that can match some port that is not in `ports`."""

        def keep_if_other_port(permission: Json) -> Json:
            others = {0, *_named_ports(permission)} - ports  # 0 stands for those not named
            matches = any(_simplify_for_port(permission, each) != _NEVER for each in others)
            return permission if matches else _NEVER

        return self._map_permissions(keep_if_other_port)

    def _map_permissions(self, change: Callable[[Json], Json]) -> "PodAuthorization":
        """Apply `change` to each rule's permission, and drop the rules that can no longer match.

        Rules are named by the order of their content: an index changes when a rule is put before
        it.
        """
        found = PodAuthorization()
        for action, rules in self.rules.items():
            changed = (e | {"permissions": [change(e["permissions"][0])]} for e in rules.values())
            left = {json.dumps(each): each for each in changed if each["permissions"] != [_NEVER]}
            decides = _EVERYTHING not in left.values() if action == "ALLOW" else bool(left)
            if decides:
                found.rules[action] = {str(n): left[key] for n, key in enumerate(sorted(left))}
        return found

    def allowed_callers(self, pod: MeshPod, port: int) -> list[Json] | None:
        """Return matchers for the SPIFFE ids that may connect to the TCP `port` of `pod`.

        The result is [] if nobody may, and None if callers cannot be limited by identity.

        Envoy's RBAC decides at the client's first byte. A denied client that sent none could thus
        read all that the server says unasked, so the TLS handshake already keeps out whom it can.
        `port` is 0 for all ports that are not declared.
        """
        requests = [MeshRequest(port=port, destination=ip) for ip in pod.addresses or ("",)]

        def matches_on_port(rule: Json) -> list[bool]:
            return [condition_matches(rule["permissions"][0], each) for each in requests]

        for rule in self.rules.get("DENY", {}).values():
            if rule == _EVERYTHING or (
                port and rule["principals"] == [_ANY] and all(matches_on_port(rule))
            ):
                return []
        if "ALLOW" not in self.rules:
            return None
        rules = [
            each for each in self.rules["ALLOW"].values() if not port or any(matches_on_port(each))
        ]
        return _required_principal_names(
            {"or_ids": {"ids": [each["principals"][0] for each in rules]}}
        )

    def _add_policy(self, config: IstioObject, *, http: bool) -> None:
        try:
            rules = translate_to_rbac(config, http=http)
            action = config.spec.action
        except ValueError:
            action = "DENY"
            rules = {f"{config.metadata.key}/invalid": _EVERYTHING}
        self.rules.setdefault(action, {}).update(rules)
        self.sources.setdefault(action, []).append(config)


def _simplify_for_port(permission: Json, port: int) -> Json:
    """Simplify an Envoy RBAC `permission` for a known `port`; `_NEVER` if it cannot match."""
    ((kind, value),) = permission.items()
    if kind == "destination_port":
        return _ANY if value == port else _NEVER
    if kind == "not_rule":
        inner = _simplify_for_port(value, port)
        return _ANY if inner == _NEVER else {kind: inner}
    if kind not in ("and_rules", "or_rules"):
        return permission
    parts = [_simplify_for_port(each, port) for each in value["rules"]]
    if kind == "and_rules":
        return _NEVER if _NEVER in parts else _join_with_and("rules", parts)
    possible = [each for each in parts if each != _NEVER]
    return _ANY if _ANY in parts else _join_with_or("rules", possible) if possible else _NEVER


def _named_ports(permission: Json) -> Iterator[int]:
    ((kind, value),) = permission.items()
    if kind == "destination_port":
        yield value
    elif kind == "not_rule":
        yield from _named_ports(value)
    elif kind in ("and_rules", "or_rules"):
        for each in value["rules"]:
            yield from _named_ports(each)


def has_http_conditions(rule: PolicyRule) -> bool:
    """Tell whether an AuthorizationPolicy's valid rule names a host, method, path or header."""
    builder = _RbacRuleBuilder("", http=False)
    builder.build(rule)
    return builder.skipped


def first_http_rule_index(config: IstioObject, port: int) -> int | None:
    """Return the index of an AuthorizationPolicy's first HTTP rule for `port`, or None."""
    for index, rule in enumerate(config.spec.rules):
        # One such condition voids a whole ALLOW rule; a DENY rule matches by each operation alone.
        apart = rule.to if config.spec.action == "DENY" else None
        for part in [structs.replace(rule, to=[to]) for to in apart or ()] or [rule]:
            builder = _RbacRuleBuilder(config.metadata.namespace, http=False)
            built = builder.build(part)
            if builder.skipped and _simplify_for_port(built["permissions"][0], port) != _NEVER:
                return index
    return None


def _required_principal_names(principal: Json) -> list[Json] | None:
    ((kind, value),) = principal.items()
    if kind == "authenticated":
        return [value["principal_name"]]
    if kind not in ("and_ids", "or_ids"):
        return None
    parts = [_required_principal_names(each) for each in value["ids"]]
    if kind == "and_ids":
        return next(filter(None, parts), None)
    return None if None in parts else [name for each in parts for name in each or ()]


def is_dry_run(config: IstioObject) -> bool:
    """Tell whether an AuthorizationPolicy has `istio.io/dry-run: "true"`."""
    return config.metadata.annotations.get(DRY_RUN, "").lower() == "true"


def translate_to_rbac(config: IstioObject, *, http: bool) -> Json:
    """Translate an AuthorizationPolicy into Envoy RBAC policies, by `NAMESPACE/NAME/INDEX`.

    `http` says whether they are for an HTTP port.

    Raises:
        ValueError: the policy cannot be served.
    """
    if config.problem:
        raise ValueError(config.problem)
    rules = {}
    for index, rule in enumerate(config.spec.rules):
        builder = _RbacRuleBuilder(config.metadata.namespace, http, config.spec.action == "DENY")
        built = builder.build(rule)
        if not (builder.skipped and config.spec.action == "ALLOW"):
            rules[f"{config.metadata.key}/{index}"] = built
    return rules


@dataclass(slots=True)
class _RbacRuleBuilder:
    namespace: str
    http: bool
    denies: bool = False
    skipped: bool = False
    """A condition was left out because it needs HTTP."""

    def build(self, rule: PolicyRule) -> Json:
        callers = [
            _join_with_and("ids", [*self._source_principals(each.source)])
            for each in rule.sources or ()
        ]
        asked = [
            _join_with_and("rules", [*self._operation_permissions(each.operation)])
            for each in rule.to or ()
        ]
        found = {"ids": [_join_with_or("ids", callers)], "rules": [_join_with_or("rules", asked)]}
        for each in rule.when:
            side = "rules" if each.key.startswith("destination.") else "ids"
            found[side] += self._when_conditions(side, each)
        return {
            "principals": [_join_with_and("ids", found["ids"])],
            "permissions": [_join_with_and("rules", found["rules"])],
        }

    def _source_principals(self, of: Source) -> Iterator[Json]:
        yield from _include_exclude_matchers(
            "ids", _principal_matcher, of.principals, of.not_principals
        )
        yield from _include_exclude_matchers(
            "ids", self._service_account_matcher, of.service_accounts, of.not_service_accounts
        )
        yield from _include_exclude_matchers(
            "ids", _namespace_matcher, of.namespaces, of.not_namespaces
        )
        yield from _include_exclude_matchers(
            "ids", _CONDITIONS["source.ip"], of.ip_blocks, of.not_ip_blocks
        )

    def _operation_permissions(self, of: Operation) -> Iterator[Json]:
        yield from _include_exclude_matchers("rules", _port_matcher, of.ports, of.not_ports)
        host = partial(_header_matcher, ":authority", ignore_case=True)
        listed = excluding_matcher if self.denies else admitting_matcher
        excepted = admitting_matcher if self.denies else excluding_matcher
        yield from self._keep_if_http(
            *_include_exclude_matchers("rules", host, of.hosts, of.not_hosts),
            *_include_exclude_matchers(
                "rules", partial(_header_matcher, ":method"), of.methods, of.not_methods
            ),
            *_include_exclude_matchers("rules", listed, of.paths, None),
            *_include_exclude_matchers("rules", excepted, None, of.not_paths),
        )

    def _when_conditions(self, side: str, of: RuleCondition) -> list[Json]:
        if not (of.values or of.not_values):
            raise ValueError(f"the condition {of.key} needs values or notValues")
        if of.key in _CONDITIONS:
            return [*_include_exclude_matchers(side, _CONDITIONS[of.key], of.values, of.not_values)]
        header = partial(_header_matcher, of.key.partition("[")[2][:-1].lower())
        return self._keep_if_http(
            *_include_exclude_matchers(side, header, of.values, of.not_values)
        )

    def _keep_if_http(self, *conditions: Json) -> list[Json]:
        self.skipped |= bool(conditions) and not self.http
        return list(conditions) if self.http else []

    def _service_account_matcher(self, value: str) -> Json:
        namespace, _, name = value.rpartition("/")
        if "*" in value:
            raise ValueError(f"serviceAccounts: {value!r} has a wildcard")
        return _authenticated_matcher({"exact": mesh.spiffe_id(namespace or self.namespace, name)})


def _join_with_and(side: str, parts: list[Json]) -> Json:
    """Join RBAC conditions with AND; `side` is `ids` for principals and `rules` for permissions."""
    parts = [each for each in parts if each != _ANY] or [_ANY]
    return parts[0] if len(parts) == 1 else {f"and_{side}": {side: parts}}


def _join_with_or(side: str, parts: list[Json]) -> Json:
    return {f"or_{side}": {side: parts}} if parts[1:] else parts[0] if parts else _ANY


def _include_exclude_matchers(
    side: str, matcher: Callable[[str], Json], values: list[str] | None, others: list[str] | None
) -> Iterator[Json]:
    if values:
        yield _join_with_or(side, [matcher(each) for each in values])
    if others:
        yield {f"not_{side[:-1]}": _join_with_or(side, [matcher(each) for each in others])}


def _string_matcher(value: str, before: str = "") -> Json:
    if value == "*":
        return {"safe_regex": {"regex": ".+"}}
    if value.startswith("*"):
        return {"suffix": value[1:]}
    return {"prefix": before + value[:-1]} if value.endswith("*") else {"exact": before + value}


def _authenticated_matcher(name: Json) -> Json:
    return {"authenticated": {"principal_name": name}}


def _principal_matcher(value: str) -> Json:
    if value.startswith("spiffe://"):
        raise ValueError(f"principals: write {value!r} without spiffe://")
    return _authenticated_matcher(_string_matcher(value, "spiffe://"))


def _namespace_matcher(value: str) -> Json:
    if not re.fullmatch("[-a-z0-9*]{1,64}", value):
        raise ValueError(f"namespaces: {value[:80]!r} is not the name of a namespace")
    name = value.replace("*", "[^/]*")
    return _authenticated_matcher({"safe_regex": {"regex": f"spiffe://[^/]+/ns/{name}/sa/.+"}})


def _cidr_matcher(key: str, value: str) -> Json:
    block = ip_network(value, strict=False)
    if "%" in value:
        raise ValueError(f"{value!r} has a zone")
    return {key: {"address_prefix": str(block.network_address), "prefix_len": block.prefixlen}}


def _port_matcher(value: str) -> Json:
    if not re.fullmatch("[0-9]{1,5}", value) or not 0 < int(value) < 65536:
        raise ValueError(f"{value[:20]!r} is not a port number")
    return {"destination_port": int(value)}


def _header_matcher(name: str, value: str, *, ignore_case: bool = False) -> Json:
    if value == "*":  # also an empty one
        return {"header": {"name": name, "present_match": True}}
    return {
        "header": {
            "name": name,
            "string_match": _string_matcher(value) | {"ignore_case": ignore_case},
        }
    }


_CONDITIONS: Final[Mapping[str, Callable[[str], Json]]] = {
    "source.ip": partial(_cidr_matcher, "direct_remote_ip"),
    "source.namespace": _namespace_matcher,
    "source.principal": _principal_matcher,
    "destination.ip": partial(_cidr_matcher, "destination_ip"),
    "destination.port": _port_matcher,
}
