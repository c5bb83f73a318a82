"""Ingresses, Gateways and routes as dicts, and the ingress controller's plan for them."""

import base64

import msgspec

from support.controllers.why_reader import MemoryReader
from wherry.addons.ingress import views
from wherry.addons.ingress.cluster_view import IngressClusterView
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.addons.ingress.haproxy.archive import generate_default_certificate
from wherry.addons.ingress.routing_table import HTTP, Rule
from wherry.addons.ingress.routing_table_builder import build_routing_plan
from wherry.api import gateway, kinds
from wherry.api.objects import EndpointSlice, Service, fence
from wherry.explain.dispatch import explain_state
from wherry.explain.reader import CachedReader

WEB = {"service": {"name": "web", "port": {"number": 80}}}
PEM = base64.b64encode(generate_default_certificate(1.8e9).encode()).decode()
SHARED = {"wherry.io/address": "shared"}
KINDS = {
    "ingress_classes": (kinds.INGRESS_CLASS, views.ControllerClass),
    "ingresses": (kinds.INGRESS, views.Ingress),
    "gateway_classes": (gateway.GATEWAY_CLASS, views.ControllerClass),
    "gateways": (gateway.GATEWAY, gateway.Gateway),
    "routes": (gateway.HTTP_ROUTE, gateway.HttpRoute),
    "grants": (gateway.REFERENCE_GRANT, gateway.ReferenceGrant),
    "namespaces": (kinds.NAMESPACE, gateway.Object),
    "secrets": (kinds.SECRET, views.Secret),
    "services": (kinds.SERVICE, Service),
}


def obj(kind, key, *, labels=(), annotations=(), **fields):
    """Return an object; an annotation without a prefix gets that of ingress-nginx."""
    namespace, _, name = key.rpartition("/")
    meta = {"name": name, "namespace": namespace, "uid": key, "labels": dict(labels)}
    meta["annotations"] = {
        PREFIX * ("/" not in name) + name: value for name, value in dict(annotations).items()
    }
    return {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": meta, **fields}


def ingress(key, host, path="/", *, annotations=(), backend=WEB, **spec):
    rule = {"host": host, "http": {"paths": [{"path": path, "backend": backend}]}}
    spec = {"ingressClassName": "wherry", "rules": [rule], **spec}
    status = {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}
    return obj(kinds.INGRESS, key, annotations=annotations, spec=spec, status=status)


def world(*objects, fenced=()):
    """Return the objects, the first the oldest, with what they need in `ann` and `bob`."""
    for age, each in enumerate(objects):
        each["metadata"]["creationTimestamp"] = f"2027-01-01T00:{age // 60:02}:{age % 60:02}Z"
    around = [
        obj(kinds.INGRESS_CLASS, "wherry", spec={"controller": views.CONTROLLER}),
        obj(gateway.GATEWAY_CLASS, "wherry", spec={"controllerName": views.CONTROLLER}),
    ]
    for name in ("ann", "bob"):
        around += [
            obj(
                kinds.NAMESPACE,
                name,
                labels={fence.LABEL: str(name in fenced).lower()},
                annotations=SHARED,
            ),
            obj(kinds.SERVICE, f"{name}/web", spec={"ports": [{"port": 80}]}),
            obj(kinds.SECRET, f"{name}/tls", data={"tls.crt": PEM, "tls.key": PEM}),
        ]
    return [*around, *objects]


def planned(objects, *cache, endpoints=1):
    def of(kind, view):
        found = (msgspec.convert(each, view) for each in objects if each["kind"] == kind.kind)
        return {each.metadata.key: each for each in found}

    piece = {
        "addressType": "IPv4",
        "ports": [{"port": 80}],
        "endpoints": [{"addresses": [f"10.0.0.{2 + n}"]} for n in range(endpoints)],
    }
    caches = {name: of(*each) for name, each in KINDS.items()}
    slices = [msgspec.convert(piece, EndpointSlice)]
    settings = of(kinds.CONFIG_MAP, views.IngressConfigMap).get("kube-system/wherry-ingress")
    return build_routing_plan(
        IngressClusterView(
            settings=settings or views.IngressConfigMap(), slices_of=lambda _: slices, **caches
        ),
        *cache,
    )


def served(result, namespace):
    """Return host and path of the namespace's rules that lead to a backend."""
    rules = (each for each in result.table if isinstance(each, Rule) and each.port == HTTP)
    reaching = (each for each in rules if each.action.endpoints or each.action.outside)
    return {
        each.match.host + each.match.path for each in reaching if f"/{namespace}/" in each.owner
    }


def warnings(result, key):
    return dict(
        next(each.warnings for each in result.ingresses if each.ingress.metadata.key == key)
    )


def why(objects, key, forbidden=()):
    namespace, name = key.split("/")
    return explain_state(
        kinds.INGRESS, name, namespace, CachedReader(MemoryReader(objects, forbidden=forbidden))
    )


def route(key, host, parent="bob"):
    rules = [
        {"matches": [{"path": {"value": "/login"}}], "backendRefs": [{"name": "web", "port": 80}]}
    ]
    spec = {"parentRefs": [{"name": "g", "namespace": parent}], "hostnames": [host], "rules": rules}
    return obj(gateway.HTTP_ROUTE, key, spec=spec)


def gate(key, **listener):
    listener = {"name": "l", "port": 80, "protocol": "HTTP", **listener}
    listener["allowedRoutes"] = {"namespaces": {"from": "All"}}
    spec = {"gatewayClassName": "wherry", "listeners": [listener]}
    return obj(gateway.GATEWAY, key, annotations=SHARED, spec=spec)
