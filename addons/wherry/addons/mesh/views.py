"""The fields of Istio's kinds that the mesh serves, and its view of pods. Pure.

These classes are the only list of those fields: `crds.py` makes the schemas and the
admission policy from them. Names and meanings are those of Istio's API reference.
"""

from typing import Annotated, Any, Final, Literal, Self

import msgspec
from msgspec import Meta

from wherry.api import mesh
from wherry.api.kinds import Kind
from wherry.api.objects import ObjectMeta, Pod, View

NETWORKING: Final = mesh.NETWORKING
SECURITY: Final = mesh.SECURITY
VIRTUAL_SERVICE: Final = mesh.VIRTUAL_SERVICE
DESTINATION_RULE: Final = mesh.DESTINATION_RULE
PEER_AUTHENTICATION: Final = mesh.PEER_AUTHENTICATION
AUTHORIZATION_POLICY: Final = mesh.AUTHORIZATION_POLICY
ROOT_NAMESPACE: Final = "istio-system"
"""The namespace whose policies apply to the whole mesh."""

_LABEL: Final = "[a-z0-9]([-a-z0-9]*[a-z0-9])?"
Name = Annotated[str, Meta(pattern=f"^{_LABEL}$", max_length=63)]
Host = Annotated[
    str,
    Meta(
        pattern=r"^[-a-z0-9]+([.][-a-z0-9]+[.]svc([.].+)?)?$",
        max_length=253,
        title="only Services are served, as NAME or NAME.NAMESPACE.svc.cluster.local; "
        "wildcards and hosts outside the cluster (ServiceEntry) are not",
    ),
]
Gateway = Annotated[
    str,
    Meta(
        pattern="^mesh$",
        max_length=253,
        title="Istio's Gateway is not served; for requests from outside, use an Ingress or "
        "Gateway API's Gateway and HTTPRoute (wherry up --enable ingress)",
    ),
]
Port = Annotated[int, Meta(ge=1, le=65535)]
Text = Annotated[str, Meta(pattern=r"^[^\x00\r\n]*$", max_length=4096)]
Duration = Annotated[str, Meta(pattern=r"^([0-9]{1,6}([.][0-9]{1,9})?(h|m|s|ms)){1,4}$")]
Value = Annotated[str, Meta(pattern=r"^[^\x00\r\n]+$", max_length=1024)]
Values = Annotated[list[Value], Meta(min_length=1)] | None
"""A list of values that may be absent but not empty: a template with an unset variable must not
match everybody."""
Ports = Annotated[list[Annotated[str, Meta(pattern="^[0-9]{1,5}$")]], Meta(min_length=1)] | None
Paths = (
    Annotated[list[Annotated[str, Meta(pattern=r"^[^{}\x00\r\n]+$")]], Meta(min_length=1)] | None
)
_RETRY_ON: Final = (
    "(5xx|gateway-error|reset|reset-before-request|connect-failure|retriable-4xx|refused-stream"
    "|retriable-status-codes|cancelled|deadline-exceeded|internal|resource-exhausted|unavailable"
    "|[1-5][0-9][0-9])"
)
CONDITION_KEY: Final = (
    r"^(request[.]headers\[[-_.A-Za-z0-9]+\]|source[.](ip|namespace|principal)"
    r"|destination[.](ip|port))$"
)


