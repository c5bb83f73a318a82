"""Translates Gateways into ports and certificates, each at the address of `placement.py`. Pure.

A port speaks the protocol of the oldest listener on it. At the shared address, 80 is always HTTP
and 443 HTTPS.
"""

import re
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

import msgspec

from wherry.addons.ingress.cluster_view import (
    IngressClusterView,
    oldest_first,
    without_balancer_keys,
)
from wherry.addons.ingress.gateways import sharing
from wherry.addons.ingress.gateways.listener import (
    ROUTE_KINDS,
    ConditionProblem,
    ListenerState,
    add_certificates,
    public_port,
    route_kinds_problem,
)
from wherry.addons.ingress.gateways.own_address import OwnAddress, OwnAddresses, service_name
from wherry.addons.ingress.gateways.placement import Placement, is_annotated_shared
from wherry.addons.ingress.namespace_budget import MAX_PORTS, NamespaceBudget
from wherry.addons.ingress.protection.keys import why_closed_by
from wherry.addons.ingress.routing_table import HTTP, HTTPS, STANDARD_PORTS, STATUS_PORT, Port
from wherry.addons.ingress.views import CONTROLLER
from wherry.api.gateway import GATEWAY, Gateway
from wherry.api.objects import ObjectMeta
from wherry.api.objects.acme import ISSUER_ANNOTATION

_RESERVED_KEYS: Final = {
    "labels": re.compile(r"(?!app\.kubernetes\.io/)([^/]*\.)?(wherry|kubernetes|k8s)\.io/"),
    "annotations": re.compile(r"([^/]*\.)?wherry\.io/"),
}
"""The Service is in kube-system, and the cluster's own controllers act on such keys."""
_FOREIGN_REQUESTS: Final = (
    "lbipam.cilium.io/ips",
    "io.cilium/lb-ipam-ips",
    "kube-vip.io/loadbalancerIPs",
)
"""Annotations that ask other load balancers for addresses. A router may still forward to those."""
_TOO_MANY_PORTS: Final = ConditionProblem(
    "PortUnavailable", f"a namespace may open {MAX_PORTS} ports"
)
_SETTLING: Final = ConditionProblem("Pending", sharing.SETTLING)
_MOVE: Final = (
    f"the annotation {sharing.ANNOTATION}={sharing.OWN} moves the Gateway to its own address"
)


@dataclass(slots=True)
class GatewayState:
    """A Gateway that this controller handles.

    Attributes:
        why_own: Why it needs its own address; "" at the shared one, None if it has no place yet.
        address: Its own address, if it may have one.
        why_closed: Names a key that asks for a protection; its routes then answer 503.
    """

    gateway: Gateway
    unaccepted: ConditionProblem | None
    listeners: list[ListenerState]
    is_fenced: bool
    why_own: str | None = None
    address: OwnAddress | None = None
    why_closed: str = ""


def find_gateways(cluster: IngressClusterView, addresses: OwnAddresses) -> dict[str, GatewayState]:
    """Return this controller's Gateways by key, the oldest first, without addresses and ports."""
    found = {}
    for gateway in oldest_first(cluster.gateways.values()):
        of_class = cluster.gateway_classes.get(gateway.spec.gateway_class_name)
        if of_class is None:
            if addresses.is_recorded(GATEWAY, gateway.metadata):
                # It keeps its address until the class returns.
                addresses.add(GATEWAY, gateway.metadata)
        elif of_class.spec.controller_name == CONTROLLER:
            found[gateway.metadata.key] = GatewayState(
                gateway,
                _gateway_problem(gateway, class_parameters=bool(of_class.spec.parameters_ref)),
                [ListenerState(spec, public_port(spec)) for spec in gateway.spec.listeners],
                cluster.is_fenced(gateway.metadata.namespace),
                why_closed=cluster.why_all_closed or _why_closed(gateway, of_class.metadata),
            )
    return found


