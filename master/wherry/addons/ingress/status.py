"""Derives statuses, Events and Service ports from the ingress controller's plan. Pure."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec

from wherry.addons.ingress.cluster_view import NAME, NAMESPACE
from wherry.addons.ingress.gateway import ConditionProblem, GatewayState, ListenerState
from wherry.addons.ingress.routes.http_route import RouteState
from wherry.addons.ingress.routing_table import STANDARD_PORTS, Entry, Port
from wherry.addons.ingress.routing_table_builder import RoutingPlan
from wherry.addons.ingress.views import CONTROLLER
from wherry.api import Json
from wherry.api.conditions import transition_time
from wherry.api.gateway import GATEWAY, GATEWAY_CLASS, GROUP, HTTP_ROUTE, Object
from wherry.api.kinds import CONFIG_MAP, INGRESS, SERVICE, Kind
from wherry.api.objects.service import ServicePort
from wherry.api.objects.view import null_free
from wherry.control.framework import Emit, Patch
from wherry.control.guarded import patch, patch_status, warning

_PORT_PREFIX: Final = "gateway-"
_MAX_EVENTS: Final = 10
"""The most Events for one Ingress, so that those of other objects are not dropped from the
queue."""
_HTTP_ROUTE: Final = {"group": GROUP, "kind": HTTP_ROUTE.kind}
_TRUE_IF_WRONG: Final = ("Conflicted", "PartiallyInvalid")
_NO_ADDRESS: Final = ConditionProblem(
    "AddressNotAssigned", f"Service {NAMESPACE}/{NAME} has no address"
)
_NO_PARAMETERS: Final = ConditionProblem("InvalidParameters", "parametersRef is not supported")


@dataclass(frozen=True, slots=True)
class ServedPlan:
    """A routing plan that HAProxy serves as of `now`, minus the `refused` entries.

    Its methods yield the resulting status patches and Events.
    """

    plan: RoutingPlan
    refused: Mapping[Entry, str]
    now: float

    def warning_events(self) -> Iterator[Emit]:
        """Yield warning Events for Ingresses, the ConfigMap, and refused routes and Gateways."""
        if invalid := "; ".join(self.plan.invalid_settings):
            yield warning(CONFIG_MAP, self.plan.settings.metadata, "InvalidSetting", invalid)
        for each in self.plan.ingresses:
            entries: list[Entry] = [*each.certificates, *each.rules]
            refusals = [("Rejected", self.refused[e]) for e in entries if e in self.refused]
            for reason, message in list(dict.fromkeys((*refusals, *each.warnings)))[:_MAX_EVENTS]:
                yield warning(INGRESS, each.ingress.metadata, reason, message)
        for route in self.plan.routes:
            if problem := self._refused_entry_problem("Rejected", *route.rules):
                yield warning(HTTP_ROUTE, route.route.metadata, problem.reason, problem.message)
        for state in self.plan.gateways:
            entries = [one.port for one in state.listeners]
            entries += (e for one in state.listeners for e in one.certificates)
            if problem := self._refused_entry_problem("Rejected", *entries):
                yield warning(GATEWAY, state.gateway.metadata, problem.reason, problem.message)

    def status_patches(self) -> Iterator[Patch]:
        """Yield patches for outdated Ingress and Gateway API statuses and the Service's ports."""
        yield from self._service_port_patches()
        yield from self._ingress_status_patches()
        for each in self.plan.classes:
            problem = _NO_PARAMETERS if each.spec.parameters_ref else None
            conditions = self._updated_conditions(each, each.status, {"Accepted": problem})
            yield from _patch_if_changed(GATEWAY_CLASS, each, {"conditions": conditions})
        for gateway in self.plan.gateways:
            yield from _patch_if_changed(GATEWAY, gateway.gateway, self._gateway_status(gateway))
        for route in self.plan.routes:
            yield from _patch_if_changed(
                HTTP_ROUTE, route.route, {"parents": self._route_parent_statuses(route)}
            )

    def _service_port_patches(self) -> Iterator[Patch]:
        """Yield a patch that gives the ingress Service one port for each Gateway listener port.

        Ports that others have added to the Service stay.
        """
        service = self.plan.service
        ports = {e for e in self.plan.table if isinstance(e, Port) and e not in self.refused}
        numbers = {each.number for each in ports.difference(STANDARD_PORTS)}
        kept = [
            p
            for p in service.spec.ports
            if p.port in numbers or not p.name.startswith(_PORT_PREFIX)
        ]
        missing = sorted(numbers - {each.port for each in kept})
        desired = kept + [ServicePort(name=f"{_PORT_PREFIX}{n}", port=n) for n in missing]
        if service.metadata.name and desired != service.spec.ports:
            value = {"ports": null_free(msgspec.to_builtins(desired))}
            yield patch(SERVICE, service.metadata, {"spec": value})

    def _ingress_status_patches(self) -> Iterator[Patch]:
        addresses = [
            {"ip": each.ip} if each.ip else {"hostname": each.hostname}
            for each in self.plan.service.status.load_balancer.ingress
        ]
        desired = {"loadBalancer": {"ingress": addresses or None}}
        for ingress in (each.ingress for each in self.plan.ingresses):
            if ingress.status.get("loadBalancer", {}).get("ingress", []) != addresses:
                yield patch_status(INGRESS, ingress.metadata, desired)
        for ingress in self.plan.classless:
            if ingress.status == desired:
                yield patch_status(INGRESS, ingress.metadata, {"loadBalancer": {"ingress": None}})

    def _gateway_status(self, state: GatewayState) -> Json:
        gateway = state.gateway
        addresses = [
            {"type": "IPAddress" if each.ip else "Hostname", "value": each.ip or each.hostname}
            for each in self.plan.service.status.load_balancer.ingress[:16]  # the schema's limit
        ]
        old = {each["name"]: each for each in gateway.status.get("listeners", ())}
        problems = {each.spec.name: self._listener_problems(each) for each in state.listeners}
        broken = [name for name, found in problems.items() if found["Programmed"]]
        invalid = ConditionProblem("ListenersNotValid", f"see the listeners {', '.join(broken)}")
        unaccepted = state.unaccepted or (invalid if broken else None)
        serving = len(broken) < len(problems)
        pending = None if addresses else _NO_ADDRESS
        unprogrammed = pending if serving else ConditionProblem("Invalid", invalid.message)
        verdicts = {"Accepted": unaccepted, "Programmed": unprogrammed}
        return {
            "addresses": addresses if serving else [],
            "conditions": self._updated_conditions(
                gateway, gateway.status, verdicts, "Accepted" if serving else ""
            ),
            "listeners": [
                {
                    "name": each.spec.name,
                    "attachedRoutes": len(each.routes),
                    "supportedKinds": [_HTTP_ROUTE] if each.allows_http_routes else [],
                    "conditions": self._updated_conditions(
                        gateway, old.get(each.spec.name, {}), problems[each.spec.name]
                    ),
                }
                for each in state.listeners
            ],
        }

    def _listener_problems(self, state: ListenerState) -> dict[str, ConditionProblem | None]:
        unaccepted = state.unaccepted or self._port_problem(state.port)
        rejected = self._refused_entry_problem("InvalidCertificateRef", *state.certificates)
        cause = unaccepted or rejected or (None if state.can_serve else state.unresolved)
        conflict = unaccepted is not None and unaccepted.reason == "ProtocolConflict"
        return {
            "Accepted": unaccepted,
            "Conflicted": unaccepted if conflict else None,
            "ResolvedRefs": state.unresolved or rejected,
            "Programmed": ConditionProblem("Invalid", cause.message) if cause else None,
        }

    def _port_problem(self, port: Port) -> ConditionProblem | None:
        for address in self.plan.service.status.load_balancer.ingress:
            for each in address.ports:
                if each.error and each.port == port.number:
                    return ConditionProblem(
                        "PortUnavailable", f"Service {NAMESPACE}/{NAME}: {each.error}"
                    )
        return self._refused_entry_problem("PortUnavailable", port)

    def _refused_entry_problem(self, reason: str, *entries: Entry) -> ConditionProblem | None:
        return next(
            (ConditionProblem(reason, self.refused[e]) for e in entries if e in self.refused), None
        )

    def _route_parent_statuses(self, state: RouteState) -> list[Json]:
        """Return an HTTPRoute's new `status.parents`, keeping other controllers' entries."""
        refused = {
            at: self.refused[rule] for rule, at in state.rules.items() if rule in self.refused
        }
        invalid = sorted((state.invalid | refused).items())
        dropped = "; ".join(f"Dropped Rule {index}: {why}" for index, why in invalid)
        unsupported = ConditionProblem("UnsupportedValue", dropped) if invalid else None
        partly = 0 < len(invalid) < len(state.route.spec.rules)
        old: list[Json] = state.route.status.get("parents", [])
        own = [each for each in old if each["controllerName"] == CONTROLLER]
        new = []
        for ref, problem in state.parents.items():
            parent = msgspec.to_builtins(ref)
            verdicts = {
                "Accepted": problem or (None if partly else unsupported),
                "ResolvedRefs": state.unresolved,
                "PartiallyInvalid": unsupported if partly and not problem else None,
            }
            before = next((each for each in own if each["parentRef"] == parent), {})
            conditions = self._updated_conditions(state.route, before, verdicts)
            new.append(
                {"parentRef": parent, "controllerName": CONTROLLER, "conditions": conditions}
            )
        return old if new == own else [each for each in old if each not in own] + new

    def _updated_conditions(
        self,
        of: Object,
        old: Json,
        verdicts: Mapping[str, ConditionProblem | None],
        true_anyway: str = "",
    ) -> list[Json]:
        """Return the conditions in `old`, updated by `verdicts` (type to problem, None if fine).

        The condition of type `true_anyway` is True even with a problem. `lastTransitionTime`
        changes only with a condition's status.
        """
        found = {each["type"]: each for each in old.get("conditions", ())}
        for kind, problem in verdicts.items():
            if problem is None and kind in _TRUE_IF_WRONG:
                found.pop(kind, None)
                continue
            status = str(problem is None or kind in (*_TRUE_IF_WRONG, true_anyway))
            found[kind] = {
                "type": kind,
                "status": status,
                "reason": problem.reason if problem else kind,
                "message": problem.message if problem else "",
                "observedGeneration": of.metadata.generation,
                "lastTransitionTime": transition_time(found.get(kind), status, self.now),
            }
        return list(found.values())


def _patch_if_changed(kind: Kind, of: Object, lists: Json) -> Iterator[Patch]:
    if any(of.status.get(name, []) != value for name, value in lists.items()):
        yield patch_status(kind, of.metadata, lists)
