"""Views of Gateway API v1, which ingress and mesh serve; `gateway-api.yaml` has the definitions.

A field of type `Any` is only checked for presence.
"""

from typing import Any, Final

import msgspec

from wherry.api import Json
from wherry.api.kinds import Kind
from wherry.api.objects.meta import LabelSelector, ObjectMeta
from wherry.api.objects.view import View

GROUP: Final = "gateway.networking.k8s.io"
GATEWAY_CLASS: Final = Kind(GROUP, "v1", "GatewayClass", "gatewayclasses", namespaced=False)
GATEWAY: Final = Kind(GROUP, "v1", "Gateway", "gateways")
HTTP_ROUTE: Final = Kind(GROUP, "v1", "HTTPRoute", "httproutes")
GRPC_ROUTE: Final = Kind(GROUP, "v1", "GRPCRoute", "grpcroutes")
TLS_ROUTE: Final = Kind(GROUP, "v1", "TLSRoute", "tlsroutes")
TCP_ROUTE: Final = Kind(GROUP, "v1", "TCPRoute", "tcproutes")
BACKEND_TLS_POLICY: Final = Kind(GROUP, "v1", "BackendTLSPolicy", "backendtlspolicies")
REFERENCE_GRANT: Final = Kind(GROUP, "v1beta1", "ReferenceGrant", "referencegrants")


class Object(View, frozen=True, kw_only=True):
    """The base of Gateway API views; `status` stays JSON, as other controllers own parts."""

    metadata: ObjectMeta = ObjectMeta()
    status: Json = {}


class Reference(View, frozen=True, kw_only=True, omit_defaults=True):
    """Any reference of Gateway API; the defaults of group and kind depend on the field."""

    group: str | None = None
    kind: str = ""
    namespace: str = ""
    name: str = ""
    section_name: str = ""
    port: int = 0

    def is_a(self, kind: Kind) -> bool:
        """Tell whether the reference names `kind`; an absent group or kind counts as `kind`'s."""
        return self.group in (None, kind.group) and self.kind in ("", kind.kind)


class RouteNamespaces(View, frozen=True, kw_only=True):
    """A Gateway listener's `.allowedRoutes.namespaces`: where its routes may come from."""

    source: str = msgspec.field(name="from", default="Same")
    selector: LabelSelector | None = None


class AllowedRoutes(View, frozen=True, kw_only=True):
    """A Gateway listener's `.allowedRoutes`: the namespaces and kinds of routes it accepts."""

    namespaces: RouteNamespaces = RouteNamespaces()
    kinds: list[Reference] = []


class ListenerTls(View, frozen=True, kw_only=True):
    """`.tls` of a listener."""

    mode: str = "Terminate"
    certificate_refs: list[Reference] = []
    frontend_validation: Any = None
    options: dict[str, Any] = {}


class Listener(View, frozen=True, kw_only=True):
    """Entry of a Gateway's `.spec.listeners`."""

    name: str = ""
    hostname: str = ""
    port: int = 0
    protocol: str = ""
    tls: ListenerTls = ListenerTls()
    allowed_routes: AllowedRoutes = AllowedRoutes()


class GatewayAddress(View, frozen=True, kw_only=True):
    """Entry of a Gateway's `.spec.addresses`; without a value it asks for any address."""

    type: str = "IPAddress"
    value: str = ""


class GatewaySpec(View, frozen=True, kw_only=True):
    """`.spec` of a Gateway."""

    gateway_class_name: str = ""
    listeners: list[Listener] = []
    addresses: list[GatewayAddress] = []
    infrastructure: Json = {}
    tls: Any = None


class Gateway(Object, frozen=True, kw_only=True):
    """A Gateway of the Gateway API, with the fields that the ingress reads."""

    spec: GatewaySpec = GatewaySpec()


class Value(View, frozen=True, kw_only=True):
    """A header to write, or a path, header or query parameter to match."""

    type: str = ""
    name: str = ""
    value: str = ""


class RouteMatch(View, frozen=True, kw_only=True):
    """Entry of `.matches`."""

    path: Value = Value()
    method: str = ""
    headers: list[Value] = []
    query_params: list[Value] = []


class HeaderModifier(View, frozen=True, kw_only=True):
    """`.requestHeaderModifier` or `.responseHeaderModifier`."""

    set: list[Value] = []
    add: list[Value] = []
    remove: list[str] = []


class PathModifier(View, frozen=True, kw_only=True):
    """`.path` of a redirect or rewrite."""

    replace_full_path: str | None = None
    replace_prefix_match: str = ""


class UrlModifier(View, frozen=True, kw_only=True):
    """`.requestRedirect`, or `.urlRewrite`, which has only hostname and path."""

    scheme: str = ""
    hostname: str = ""
    port: int = 0
    path: PathModifier | None = None
    status_code: int = 302


class Filter(View, frozen=True, kw_only=True):
    """Entry of `.filters`."""

    type: str = ""
    request_header_modifier: HeaderModifier = HeaderModifier()
    response_header_modifier: HeaderModifier = HeaderModifier()
    request_redirect: UrlModifier = UrlModifier()
    url_rewrite: UrlModifier = UrlModifier()


class BackendRef(Reference, frozen=True, kw_only=True):
    """Entry of `.backendRefs`."""

    weight: int = 1
    filters: list[Filter] = []


class CookieConfig(View, frozen=True, kw_only=True):
    """`.sessionPersistence.cookieConfig`."""

    lifetime_type: str = "Session"


class SessionPersistence(View, frozen=True, kw_only=True):
    """`.sessionPersistence`."""

    session_name: str = ""
    type: str = "Cookie"
    absolute_timeout: str = "0s"
    idle_timeout: str = "0s"
    cookie_config: CookieConfig = CookieConfig()


class RouteRule(View, frozen=True, kw_only=True):
    """Entry of an HTTPRoute's `.spec.rules`."""

    name: str = ""
    matches: list[RouteMatch] = []
    filters: list[Filter] = []
    backend_refs: list[BackendRef] = []
    timeouts: dict[str, str] = {}
    retry: Any = None
    session_persistence: SessionPersistence | None = None


class RouteSpec(View, frozen=True, kw_only=True):
    """`.spec` of an HTTPRoute."""

    parent_refs: list[Reference] = []
    hostnames: list[str] = []
    rules: list[RouteRule] = []


class HttpRoute(Object, frozen=True, kw_only=True):
    """An HTTPRoute. TLSRoutes and TCPRoutes have a subset of its fields."""

    spec: RouteSpec = RouteSpec()


class GrantSpec(View, frozen=True, kw_only=True):
    """`.spec` of a ReferenceGrant."""

    sources: list[Reference] = msgspec.field(name="from", default_factory=list)
    to: list[Reference] = []


class ReferenceGrant(Object, frozen=True, kw_only=True):
    """A ReferenceGrant."""

    spec: GrantSpec = GrantSpec()