def _why_closed(gateway: Gateway, of_class: ObjectMeta) -> str:
    name = f"{GATEWAY.kind} {gateway.metadata.key}"
    given = gateway.spec.infrastructure.get("annotations")
    notes = without_balancer_keys(given if isinstance(given, dict) else {})
    for each in gateway.spec.listeners:
        notes |= each.tls.options
    texts = {key: str(value) for key, value in notes.items()} | gateway.metadata.annotations
    return why_closed_by(name, texts) or why_closed_by(
        f"GatewayClass {of_class.name}", of_class.annotations
    )


def translate_gateways(
    found: Mapping[str, GatewayState],
    placement: Placement,
    cluster: IngressClusterView,
    addresses: OwnAddresses,
) -> None:
    """Give the Gateways their addresses, ports and certificates; add theirs to `addresses`."""
    ports = _PortClaims(cluster, addresses)
    budgets = defaultdict[str, NamespaceBudget](NamespaceBudget)
    for key, state in found.items():
        state.why_own = placement.gateways[key]
        _assign_address(state, addresses)
        budget = budgets[state.gateway.metadata.namespace]
        ports.claim_all(state, budget)
        for each in state.listeners:
            each.unresolved = add_certificates(
                each, state.gateway, cluster, budget
            ) or route_kinds_problem(each.spec)


def _gateway_problem(gateway: Gateway, *, class_parameters: bool) -> ConditionProblem | None:
    spec = gateway.spec
    if class_parameters:
        return ConditionProblem(
            "InvalidParameters",
            "parametersRef is not supported; remove spec.parametersRef from GatewayClass "
            f"{spec.gateway_class_name}",
        )
    if spec.infrastructure.get("parametersRef"):
        return ConditionProblem(
            "InvalidParameters",
            "parametersRef is not supported; remove spec.infrastructure.parametersRef. If its "
            "object set the address, use spec.addresses; "
            "for the Service's labels and annotations, use spec.infrastructure",
        )
    for field, reserved in _RESERVED_KEYS.items():
        try:  # the definition of earlier releases took any value
            given = msgspec.convert(spec.infrastructure.get(field, {}), dict[str, str])
        except msgspec.ValidationError as error:
            return ConditionProblem("InvalidParameters", f"infrastructure.{field}: {error}")
        if key := next(filter(reserved.match, given), ""):
            return ConditionProblem(
                "InvalidParameters", f"infrastructure.{field}: {key[:80]} is reserved"
            )
    try:
        _requested_addresses(gateway)
    except ValueError as error:
        return ConditionProblem("UnsupportedAddress", str(error))
    if spec.tls or any(each.tls.frontend_validation for each in spec.listeners):
        return ConditionProblem("Invalid", "client certificates are not supported")
    return None


def _requested_addresses(gateway: Gateway) -> tuple[str, ...]:
    if any(each.type != "IPAddress" for each in gateway.spec.addresses):
        raise ValueError("spec.addresses supports only the type IPAddress")
    given = [sharing.parse_ip(each.value) for each in gateway.spec.addresses if each.value]
    given += sharing.annotated_addresses(gateway.metadata)
    if not given:
        notes = gateway.spec.infrastructure.get("annotations", {})
        texts = (
            each.strip() for key in _FOREIGN_REQUESTS for each in notes.get(key, "").split(",")
        )
        given = [sharing.parse_ip(each) for each in texts if each.strip("0.:")]  # zeros mean DHCP
    return tuple(dict.fromkeys(given))


def _assign_address(state: GatewayState, addresses: OwnAddresses) -> None:
    gateway = state.gateway
    meta = state.gateway.metadata
    if state.why_own is None:
        state.unaccepted = state.unaccepted or _SETTLING
    elif state.why_own == "":
        addresses.released.add(service_name(GATEWAY, meta))
    elif state.why_own and state.is_fenced:
        state.unaccepted = state.unaccepted or ConditionProblem(
            "UnsupportedAddress",
            f"it needs its own address, because {state.why_own}, and a fenced namespace gets none; "
            f"an administrator can annotate namespace {meta.namespace} with "
            f"{sharing.ANNOTATION}={sharing.SHARED}",
        )
    elif state.why_own:
        state.address = address = addresses.add(GATEWAY, meta)
        if not state.unaccepted:
            address.requested = _requested_addresses(gateway)
            address.labels = gateway.spec.infrastructure.get("labels", {})
            address.annotations = gateway.spec.infrastructure.get("annotations", {})


