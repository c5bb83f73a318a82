"""Tells the author of a route, a rule or a policy whether it acts, and why not. Pure.

Istio's kinds get the condition Accepted; an HTTPRoute gets Gateway API's conditions for each parent
that is a Service; the settings, which have no status, get an Event.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import msgspec

from wherry.addons.mesh import policy
from wherry.addons.mesh.objects import Objects, service_key, service_parents
from wherry.addons.mesh.routes import http_route, parts, table, virtual_service
from wherry.addons.mesh.routes.parts import Target, Translation
from wherry.addons.mesh.settings import options
from wherry.addons.mesh.views import (
    AUTHORIZATION_POLICY,
    DESTINATION_RULE,
    VIRTUAL_SERVICE,
    Config,
)
from wherry.api.conditions import transition_time
from wherry.api.gateway import HTTP_ROUTE, HttpRoute, Reference
from wherry.api.kinds import CONFIG_MAP, Kind
from wherry.control.framework import Emit, Json, Patch
from wherry.control.guarded import patch_status, warning

CONTROLLER: Final = "wherry.io/mesh"
_NOT_HTTP: Final = "has no such HTTP port; name the port http, or give it appProtocol: http"


class Verdict(NamedTuple):
    """A condition without its time."""

    type: str
    holds: bool
    reason: str
    message: str = ""


_ACCEPTED: Final = Verdict("Accepted", holds=True, reason="Accepted")


def _refused(reason: str, message: str) -> Verdict:
    return Verdict("Accepted", holds=False, reason=reason, message=message)


@dataclass(frozen=True, slots=True)
class Report:
    """The verdicts on one object, by parent; an object without parents has them under None."""

    kind: Kind
    view: Any
    verdicts: dict[Reference | None, list[Verdict]]

    def actions(self, now: float) -> list[Patch | Emit]:
        """Return the write that the object needs, if any. What other controllers wrote stays."""
        meta = self.view.metadata
        if self.kind == CONFIG_MAP:
            return [warning(self.kind, meta, v.reason, v.message) for v in self.verdicts[None]]
        old = self.view.status
        if self.kind != HTTP_ROUTE:
            new = self._conditions(old, self.verdicts[None], now)
            changed = new != old.get("conditions")
            return [patch_status(self.kind, meta, {"conditions": new})] if changed else []
        own = [each for each in old.get("parents", ()) if each["controllerName"] == CONTROLLER]
        new = []
        for ref, verdicts in self.verdicts.items():
            parent = msgspec.to_builtins(ref)
            earlier: Json = next((each for each in own if each["parentRef"] == parent), {})
            conditions = self._conditions(earlier, verdicts, now)
            new.append(
                {"parentRef": parent, "controllerName": CONTROLLER, "conditions": conditions}
            )
        others = [each for each in old.get("parents", ()) if each not in own]
        return [patch_status(self.kind, meta, {"parents": others + new})] if new != own else []

    def _conditions(self, old: Json, verdicts: list[Verdict], now: float) -> list[Json]:
        before = {each.get("type"): each for each in old.get("conditions", ())}
        return [
            {
                "type": each.type,
                "status": str(each.holds),
                "reason": each.reason,
                "message": each.message[:2000],
                "observedGeneration": self.view.metadata.generation,
                "lastTransitionTime": transition_time(before.get(each.type), str(each.holds), now),
            }
            for each in verdicts
        ]


def of_settings(objects: Objects) -> Report:
    """Judge the ConfigMap."""
    settings, found = options(objects), Translation()
    if settings.tracer:
        found.cluster(objects, Target(settings.collector, settings.collector_port))
    problems = [*settings.problems, *found.unresolved][:10]
    (view,) = objects.find("settings")
    return Report(CONFIG_MAP, view, {None: [_refused("InvalidSetting", each) for each in problems]})


def of_object(objects: Objects, view: Config | HttpRoute) -> Report:
    """Judge an HTTPRoute, or an object of Istio's kinds."""
    if isinstance(view, HttpRoute):
        parents = service_parents(view)
        return Report(
            HTTP_ROUTE, view, {ref: _parent(objects, view, ref, of) for ref, of in parents}
        )
    if view.kind not in (VIRTUAL_SERVICE, DESTINATION_RULE):
        verdict = _policy(objects, view)
    elif view.problem:
        verdict = _refused("Invalid", view.problem)
    else:
        verdict = next(_routing(objects, view), _ACCEPTED)
    return Report(view.kind, view, {None: [verdict]})


