"""Typed views of Ingress and related kinds; a field of type `Any` is only checked for presence."""

from typing import Any, Final

import msgspec

from wherry.api.gateway import Object, Reference
from wherry.api.kinds import Kind
from wherry.api.objects.acme import CHALLENGES_KEY
from wherry.api.objects.meta import LabelSelector
from wherry.api.objects.view import View

CONTROLLER: Final = "wherry.io/ingress"
SECURITY_POLICY: Final = Kind(
    "gateway.envoyproxy.io", "v1alpha1", "SecurityPolicy", "securitypolicies"
)


class SecretData(View, frozen=True, kw_only=True):
    """The only keys of Secrets that the controller keeps in memory."""

    certificate: str | None = msgspec.field(name="tls.crt", default=None)
    key: str | None = msgspec.field(name="tls.key", default=None)
    ca: str | None = msgspec.field(name="ca.crt", default=None)
    auth: str | None = None
    challenges: str | None = msgspec.field(name=CHALLENGES_KEY, default=None)
    part: str | None = msgspec.field(name="haproxy.tgz.part", default=None)
    script: str | None = msgspec.field(name="run.sh", default=None)


class Secret(Object, frozen=True, kw_only=True):
    """A Secret with only the keys that the ingress controller uses, still in base64."""

    data: SecretData = SecretData()


class IngressConfigMap(Object, frozen=True, kw_only=True):
    """The ingress controller's ConfigMap, `kube-system/wherry-ingress`."""

    data: dict[str, str] = {}


class BackendPort(View, frozen=True, kw_only=True):
    """A port of a Service, by name or number."""

    name: str = ""
    number: int = 0


class ServiceBackend(View, frozen=True, kw_only=True):
    """The `service` of an Ingress backend: the Service's name and port."""

    name: str = ""
    port: BackendPort = BackendPort()


class IngressBackend(View, frozen=True, kw_only=True):
    """An Ingress `backend`; `service` is None for a `resource` backend."""

    service: ServiceBackend | None = None


class IngressPath(View, frozen=True, kw_only=True):
    """An entry of `http.paths` in an Ingress rule."""

    path: str = ""
    path_type: str = ""
    backend: IngressBackend = IngressBackend()

    @property
    def is_text_prefix(self) -> bool:
        """Tell whether ingress-nginx and Traefik would match `/admin.php` with this `/admin`."""
        return self.path_type == "ImplementationSpecific" and self.path[-1:] not in ("", "/")


class IngressPaths(View, frozen=True, kw_only=True):
    """The `http` field of an Ingress rule."""

    paths: list[IngressPath] = []


class IngressRule(View, frozen=True, kw_only=True):
    """Entry of an Ingress' `.spec.rules`."""

    host: str = ""
    http: IngressPaths = IngressPaths()


class IngressTls(View, frozen=True, kw_only=True):
    """An entry of an Ingress's `spec.tls`."""

    hosts: list[str] = []
    secret_name: str = ""


class IngressSpec(View, frozen=True, kw_only=True):
    """`.spec` of an Ingress."""

    ingress_class_name: str = ""
    default_backend: IngressBackend | None = None
    rules: list[IngressRule] = []
    tls: list[IngressTls] = []


class Ingress(Object, frozen=True, kw_only=True):
    """An Ingress, with the fields that the ingress controller reads."""

    spec: IngressSpec = IngressSpec()


class ControllerClassSpec(View, frozen=True, kw_only=True):
    """The spec of an IngressClass (`controller`) or GatewayClass (`controllerName` etc.)."""

    controller: str = ""
    controller_name: str = ""
    parameters: Any = None
    parameters_ref: Any = None


class ControllerClass(Object, frozen=True, kw_only=True):
    """An IngressClass or GatewayClass."""

    spec: ControllerClassSpec = ControllerClassSpec()


class CaData(View, frozen=True, kw_only=True):
    """The only key of users' ConfigMaps that the controller keeps in memory."""

    ca: str = msgspec.field(name="ca.crt", default="")


class CaConfigMap(Object, frozen=True, kw_only=True):
    """A ConfigMap that a BackendTLSPolicy may name."""

    data: CaData = CaData()


class TlsValidation(View, frozen=True, kw_only=True):
    """A BackendTLSPolicy's `.spec.validation`."""

    hostname: str = ""
    ca_certificate_refs: list[Reference] = []
    well_known: str = msgspec.field(name="wellKnownCACertificates", default="")
    subject_alt_names: list[dict[str, str]] = []


class TargetSelector(LabelSelector, frozen=True, kw_only=True):
    """Entry of a SecurityPolicy's `.spec.targetSelectors`."""

    kind: str = ""
    namespaces: Any = None


class PolicySpec(View, frozen=True, kw_only=True):
    """`.spec` of a BackendTLSPolicy, or the targets of Envoy Gateway's SecurityPolicy."""

    target_ref: Reference | None = None
    target_refs: list[Reference] = []
    target_selectors: list[TargetSelector] = []
    validation: TlsValidation = TlsValidation()

    @property
    def targets(self) -> list[Reference]:
        """Return `targetRefs`, and the `targetRef` of earlier versions."""
        return [*self.target_refs, *filter(None, [self.target_ref])]


class Policy(Object, frozen=True, kw_only=True):
    """A BackendTLSPolicy or SecurityPolicy."""

    spec: PolicySpec = PolicySpec()


class DefinedVersion(View, frozen=True, kw_only=True):
    """Entry of a CustomResourceDefinition's `.spec.versions`."""

    name: str = ""
    served: bool = False


class DefinitionSpec(View, frozen=True, kw_only=True):
    """`.spec` of a CustomResourceDefinition."""

    versions: list[DefinedVersion] = []


class Definition(Object, frozen=True, kw_only=True):
    """A CustomResourceDefinition."""

    spec: DefinitionSpec = DefinitionSpec()