class _PortClaims:
    """Gives listeners their ports of HAProxy, or says why they get none."""

    def __init__(self, cluster: IngressClusterView, addresses: OwnAddresses) -> None:
        self._cluster = cluster
        self._addresses = addresses
        self._shared = {port.number: port for port in STANDARD_PORTS}

    def claim_all(self, state: GatewayState, budget: NamespaceBudget) -> None:
        modes = {(e.spec.port, e.port.tls) for e in state.listeners if e.port.stream == "TLS"}
        for each in state.listeners:
            if state.unaccepted:
                each.unaccepted = state.unaccepted
            elif each.spec.protocol not in ROUTE_KINDS:
                why = f"the protocols are {', '.join(ROUTE_KINDS)}"
                each.unaccepted = ConditionProblem("UnsupportedProtocol", why)
            elif each.port.stream == "TCP" and (
                each.spec.hostname or each.spec.tls.certificate_refs
            ):
                why = "a TCP listener cannot have hostname or tls; use protocol TLS"
                each.unaccepted = ConditionProblem("UnsupportedValue", why)
            elif each.port.stream == "TLS" and (each.spec.port, not each.port.tls) in modes:
                why = "one port cannot have both Terminate and Passthrough"
                each.unaccepted = ConditionProblem("ProtocolConflict", why)
            elif state.address:
                each.unaccepted = self._claim_own(each, state.address, budget)
            else:
                each.unaccepted = self._claim_shared(each.port, state, budget)
        if (
            state.address
            and state.address.ports
            and ISSUER_ANNOTATION in state.address.meta.annotations
        ):
            self._addresses.open_port(state.address, Port(HTTP, tls=False))  # for HTTP-01

    def _claim_own(
        self, listener: ListenerState, address: OwnAddress, budget: NamespaceBudget
    ) -> ConditionProblem | None:
        wanted = listener.port
        if not budget.admits_port(wanted.number, address.name):
            return _TOO_MANY_PORTS
        port = self._addresses.open_port(address, wanted)
        if port is None:
            return ConditionProblem("PortUnavailable", "HAProxy has no private port left")
        if (port.tls, port.stream) != (wanted.tls, wanted.stream):
            return ConditionProblem("ProtocolConflict", _describe_use(port))
        listener.port = port
        return None

    def _claim_shared(
        self, port: Port, state: GatewayState, budget: NamespaceBudget
    ) -> ConditionProblem | None:
        if port.stream and not is_annotated_shared(state.gateway, self._cluster):
            return ConditionProblem(
                "UnsupportedProtocol",
                f"{port.stream} at the shared address needs the annotation "
                f"{sharing.ANNOTATION}={sharing.SHARED}; {_MOVE}",
            )
        if state.is_fenced and port.number not in (HTTP, HTTPS):
            return ConditionProblem(
                "PortUnavailable", "a fenced namespace may use only the ports 80 and 443"
            )
        if port.number not in self._shared and not budget.admits_port(port.number):
            return _TOO_MANY_PORTS
        if port.number == STATUS_PORT or not self._addresses.claim_shared_port(port.number):
            use = (
                "HAProxy's /healthz and /metrics"
                if port.number == STATUS_PORT
                else "another address"
            )
            return ConditionProblem("PortUnavailable", f"port {port.number} is reserved for {use}")
        if (other := self._shared.setdefault(port.number, port)) != port:
            return ConditionProblem("ProtocolConflict", f"{_describe_use(other)}; {_MOVE}")
        return None


def _describe_use(port: Port) -> str:
    return (
        f"port {port.public_number} is used for {port.stream or ('HTTPS' if port.tls else 'HTTP')}"
    )
