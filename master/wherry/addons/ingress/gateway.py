"""Translates the listeners of Gateways into ports and certificates. Pure.

All Gateways share the controller's Service, and so its addresses. A port speaks the protocol of the
oldest listener on it; 80 is always HTTP and 443 HTTPS.
"""

from collections import defaultdict
from dataclasses import dataclass, field

from wherry.addons.ingress import input_validation, secret_parsing
from wherry.addons.ingress.cluster_view import IngressClusterView, oldest_first
from wherry.addons.ingress.namespace_budget import MAX_PORTS, NamespaceBudget
from wherry.addons.ingress.routing_table import STANDARD_PORTS, STATUS_PORT, Certificate, Port
from wherry.addons.ingress.views import CONTROLLER
from wherry.api.gateway import GATEWAY, HTTP_ROUTE, Gateway, Listener
from wherry.api.kinds import SECRET


@dataclass(frozen=True, slots=True)
class ConditionProblem:
    """Reason and message of a condition that reports something wrong."""

    reason: str
    message: str


@dataclass(slots=True)
class ListenerState:
    """A Gateway's listener with its problems, certificates and attached HTTPRoutes' keys."""

    spec: Listener
    unaccepted: ConditionProblem | None = None
    unresolved: ConditionProblem | None = None
    certificates: list[Certificate] = field(default_factory=list)
    routes: set[str] = field(default_factory=set)

    @property
    def port(self) -> Port:
        """Return the Gateway listener's port number, and whether that port uses TLS."""
        return Port(self.spec.port, self.spec.protocol == "HTTPS")

    @property
    def allows_http_routes(self) -> bool:
        """Tell whether the listener's protocol and `allowedRoutes.kinds` allow HTTPRoutes."""
        kinds = self.spec.allowed_routes.kinds
        allowed = not kinds or any(each.is_a(HTTP_ROUTE) for each in kinds)
        return allowed and self.spec.protocol in ("HTTP", "HTTPS")

    @property
    def can_serve(self) -> bool:
        """Tell whether the listener can serve: it is accepted, and has certificates if HTTPS."""
        return self.unaccepted is None and (bool(self.certificates) or not self.port.tls)


@dataclass(frozen=True, slots=True)
class GatewayState:
    """A Gateway that this controller handles: why it is not accepted (or None), and listeners."""

    gateway: Gateway
    unaccepted: ConditionProblem | None
    listeners: list[ListenerState]


def translate_gateways(cluster: IngressClusterView) -> dict[str, GatewayState]:
    """Return this controller's Gateways by key, the oldest first."""
    ports = {port.number: port for port in STANDARD_PORTS}
    found = {}
    budgets = defaultdict[str, NamespaceBudget](NamespaceBudget)
    for gateway in oldest_first(cluster.gateways.values()):
        of_class = cluster.gateway_classes.get(gateway.spec.gateway_class_name)
        if of_class is None or of_class.spec.controller_name != CONTROLLER:
            continue
        problem = _unsupported_gateway_problem(
            gateway, class_parameters=bool(of_class.spec.parameters_ref)
        )
        listeners = [ListenerState(spec) for spec in gateway.spec.listeners]
        fenced = cluster.is_fenced(gateway.metadata.namespace)
        budget = budgets[gateway.metadata.namespace]
        for each in listeners:
            each.unaccepted = problem or _claim_port(each, ports, budget, fenced=fenced)
            each.unresolved = _add_certificates(
                each, gateway, cluster, budget
            ) or _route_kinds_problem(each.spec)
        found[gateway.metadata.key] = GatewayState(gateway, problem, listeners)
    return found


def _unsupported_gateway_problem(
    gateway: Gateway, *, class_parameters: bool
) -> ConditionProblem | None:
    spec = gateway.spec
    if spec.addresses:
        return ConditionProblem(
            "UnsupportedAddress", "all Gateways share the addresses of one Service"
        )
    if class_parameters or spec.infrastructure:
        return ConditionProblem(
            "InvalidParameters", "parametersRef and infrastructure are not supported"
        )
    if spec.tls or any(each.tls.frontend_validation for each in spec.listeners):
        return ConditionProblem("Invalid", "client certificates are not supported")
    return None


def _claim_port(
    listener: ListenerState, ports: dict[int, Port], budget: NamespaceBudget, *, fenced: bool
) -> ConditionProblem | None:
    port = listener.port
    if listener.spec.protocol not in ("HTTP", "HTTPS"):
        return ConditionProblem("UnsupportedProtocol", "the protocols are HTTP and HTTPS")
    if port.number == STATUS_PORT:
        return ConditionProblem(
            "PortUnavailable", f"port {STATUS_PORT} is reserved for HAProxy's /healthz and /metrics"
        )
    if fenced and all(port.number != each.number for each in STANDARD_PORTS):
        return ConditionProblem(
            "PortUnavailable", "a fenced namespace may use only the ports 80 and 443"
        )
    if port.number not in ports and not budget.admits_port(port.number):
        return ConditionProblem("PortUnavailable", f"a namespace may open {MAX_PORTS} ports")
    if ports.setdefault(port.number, port) != port:
        other = "HTTP" if port.tls else "HTTPS"
        return ConditionProblem("ProtocolConflict", f"port {port.number} is used for {other}")
    return None


def _add_certificates(
    listener: ListenerState, gateway: Gateway, cluster: IngressClusterView, budget: NamespaceBudget
) -> ConditionProblem | None:
    """Load a listener's `certificateRefs` into it, all or none; return the problem, or None."""
    spec, meta = listener.spec, gateway.metadata
    if not listener.port.tls:
        return None
    found = []
    for ref in spec.tls.certificate_refs:
        if not ref.is_a(SECRET):
            return ConditionProblem("InvalidCertificateRef", f"{ref.name!r} is not a Secret")
        if not cluster.permits_reference(GATEWAY, meta.namespace, SECRET, ref):
            return ConditionProblem(
                "RefNotPermitted", f"no ReferenceGrant allows Secret {ref.name!r}"
            )
        try:
            pem = cluster.read_secret(
                ref.namespace or meta.namespace, ref.name, secret_parsing.parse_tls_secret
            )
            host = input_validation.validate_host(spec.hostname)
            found.append(Certificate(f"Gateway/{meta.key}", spec.port, host, pem))
            budget.charge_certificates(found[-1:])
        except ValueError as error:
            return ConditionProblem("InvalidCertificateRef", str(error))
    listener.certificates = found
    return (
        None if found else ConditionProblem("InvalidCertificateRef", "tls.certificateRefs is empty")
    )


def _route_kinds_problem(listener: Listener) -> ConditionProblem | None:
    if all(each.is_a(HTTP_ROUTE) for each in listener.allowed_routes.kinds):
        return None
    return ConditionProblem("InvalidRouteKinds", "only HTTPRoute is supported")