class StrictView(View, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The base of the views of Istio's specs, which refuse unknown fields when decoded."""


class NonEmptyView(StrictView, frozen=True, kw_only=True):
    """The base of the parts of Istio's specs in which at least one field must be set."""

    def __post_init__(self) -> None:
        if all(each is None for each in msgspec.structs.astuple(self)):
            raise ValueError("at least one field must be set")


class WorkloadSelector(StrictView, frozen=True, kw_only=True):
    """The pods that a policy is for; without labels, all of its namespace."""

    match_labels: dict[str, str] = {}


class MutualTls(StrictView, frozen=True, kw_only=True):
    """Whether a pod requires mutual TLS.

    STRICT refuses plain text, and PERMISSIVE accepts both. UNSET takes the mode of the wider scope.
    """

    mode: Literal["UNSET", "DISABLE", "PERMISSIVE", "STRICT"] = "UNSET"


class PeerAuthentication(StrictView, frozen=True, kw_only=True):
    """Whether pods accept connections without mutual TLS."""

    selector: WorkloadSelector = WorkloadSelector()
    mtls: MutualTls = MutualTls()
    port_level_mtls: dict[str, MutualTls] = {}

    def __post_init__(self) -> None:
        if self.port_level_mtls and not self.selector.match_labels:
            raise ValueError("portLevelMtls needs a selector")
        for port in self.port_level_mtls:
            if not (port.isascii() and port.isdigit() and port[0] != "0" and int(port[:6]) < 65536):
                raise ValueError(f"portLevelMtls: {port[:20]!r} is not a port number")


class Source(NonEmptyView, frozen=True, kw_only=True):
    """The caller; all fields must match. A value may begin or end with `*`."""

    principals: Values = None
    not_principals: Values = None
    namespaces: Values = None
    not_namespaces: Values = None
    service_accounts: Values = None
    not_service_accounts: Values = None
    ip_blocks: Values = None
    not_ip_blocks: Values = None


class Operation(NonEmptyView, frozen=True, kw_only=True):
    """What is asked for; all fields must match. A value may begin or end with `*`."""

    hosts: Values = None
    not_hosts: Values = None
    ports: Ports = None
    not_ports: Ports = None
    methods: Values = None
    not_methods: Values = None
    paths: Paths = None
    not_paths: Paths = None


class RuleFrom(StrictView, frozen=True, kw_only=True):
    """One kind of caller."""

    source: Source


class RuleTo(StrictView, frozen=True, kw_only=True):
    """One kind of request."""

    operation: Operation


class RuleCondition(StrictView, frozen=True, kw_only=True):
    """A further condition."""

    key: Annotated[str, Meta(pattern=CONDITION_KEY)]
    values: Values = None
    not_values: Values = None


class PolicyRule(StrictView, frozen=True, kw_only=True):
    """Matches a request if one of `from`, one of `to` and all of `when` do."""

    sources: Annotated[list[RuleFrom], Meta(min_length=1)] | None = msgspec.field(
        name="from", default=None
    )
    to: Annotated[list[RuleTo], Meta(min_length=1)] | None = None
    when: list[RuleCondition] = []


class AuthorizationPolicy(StrictView, frozen=True, kw_only=True):
    """Which requests pods accept. DENY comes first; where any ALLOW exists, one must match."""

    selector: WorkloadSelector = WorkloadSelector()
    action: Literal["ALLOW", "DENY"] = "ALLOW"
    rules: list[PolicyRule] = []


class StringMatch(StrictView, frozen=True, kw_only=True):
    """Matches a string exactly, by prefix, or by an RE2 expression.

    The expression must match the whole text. If no field is set, any string matches.
    """

    exact: Text | None = None
    prefix: Text | None = None
    regex: Text | None = None


class HttpMatch(StrictView, frozen=True, kw_only=True):
    """Matches an HTTP request; all of its fields must match."""

    name: str = ""
    uri: StringMatch = StringMatch()
    ignore_uri_case: bool = False
    method: StringMatch | None = None
    authority: StringMatch | None = None
    headers: dict[str, StringMatch] = {}
    without_headers: dict[str, StringMatch] = {}
    query_params: dict[str, StringMatch] = {}
    port: Port | None = None


class PortSelector(StrictView, frozen=True, kw_only=True):
    """A port of a Service."""

    number: Port


class Destination(StrictView, frozen=True, kw_only=True):
    """A Service, or a subset that its DestinationRule defines."""

    host: Host
    subset: Name | None = None
    port: PortSelector | None = None


class HeaderOperations(StrictView, frozen=True, kw_only=True):
    """Changes to headers."""

    set: dict[str, Text] = {}
    add: dict[str, Text] = {}
    remove: list[str] = []


class Headers(StrictView, frozen=True, kw_only=True):
    """Changes to the headers of requests and of responses."""

    request: HeaderOperations = HeaderOperations()
    response: HeaderOperations = HeaderOperations()


class WeightedDestination(StrictView, frozen=True, kw_only=True):
    """A destination and its share of the requests."""

    destination: Destination
    weight: Annotated[int, Meta(ge=0, le=1_000_000)] = 0
    headers: Headers = Headers()


class Retries(StrictView, frozen=True, kw_only=True):
    """How often a request is repeated, and after which failures; 0 attempts means never."""

    attempts: Annotated[int, Meta(ge=0, le=100)] = 0
    per_try_timeout: Duration | None = None
    retry_on: Annotated[str, Meta(pattern=f"^{_RETRY_ON}(, ?{_RETRY_ON})*$")] | None = None


class Percent(StrictView, frozen=True, kw_only=True):
    """A share of the requests, from 0 to 100."""

    value: Annotated[float, Meta(ge=0, le=100)] = 0


class FaultDelay(StrictView, frozen=True, kw_only=True):
    """Holds requests back."""

    fixed_delay: Duration
    percentage: Percent = Percent()


class FaultAbort(StrictView, frozen=True, kw_only=True):
    """Answers requests with this status."""

    http_status: Annotated[int, Meta(ge=200, le=599)]
    percentage: Percent = Percent()


class FaultInjection(NonEmptyView, frozen=True, kw_only=True):
    """Faults that the caller's sidecar injects."""

    delay: FaultDelay | None = None
    abort: FaultAbort | None = None


class HttpRewrite(NonEmptyView, frozen=True, kw_only=True):
    """Replaces the matched prefix of the path, or the host."""

    uri: Value | None = None
    authority: Value | None = None


class HttpRule(StrictView, frozen=True, kw_only=True):
    """What happens to the requests that an entry of `match` selects.

    The first rule that matches a request applies.
    """

    name: str = ""
    match: Annotated[list[HttpMatch], Meta(max_length=64)] = []
    route: Annotated[list[WeightedDestination], Meta(min_length=1, max_length=32)] = []
    timeout: Duration | None = None
    retries: Retries | None = None
    fault: FaultInjection | None = None
    rewrite: HttpRewrite | None = None
    headers: Headers = Headers()


class VirtualService(StrictView, frozen=True, kw_only=True):
    """Where the HTTP requests for Services of this namespace go."""

    hosts: Annotated[list[Host], Meta(min_length=1, max_length=64)]
    gateways: Annotated[list[Gateway], Meta(max_length=64)] = []
    http: Annotated[list[HttpRule], Meta(min_length=1, max_length=128)] = []

    def __post_init__(self) -> None:
        # Not by the schema: its "Required value" would hide that `tcp` or `redirect` is not served.
        if not self.http or not all(each.route for each in self.http):
            raise ValueError("http is required, and a route in each of its rules")


class LoadBalancer(NonEmptyView, frozen=True, kw_only=True):
    """How an endpoint is chosen."""

    simple: Literal["LEAST_REQUEST", "ROUND_ROBIN", "RANDOM"] | None = None


class ClientTls(StrictView, frozen=True, kw_only=True):
    """The `tls` settings of a DestinationRule.

    By default, sidecars use mutual TLS towards pods with a sidecar.
    """

    mode: Literal["ISTIO_MUTUAL", "DISABLE"]


class TrafficPolicy(StrictView, frozen=True, kw_only=True):
    """How callers' sidecars connect."""

    load_balancer: LoadBalancer | None = None
    tls: ClientTls | None = None


class Subset(StrictView, frozen=True, kw_only=True):
    """A DestinationRule's subset: the pods of a Service that match `labels`."""

    name: Name
    labels: dict[str, str] = {}
    traffic_policy: TrafficPolicy = TrafficPolicy()


class DestinationRule(StrictView, frozen=True, kw_only=True):
    """The subsets of a Service of this namespace, and how sidecars connect to it."""

    host: Host
    traffic_policy: TrafficPolicy = TrafficPolicy()
    subsets: Annotated[list[Subset], Meta(max_length=64)] = []

    def __post_init__(self) -> None:
        if len({each.name for each in self.subsets}) < len(self.subsets):
            raise ValueError("two subsets have the same name")


SPECS: Final[dict[Kind, type[StrictView]]] = {
    VIRTUAL_SERVICE: VirtualService,
    DESTINATION_RULE: DestinationRule,
    PEER_AUTHENTICATION: PeerAuthentication,
    AUTHORIZATION_POLICY: AuthorizationPolicy,
}


class _RawIstioObject(View, frozen=True, kw_only=True):
    metadata: ObjectMeta = ObjectMeta()
    spec: Any = None
    status: dict[str, Any] = {}


class IstioObject(View, frozen=True, kw_only=True):
    """An object of one of Istio's kinds. If its spec is not served, `problem` says why.

    Such an object is stored if it came before the admission policy, or under Istio's definitions,
    or if it is an AuthorizationPolicy that Istio would enforce.
    It must not be skipped as an informer would: a policy among them must still fail closed.
    """

    kind: Kind
    metadata: ObjectMeta
    status: dict[str, Any]
    spec: Any = None
    problem: str = ""
    labels: dict[str, str] = {}
    """The labels of a policy's selector; empty if even the selector cannot be read."""
    has_targets: bool = False
    """It has `targetRefs`, which are not served, and which name objects of its own namespace."""

    @classmethod
    def decode(cls, kind: Kind, raw: bytes) -> Self:
        """Decode an object of Istio's kinds; a spec that is not served becomes its `problem`."""
        stored = msgspec.json.decode(raw, type=_RawIstioObject)
        spec = None
        problem = ""
        given = stored.spec or {}
        try:
            spec = msgspec.convert(given, SPECS[kind])
        except msgspec.ValidationError as error:
            problem = str(error).replace("`$", "`spec")
        try:
            labels = msgspec.convert(given["selector"], WorkloadSelector).match_labels
        except (msgspec.ValidationError, KeyError, TypeError):
            labels = {}
        meta = stored.metadata
        status = stored.status
        return cls(
            kind=kind,
            metadata=meta,
            status=status,
            spec=spec,
            problem=problem,
            labels=labels,
            has_targets=isinstance(given, dict)
            and bool(given.get("targetRefs") or given.get("targetRef")),
        )


class MeshPod(View, frozen=True, kw_only=True):
    """What the mesh needs of a pod. `ports` are the numbers and names of its TCP ports."""

    metadata: ObjectMeta
    node: str
    account: str
    ended: bool
    meshed: bool
    guarded: bool
    """Whether the pod's sidecar also takes inbound connections; that of an ingress does not."""
    addresses: tuple[str, ...]
    ports: tuple[tuple[int, str], ...]

    @classmethod
    def decode(cls, raw: bytes) -> Self:
        """Decode a Pod's JSON into the mesh's view of it.

        A pod that has ended counts as without sidecar and addresses, since another may have its IP.
        """
        pod = msgspec.json.decode(raw, type=Pod)
        spec = pod.spec
        status = pod.status
        ended = status.phase in ("Succeeded", "Failed")
        live = not spec.host_network and not ended
        names = ([each.name for each in spec.init_containers], [v.name for v in spec.volumes])
        meshed = live and mesh.has_sidecar(*names)
        ips = [each.ip for each in status.pod_ips] or [status.pod_ip]
        ports = (port for each in (*spec.init_containers, *spec.containers) for port in each.ports)
        return cls(
            metadata=msgspec.structs.replace(pod.metadata, annotations={}),
            node=spec.node_name,
            account=msgspec.json.decode(raw, type=_PodServiceAccount).spec.service_account_name,
            ended=ended,
            meshed=meshed,
            guarded=meshed and mesh.takes_inbound(pod.metadata.annotations),
            addresses=tuple(filter(None, ips)) if live else (),
            ports=tuple((p.container_port, p.name) for p in ports if p.protocol == "TCP"),
        )

    @property
    def spiffe_id(self) -> str:
        """Return the SPIFFE id in the pod's certificate."""
        return mesh.spiffe_id(self.metadata.namespace, self.account)

    def has_labels(self, labels: dict[str, str]) -> bool:
        """Tell whether the pod has all these labels."""
        return labels.items() <= self.metadata.labels.items()


class _ServiceAccountSpec(View, frozen=True, kw_only=True):
    service_account_name: str = "default"


class _PodServiceAccount(View, frozen=True, kw_only=True):
    spec: _ServiceAccountSpec = _ServiceAccountSpec()


class MeshConfigMap(View, frozen=True, kw_only=True):
    """The ConfigMap of the mesh."""

    metadata: ObjectMeta = ObjectMeta()
    data: dict[str, str] = {}