def _policy(objects: Objects, config: Config) -> Verdict:
    authorizes = config.kind == AUTHORIZATION_POLICY
    if authorizes and policy.is_dry_run(config):
        return _refused("DryRun", f"not enforced, as {policy.DRY_RUN} asks; nothing is logged")
    if config.problem and not authorizes:
        return _refused("Invalid", f"counts as STRICT: {config.problem}")
    if authorizes:
        try:
            policy.translate(config, http=True)
        except ValueError as error:
            return _refused("Invalid", f"denies all requests to the pods that it selects: {error}")
    elif not config.labels:
        first = objects.oldest_first(config.kind.kind, config.metadata.namespace)[0].metadata
        if first.name != config.metadata.name:
            return _refused("Conflicted", f"the older PeerAuthentication {first.name} holds")
    bare = objects.find("pods without sidecar", config.metadata.namespace)
    if names := [each.metadata.name for each in bare if each.has(config.labels)]:
        message = f"does not protect pods without a sidecar, such as {min(names)}"
        return _ACCEPTED._replace(reason="PodsWithoutSidecar", message=message)
    return _ACCEPTED


def _routing(objects: Objects, config: Config) -> Iterator[Verdict]:
    kind, meta = config.kind, config.metadata
    for host in config.spec.hosts if kind == VIRTUAL_SERVICE else [config.spec.host]:
        key = service_key(host, meta.namespace)
        service = objects.service(key)
        if why := _why_not_parent(objects, meta.namespace, key, routes=kind == VIRTUAL_SERVICE):
            yield _refused("NoMatchingHost", why)
        elif (first := objects.oldest_first(kind.kind, key)[0].metadata).name != meta.name:
            yield _refused("Conflicted", f"the older {kind.kind} {first.name} holds for {key}")
        elif kind == VIRTUAL_SERVICE and service:
            ports = [each.port for each in service.spec.ports if table.takes_routes(service, each)]
            if not ports:
                yield _refused("NoMatchingHost", f"Service {key} {_NOT_HTTP}")
            for found in (virtual_service.translate(objects, config, each) for each in ports):
                yield from (
                    _refused("Invalid", f"http[{n}]: {why}") for n, why in found.invalid.items()
                )
                yield from (_refused("DestinationNotFound", why) for why in found.unresolved)


def _why_not_parent(objects: Objects, namespace: str, key: str, *, routes: bool) -> str:
    if not key.startswith(f"{namespace}/"):
        return f"Service {key} is in another namespace; only its own can configure it"
    if (service := objects.service(key)) is None:
        return f"Service {key} is not found"
    why = table.why_no_listener(service) if routes else ""
    return why and f"Service {key} {why}"


def _parent(objects: Objects, route: HttpRoute, ref: Reference, key: str) -> list[Verdict]:
    found, service = http_route.translate(objects, route), objects.service(key)
    resolved = Verdict("ResolvedRefs", holds=True, reason="ResolvedRefs")
    if found.unresolved:
        resolved = resolved._replace(
            holds=False, reason="BackendNotFound", message=found.unresolved[0]
        )
    why = _why_not_parent(objects, route.metadata.namespace, key, routes=True)
    if why or service is None:
        return [_refused("NoMatchingParent", why), resolved]
    tcp = (each for each in service.spec.ports if each.port in parts.tcp_ports(service))
    ports = [each for each in tcp if table.attaches(ref, service, each)]
    if not ports:
        return [_refused("NoMatchingParent", f"Service {key} {_NOT_HTTP}"), resolved]
    others = objects.oldest_first(VIRTUAL_SERVICE.kind, key)
    if others and any(table.takes_routes(service, each) for each in ports):
        why = f"VirtualService {others[0].metadata.name} holds for {key}"
        return [_refused("Conflicted", why), resolved]
    dropped = "; ".join(f"Dropped Rule {n}: {why}" for n, why in sorted(found.invalid.items()))
    if not dropped:
        return [_ACCEPTED, resolved]
    unsupported = _refused("UnsupportedValue", dropped)
    if len(found.invalid) == len(route.spec.rules):
        return [unsupported, resolved]
    return [_ACCEPTED, resolved, unsupported._replace(type="PartiallyInvalid", holds=True)]
