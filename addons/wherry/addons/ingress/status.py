"""Derives statuses, Events and Service ports from the ingress controller's plan. Pure."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Final

import msgspec

from wherry.addons.ingress.cluster_view import NAME, NAMESPACE
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.addons.ingress.gateways import sharing
from wherry.addons.ingress.gateways.features import SUPPORTED_FEATURES
from wherry.addons.ingress.gateways.ingress_classes import class_name, sharing_classes
from wherry.addons.ingress.gateways.listener import ConditionProblem, ListenerState
from wherry.addons.ingress.gateways.own_address import OwnAddress
from wherry.addons.ingress.gateways.services import address_problem
from wherry.addons.ingress.gateways.translation import GatewayState
from wherry.addons.ingress.routes.attachment import RouteState
from wherry.addons.ingress.routing_table import STANDARD_PORTS, Entry, Port
from wherry.addons.ingress.routing_table_builder import RoutingPlan
from wherry.addons.ingress.views import CONTROLLER
from wherry.api import Json
from wherry.api.conditions import transition_time
from wherry.api.gateway import BACKEND_TLS_POLICY, GATEWAY, GATEWAY_CLASS, GROUP, Object
from wherry.api.kinds import CONFIG_MAP, INGRESS, INGRESS_CLASS, SERVICE, Kind
from wherry.api.objects import Service
from wherry.api.objects.service import ServicePort
from wherry.api.objects.view import null_free
from wherry.control.framework import Emit, Patch
from wherry.control.guarded import patch, patch_status, warning

_PORT_PREFIX: Final = "gateway-"
_MAX_EVENTS: Final = 10
"""The most Events for one Ingress, so that those of other objects are not dropped from the
queue."""
_TRUE_OR_ABSENT: Final = ("Conflicted", "PartiallyInvalid", sharing.CONDITION)
_NO_ADDRESS: Final = ConditionProblem(
    "AddressNotAssigned", f"Service {NAMESPACE}/{NAME} has no address"
)
_NO_PARAMETERS: Final = ConditionProblem(
    "InvalidParameters", "parametersRef is not supported; remove spec.parametersRef"
)


@dataclass(frozen=True)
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
            closed = [each for each in route.parents.values() if each and each.reason == "Closed"]
            if problem := self._refused_entry_problem("Rejected", *route.rules) or next(
                iter(closed), None
            ):
                yield warning(route.kind, route.route.metadata, problem.reason, problem.message)
            if route.ignored:
                yield warning(
                    route.kind, route.route.metadata, "IgnoredAnnotation", "; ".join(route.ignored)
                )
        for state in self.plan.gateways:
            yield from (
                warning(GATEWAY, state.gateway.metadata, *e) for e in self._gateway_warnings(state)
            )
        yield from self._ingress_class_warnings()
        for kind, meta, why in {(e.kind, e.meta.key): e[:3] for e in self.plan.unserved}.values():
            text = f"{why}; its paths answer 503, or an open route would serve them"
            yield warning(kind, meta, "Closed", text)

    def _gateway_warnings(self, state: GatewayState) -> Iterator[tuple[str, str]]:
        meta = state.gateway.metadata
        entries: list[Entry] = [one.port for one in state.listeners]
        entries += (e for one in state.listeners for e in one.certificates)
        if problem := self._refused_entry_problem("Rejected", *entries):
            yield problem.reason, problem.message
        if exposure := self._exposures.get(meta.key):
            yield sharing.AT_SHARED_WITH_OTHERS, f"{exposure}; {sharing.HOW_TO_PART}"
        if state.why_closed:
            yield "InvalidAnnotation", f"{state.why_closed}; until then its routes answer 503"
        elif any(key.startswith(PREFIX) for key in meta.annotations):
            yield "IgnoredAnnotation", f"{PREFIX}* has no effect on a Gateway; annotate its routes"

    @cached_property
    def _exposures(self) -> dict[str, str]:
        """What sharing exposes, by the key of each Gateway; tenants have no other choice."""
        sharers = [
            state.gateway.metadata
            for state in self.plan.gateways
            if state.why_own == ""
            and not state.is_fenced
            and any(each.can_serve for each in state.listeners)
        ]
        return dict.fromkeys(
            (each.key for each in sharers), sharing.describe_exposure(GATEWAY, sharers)
        )

    def _ingress_class_warnings(self) -> Iterator[Emit]:
        plan = self.plan
        sharers = sharing_classes(plan.ingress_classes, (each.ingress for each in plan.ingresses))
        if exposure := sharing.describe_exposure(INGRESS_CLASS, sharers):
            text = f"{exposure}; {sharing.HOW_TO_PART}"
            yield from (
                warning(INGRESS_CLASS, meta, sharing.AT_SHARED_WITH_OTHERS, text)
                for meta in sharers
            )
        for name, state in plan.ingress_classes.items():
            if state.invalid:
                yield warning(
                    INGRESS_CLASS,
                    state.meta,
                    "InvalidAnnotation",
                    f"{state.invalid}; its Ingresses are not served",
                )
            elif (
                state.address and state.address.service.status.conditions
            ):  # a load balancer has decided
                problem = self._address_problem(state.address)
                if problem and problem.reason != "Pending":
                    text = (
                        f"IngressClass {state.meta.name} needs its own address, because "
                        f"{state.why_own}: {problem.message}"
                    )
                    yield warning(INGRESS_CLASS, state.meta, problem.reason, text)
                    # The owner of an Ingress may not be allowed to read that Event.
                    yield from (
                        warning(INGRESS, each.ingress.metadata, problem.reason, text)
                        for each in plan.ingresses
                        if class_name(each.ingress) == name
                    )

    def _service_of(self, address: OwnAddress | None) -> Service:
        """Return the Service of an own address, or the shared Service if `address` is None.

        The result is an empty Service if the own address is not served.
        """
        if address is None:
            return self.plan.service
        return (
            address.service
            if address.ports and self.plan.addresses.is_separate(address)
            else Service()
        )

    def _address_problem(self, address: OwnAddress | None) -> ConditionProblem | None:
        if address is None:
            return None if self.plan.service.status.load_balancer.ingress else _NO_ADDRESS
        return address_problem(address, self.plan.addresses, self.plan.service)

    def status_patches(self) -> Iterator[Patch]:
        """Yield patches for outdated Ingress and Gateway API statuses and the Service's ports."""
        yield from self._service_port_patches()
        yield from self._ingress_status_patches()
        for each in self.plan.classes:
            problem = _NO_PARAMETERS if each.spec.parameters_ref else None
            conditions = self._updated_conditions(each, each.status, {"Accepted": problem})
            features = [{"name": name} for name in SUPPORTED_FEATURES]
            yield from _patch_if_changed(
                GATEWAY_CLASS, each, {"conditions": conditions, "supportedFeatures": features}
            )
        for gateway in self.plan.gateways:
            yield from _patch_if_changed(GATEWAY, gateway.gateway, self._gateway_status(gateway))
        for route in self.plan.routes:
            yield from _patch_if_changed(
                route.kind, route.route, {"parents": self._route_parent_statuses(route)}
            )
        yield from self._policy_status_patches()

    def _policy_status_patches(self) -> Iterator[Patch]:
        """Yield the status patches of the BackendTLSPolicies.

        A status has one entry for each Gateway that uses a target of the policy.
        """
        users = defaultdict[str, set[str]](set)
        for route in self.plan.routes if self.plan.policies else ():
            for service in route.services:
                users[service].update(key for key, _ in route.listeners)
        for state in self.plan.policies:
            old: list[Json] = state.policy.status.get("ancestors", [])
            own = [each for each in old if each["controllerName"] == CONTROLLER]
            others = [each for each in old if each not in own]
            new = []
            gateways = sorted({key for service, _ in state.targets for key in users[service]})
            for key in gateways[: 16 - len(others)]:  # the schema's limit
                namespace, name = key.split("/")
                ref = {"group": GROUP, "kind": GATEWAY.kind, "namespace": namespace, "name": name}
                before = next((each for each in own if each["ancestorRef"] == ref), {})
                verdicts = {"Accepted": state.unaccepted, "ResolvedRefs": state.unresolved}
                conditions = self._updated_conditions(state.policy, before, verdicts)
                new.append(
                    {"ancestorRef": ref, "controllerName": CONTROLLER, "conditions": conditions}
                )
            if new != own:
                yield patch_status(
                    BACKEND_TLS_POLICY, state.policy.metadata, {"ancestors": others + new}
                )

    def _service_port_patches(self) -> Iterator[Patch]:
        """Yield a patch that gives the ingress Service one port for each Gateway listener port.

        Ports that others have added to the Service stay. Node ports go if the Service is to have
        none, since the API server keeps those that it has once allocated.
        """
        service = self.plan.service
        ports = {e for e in self.plan.table if isinstance(e, Port) and e not in self.refused}
        numbers = {
            each.number for each in ports.difference(STANDARD_PORTS) if not each.service_port
        }
        kept = [
            p
            for p in service.spec.ports
            if p.port in numbers or not p.name.startswith(_PORT_PREFIX)
        ]
        if service.spec.allocate_load_balancer_node_ports is False:
            kept = [msgspec.structs.replace(each, node_port=0) for each in kept]
        missing = sorted(numbers - {each.port for each in kept})
        desired = kept + [ServicePort(name=f"{_PORT_PREFIX}{n}", port=n) for n in missing]
        if service.metadata.name and desired != service.spec.ports:
            value = {"ports": null_free(msgspec.to_builtins(desired))}
            yield patch(SERVICE, service.metadata, {"spec": value})

    def _ingress_status_patches(self) -> Iterator[Patch]:
        by_class = {
            name: _ingress_addresses(self._service_of(each.address)) if each.ports else []
            for name, each in self.plan.ingress_classes.items()
        }
        for ingress in (each.ingress for each in self.plan.ingresses):
            addresses = by_class[class_name(ingress)]
            if ingress.status.get("loadBalancer", {}).get("ingress", []) != addresses:
                yield patch_status(
                    INGRESS, ingress.metadata, {"loadBalancer": {"ingress": addresses or None}}
                )
        ours = list(
            map(_ingress_addresses, [self.plan.service, *self.plan.addresses.services.values()])
        )
        for ingress in self.plan.classless:
            if (listed := ingress.status.get("loadBalancer", {}).get("ingress")) and listed in ours:
                yield patch_status(INGRESS, ingress.metadata, {"loadBalancer": {"ingress": None}})

    def _gateway_status(self, state: GatewayState) -> Json:
        gateway = state.gateway
        service = self._service_of(state.address)
        addresses = [
            {"type": "IPAddress" if each.ip else "Hostname", "value": each.ip or each.hostname}
            for each in service.status.load_balancer.ingress[:16]  # the schema's limit
        ]
        old = {each["name"]: each for each in gateway.status.get("listeners", ())}
        problems = {
            each.spec.name: self._listener_problems(each, service) for each in state.listeners
        }
        broken = [name for name, found in problems.items() if found["Programmed"]]
        invalid = ConditionProblem("ListenersNotValid", f"see the listeners {', '.join(broken)}")
        unaccepted = state.unaccepted or (invalid if broken else None)
        serving = len(broken) < len(problems)
        unprogrammed = (
            self._address_problem(state.address)
            if serving
            else _unprogrammed_by(state.unaccepted or invalid)
        )
        verdicts = {
            "Accepted": unaccepted,
            "Programmed": unprogrammed,
            sharing.CONDITION: self._place(state),
        }
        return {
            "addresses": addresses if serving else [],
            "conditions": self._updated_conditions(
                gateway, gateway.status, verdicts, "Accepted" if serving else ""
            ),
            "listeners": [
                {
                    "name": each.spec.name,
                    "attachedRoutes": len(each.routes),
                    "supportedKinds": [
                        {"group": GROUP, "kind": kind.kind}
                        for kind in each.route_kinds
                        if not problems[each.spec.name]["Conflicted"]
                    ],
                    "conditions": self._updated_conditions(
                        gateway, old.get(each.spec.name, {}), problems[each.spec.name]
                    ),
                }
                for each in state.listeners
            ],
        }

    def _place(self, state: GatewayState) -> ConditionProblem | None:
        """Return reason and message of the condition from which `placement.py` reads the place."""
        if state.why_own != "":
            return ConditionProblem(sharing.AT_OWN, state.why_own or "") if state.address else None
        if exposure := self._exposures.get(state.gateway.metadata.key):
            return ConditionProblem(sharing.AT_SHARED_WITH_OTHERS, exposure)
        return ConditionProblem(sharing.AT_SHARED, "")

    def _listener_problems(
        self, state: ListenerState, service: Service
    ) -> dict[str, ConditionProblem | None]:
        unaccepted = state.unaccepted or self._port_problem(state.port, service)
        rejected = self._refused_entry_problem("InvalidCertificateRef", *state.certificates)
        cause = unaccepted or rejected or (None if state.can_serve else state.unresolved)
        conflict = unaccepted is not None and unaccepted.reason == "ProtocolConflict"
        return {
            "Accepted": unaccepted,
            "Conflicted": unaccepted if conflict else None,
            "ResolvedRefs": state.unresolved or rejected,
            "Programmed": _unprogrammed_by(cause) if cause else None,
        }

    def _port_problem(self, port: Port, service: Service) -> ConditionProblem | None:
        for address in service.status.load_balancer.ingress:
            for each in address.ports:
                if each.error and each.port == port.public_number:
                    return ConditionProblem(
                        "PortUnavailable", f"Service {service.metadata.key}: {each.error}"
                    )
        return self._refused_entry_problem("PortUnavailable", port)

    def _refused_entry_problem(self, reason: str, *entries: Entry) -> ConditionProblem | None:
        return next(
            (ConditionProblem(reason, self.refused[e]) for e in entries if e in self.refused), None
        )

    def _route_parent_statuses(self, state: RouteState) -> list[Json]:
        """Return a route's new `status.parents`, keeping other controllers' entries."""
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
            if problem is None and kind in _TRUE_OR_ABSENT:
                found.pop(kind, None)
                continue
            status = str(problem is None or kind in (*_TRUE_OR_ABSENT, true_anyway))
            found[kind] = {
                "type": kind,
                "status": status,
                "reason": problem.reason if problem else kind,
                "message": problem.message if problem else "",
                "observedGeneration": of.metadata.generation,
                "lastTransitionTime": transition_time(found.get(kind), status, self.now),
            }
        return list(found.values())


def _unprogrammed_by(cause: ConditionProblem) -> ConditionProblem:
    return ConditionProblem("Pending" if cause.reason == "Pending" else "Invalid", cause.message)


def _ingress_addresses(service: Service) -> list[Json]:
    given = service.status.load_balancer.ingress
    return [{"ip": each.ip} if each.ip else {"hostname": each.hostname} for each in given]


def _patch_if_changed(kind: Kind, of: Object, lists: Json) -> Iterator[Patch]:
    if any(of.status.get(name, []) != value for name, value in lists.items()):
        yield patch_status(kind, of.metadata, lists)
