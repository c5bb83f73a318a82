"""Typed views of Ingress and related kinds; a field of type `Any` is only checked for presence."""

from typing import Any, Final

import msgspec

from wherry.api.gateway import Object
from wherry.api.objects.acme import CHALLENGES_KEY
from wherry.api.objects.view import View

CONTROLLER: Final = "wherry.io/ingress"


class SecretData(View, frozen=True, kw_only=True):
    """The only keys of Secrets that the controller keeps in memory."""

    certificate: str | None = msgspec.field(name="tls.crt", default=None)
    key: str | None = msgspec.field(name="tls.key", default=None)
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
    parameters_ref: Any = None


class ControllerClass(Object, frozen=True, kw_only=True):
    """An IngressClass or GatewayClass."""

    spec: ControllerClassSpec = ControllerClassSpec()
