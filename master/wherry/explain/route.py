"""Why requests do not pass an Ingress, a Gateway or a route. Pure.

The Services behind them are explained like those of any object that calls one (`ask.py`).
"""

from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from wherry.api.errors import BadRequestError, ForbiddenError
from wherry.api.kinds import INGRESS, INGRESS_CLASS, SERVICE, Kind
from wherry.api.objects import Meta, Service
from wherry.control.explanation import BROKEN, FINE, WAITING, Json
from wherry.explain.answer import Answer
from wherry.explain.other import complaints, explain_any
from wherry.explain.packet import policy
from wherry.explain.packet.ends import End, address_of
from wherry.explain.reader import CachedReader
from wherry.explain.references import references
from wherry.explain.service import backends, explain_service
from wherry.explain.views import AnyObject
from wherry.proxy.policy import isolation

_OLD_CLASS: Final = "kubernetes.io/ingress.class"
_IS_DEFAULT: Final = "ingressclass.kubernetes.io/is-default-class"
_ENABLE: Final = "start an ingress controller; Wherry's is 'wherry up --enable ingress'"
_ROUTE_REMEDIES: Final = {
    "NotAllowedByListeners": "let allowedRoutes of the Gateway's listener admit this namespace",
    "NoMatchingListenerHostname": "let a hostname of the route match that of a listener",
    "NoMatchingParent": "correct sectionName or port in parentRefs",
    "RefNotPermitted": "create a ReferenceGrant in the namespace of what it refers to",
}


def explain_ingress(obj: AnyObject, reader: CachedReader) -> Answer:
    """Say whether a controller serves an Ingress, and whether it reaches the backends."""
    meta = obj.metadata
    whole = reader.json(INGRESS, meta.name, meta.namespace) or {"metadata": {}}
    told = explain_any(INGRESS, obj, reader, _last_change(whole, reader))
    given = _items(_field(obj.status, "loadBalancer"), "ingress")
    addresses = [each.get("ip") or each.get("hostname") or "" for each in given]
    if not addresses:
        named = whole.get("spec", {}).get("ingressClassName") or meta.annotations.get(
            _OLD_CLASS, ""
        )
        with suppress(ForbiddenError):
            if unserved := _unserved(named, reader):
                return replace(
                    told,
                    state=BROKEN,
                    reason="NoIngressClass",
                    cause=unserved[0],
                    helps=unserved[1],
                )
    if told.state != FINE:
        return told
    if not addresses:
        helps = "look at the ingress controller of its class, and at that controller's Service"
        return replace(
            told,
            state=WAITING,
            reason="NoAddress",
            cause="has no address from its controller yet",
            helps=helps,
        )
    told = replace(told, reason="Ready", cause=f"is served at {', '.join(addresses)}")
    with suppress(ForbiddenError):
        if because := _entrance(whole, addresses[0], reader):
            return replace(told, reason="BackendNotReady", because=because)
    return told


def _last_change(ingress: Json, reader: CachedReader) -> str:
    """Return when the Ingress was last edited, or what it names created: a warning lives for an hour."""
    edits = ingress["metadata"].get("managedFields") or ()
    dates = [each.get("time") for each in edits if not each.get("subresource")]
    for each in references(INGRESS, ingress):
        with suppress(BadRequestError):
            found = reader.permitted(each.kind, Meta, each.name, each.namespace)
            dates.append(found.metadata.creation_timestamp if found else None)
    return max(filter(None, dates), default="")


def _unserved(name: str, reader: CachedReader) -> tuple[str, str] | None:
    classes = [each.metadata for each in reader.all(INGRESS_CLASS, Meta)]
    names = ", ".join(each.name for each in classes)
    if not classes:
        return "is served by no controller: the cluster has no IngressClass", _ENABLE
    if not name and not any(each.annotations.get(_IS_DEFAULT) == "true" for each in classes):
        return (
            "names no IngressClass, and none is the default",
            f"set spec.ingressClassName to one of: {names}",
        )
    if name and name not in (each.name for each in classes):
        return (
            f"is served by no controller: there is no IngressClass {name}",
            f"name one of: {names}",
        )
    return None


def _entrance(ingress: Json, address: str, reader: CachedReader) -> tuple[Answer, ...]:
    """Find the controller's Service by the address; explain it, and policies that keep its pods out."""
    for entrance in reader.by(SERVICE, Service, "", _web_addresses).get(address, ())[:1]:
        proxy = next((pod for _, pod, _ in backends(entrance, reader)), None)
        if proxy is None:
            found = explain_service(entrance, reader)
            return (found,) if found.state != FINE else ()
        denials = {}
        for each in references(INGRESS, ingress):
            service = (
                reader.one(SERVICE, Service, each.name, each.namespace)
                if each.kind == SERVICE
                else None
            )
            called = (
                b
                for b in (backends(service, reader) if service else ())
                if each.port in (b[0].port, b[0].name)
            )
            for _, pod, port in list(called)[:1]:
                ends = End(address_of(proxy), proxy), End(address_of(pod), pod)
                step = policy.check(isolation.INGRESS, *ends, "TCP", port, reader)
                if step.state == BROKEN:
                    cause = f"keeps the ingress controller out: {step.text}"
                    denials[step.objects[0]] = Answer(
                        step.objects[0], BROKEN, step.reason, cause, step.helps
                    )
        return tuple(denials.values())
    return ()


def _web_addresses(service: Service) -> list[str]:
    web = any(port.port in (80, 443) for port in service.spec.ports)
    return [each.ip or each.hostname for each in service.status.load_balancer.ingress if web]


def explain_route(kind: Kind, obj: AnyObject, reader: CachedReader) -> Answer:
    """Explain a route by what each parent's controller reports, or a Gateway by its listeners."""
    told = explain_any(kind, obj, reader)
    parts = [(f"at {_field(p.get('parentRef'), 'name')}", p) for p in _items(obj.status, "parents")]
    parts += [(f"listener {each.get('name')}", each) for each in _items(obj.status, "listeners")]
    for where, part in parts:
        conditions = AnyObject(status=part).conditions
        if wrong := complaints(conditions):
            helps = next(
                (_ROUTE_REMEDIES[c.reason] for c in conditions if c.reason in _ROUTE_REMEDIES), ""
            )
            cause = f"is not as it should be: {where}, {'; '.join(wrong)}"
            return replace(told, state=BROKEN, reason="NotAccepted", cause=cause, helps=helps)
    if told.state != FINE or obj.conditions:
        return told
    if parts:
        return replace(
            told, reason="Ready", cause=f"is accepted {', '.join(where for where, _ in parts)}"
        )
    helps = "see whether the controller of the Gateway's class runs (kubectl get gatewayclass)"
    return replace(
        told,
        state=WAITING,
        reason="NotObserved",
        cause="is not accepted by any controller yet",
        helps=helps,
    )


def _field(value: Any, name: str) -> Any:
    return value.get(name) if isinstance(value, dict) else None


def _items(value: Any, name: str) -> list[Json]:
    """Return the objects in a list of a status, which may have any shape."""
    found = _field(value, name)
    return [each for each in found if isinstance(each, dict)] if isinstance(found, list) else []
