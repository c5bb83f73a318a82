"""NamespaceFence: refuses what would let a fenced namespace reach or crowd out the others.

Only what a request adds is refused, so objects that are older than the fence can still be changed
and deleted. `wherry.api.objects.fence` names the fence's other parts.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.api.errors import InvalidQuantityError
from wherry.api.gateway import GRPC_ROUTE, HTTP_ROUTE, TLS_ROUTE
from wherry.api.kinds import Kind
from wherry.api.objects import fence
from wherry.api.quantity import format_bytes, parse_quantity
from wherry.apiserver import status_errors
from wherry.apiserver.admission.builtin import fence_totals
from wherry.apiserver.admission.builtin.external_ips import added_external_ips
from wherry.apiserver.admission.builtin.object_size_limits import count_service_rules
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.admission.pod_security import fenced_pods
from wherry.apiserver.verbs import ApiRequest
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.priority_runtime_class import SYSTEM_CLASSES
from wherry.kinds.quota_usage import in_scope
from wherry.kinds.resource import Resource
from wherry.kinds.rules import fields

MAX_BYTES: Final = "wherry.io/fence-max-bytes"
"""The annotation of a namespace that replaces `_DEFAULT_BYTES`."""
_DEFAULT_BYTES: Final = 32 << 20
_LEAST_BYTES: Final = 4 << 10
"""A smaller object counts as this large, which also bounds the number of objects."""
_ROUTES: Final = (HTTP_ROUTE, GRPC_ROUTE, TLS_ROUTE)
_MAX_PORTS: Final = 100
_MAX_PORTS_OF_A_NAME: Final = 4
"""A named port in a NetworkPolicy becomes a rule for each container that has this name."""
_NAMESPACE: Final = BUILT_IN[kinds.NAMESPACE]
_ABROAD: Final = {"spec": {"scopes": ["CrossNamespacePodAffinity"]}}


class NamespaceFence(AdmissionPlugin):
    """Checks writes in namespaces with the label `wherry.io/fenced=true`, and that label."""

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        writes = (
            operation in (AdmissionOperation.CREATE, AdmissionOperation.UPDATE) and not subresource
        )
        return writes and (kind.namespaced or kind == kinds.NAMESPACE)

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        request = attempt.request
        if request.resource is _NAMESPACE:
            _check_namespace(attempt)
            return
        found = view.get_cached(_NAMESPACE, "", request.namespace)
        if found is None or not fence.is_fenced(found.index.metadata.labels):
            return
        annotations = orjson.loads(found.object)["metadata"].get("annotations", {})
        for why in (
            *_fence_violations(attempt, view),
            *_store_share_refusals(attempt, view, annotations),
            *await fence_totals.refusals(attempt, view, annotations),
        ):
            raise attempt.forbidden_error(f"namespace {request.namespace} is fenced: {why}")


class FencedPods(AdmissionPlugin):
    """Takes raw sockets from a fenced namespace's new containers, and refuses direct volumes."""

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        writes = operation in (AdmissionOperation.CREATE, AdmissionOperation.UPDATE)
        return writes and kind == kinds.POD and subresource in ("", "ephemeralcontainers")

    async def mutate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        if await _is_in_fence(attempt, view):
            attempt.object = fenced_pods.without_raw_sockets(attempt.object, attempt.old)

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        namespace = attempt.request.namespace
        if not await _is_in_fence(attempt, view):
            return
        if raw := fenced_pods.added_raw_sockets(attempt.object, attempt.old):
            why = f"container {raw[0]} must drop the capability NET_RAW"
        elif attempt.old is None and (
            direct := [*fenced_pods.direct_volumes(attempt.object["spec"])]
        ):
            why = (
                f"volume {direct[0]} is not allowed. Use a PersistentVolumeClaim, for which an "
                "administrator can reserve a PersistentVolume"
            )
        else:
            return
        raise attempt.forbidden_error(f"namespace {namespace} is fenced: {why}")


async def _is_in_fence(attempt: AdmissionAttempt, view: AdmissionView) -> bool:
    """Ask the store for a namespace that the cache lacks, as when one file has it and its pods."""
    found = await view.find(_NAMESPACE, "", attempt.request.namespace)
    return found is not None and fence.is_fenced(found.index.metadata.labels)


def is_summed_by_fence(request: ApiRequest, view: AdmissionView) -> bool:
    """Tell whether a fence bounds the sum of the request's kind in its namespace."""
    return request.resource.kind in fence_totals.KINDS and _is_fenced(view, request.namespace)


def _check_namespace(attempt: AdmissionAttempt) -> None:
    """Refuse a label that was meant to fence and would not, and a bound that cannot be read."""
    meta = attempt.object["metadata"]
    wrong = []
    value = meta.get("labels", {}).get(fence.LABEL, "false")
    if value not in ("true", "false"):
        wrong.append(
            fields.unsupported(f"metadata.labels[{fence.LABEL}]", value, ("true", "false"))
        )
    elif value == "true" and meta["name"] == "kube-system":
        why = "the cluster's own pods need privileges that a fenced namespace forbids"
        wrong.append(fields.forbidden(f"metadata.labels[{fence.LABEL}]", why))
    text = meta.get("annotations", {}).get(MAX_BYTES)
    if text is not None and _parse_size(text) is None:
        path = f"metadata.annotations[{MAX_BYTES}]"
        wrong.append(fields.invalid(path, text, "must be a size such as 64Mi"))
    for name in fence_totals.ANNOTATIONS:
        text = meta.get("annotations", {}).get(name)
        if text is not None and fence_totals.parse_count(text) is None:
            path = f"metadata.annotations[{name}]"
            wrong.append(fields.invalid(path, text, "must be a positive number such as 500"))
    if wrong:
        raise status_errors.invalid(_NAMESPACE, meta["name"], wrong)


def _parse_size(text: str) -> int | None:
    try:
        size = int(parse_quantity(text))
    except InvalidQuantityError:
        return None
    return size if size > 0 else None


def _fence_violations(attempt: AdmissionAttempt, view: AdmissionView) -> Iterator[str]:
    kind = attempt.request.resource.kind
    new = attempt.object
    if kind == kinds.SERVICE and added_external_ips(attempt):
        yield "spec.externalIPs is not allowed. Use an Ingress or a NodePort"
    if kind == kinds.SERVICE:
        before = count_service_rules(attempt.old) if attempt.old else 0
        if count_service_rules(new) > max(before, _MAX_PORTS):
            yield f"a Service may have {_MAX_PORTS} ports, and fewer with source ranges"
    if kind == kinds.POD and attempt.old is None:
        if (name := new["spec"].get("priorityClassName")) in SYSTEM_CLASSES:
            yield f"{name} is for the cluster's own pods. Remove spec.priorityClassName"
        if in_scope(kind, new, _ABROAD):
            yield "remove namespaces and namespaceSelector from spec.affinity"
        names = _port_names(new["spec"])
        if names.total() > _MAX_PORTS or max(names.values(), default=0) > _MAX_PORTS_OF_A_NAME:
            yield f"a pod may have {_MAX_PORTS} named ports, and {_MAX_PORTS_OF_A_NAME} of one name"
    if kind == kinds.INGRESS or any(kind.qualified == each.qualified for each in _ROUTES):
        yield from _foreign_host_refusals(attempt, view)


def _port_names(spec: Object) -> Counter[str]:
    containers = (*spec.get("containers", ()), *spec.get("initContainers", ()))
    return Counter(p["name"] for c in containers for p in c.get("ports", ()) if p.get("name"))


def _foreign_host_refusals(attempt: AdmissionAttempt, view: AdmissionView) -> Iterator[str]:
    """Yield why the hosts that the request adds to an Ingress or route are refused.

    The ingress controller decides by the age of the objects. That alone would let an old Ingress
    take a host by an update.
    """
    added = _routed_and_tls_hosts(attempt.object) - _routed_and_tls_hosts(attempt.old or {})
    if not added:
        return
    if any(host[:1] in ("", "*") for host in added):
        yield "no host may be a wildcard, and each rule of an Ingress needs a host"
        return
    claims: dict[str, tuple[str, str]] = {}  # the oldest for each host: time and namespace
    routes = (view.catalogue.find_by_api_kind(each.api_version, each.kind) for each in _ROUTES)
    for resource in filter(None, (BUILT_IN[kinds.INGRESS], *routes)):
        for claim, hosts in view.list_parsed(resource, _host_claim):
            for host in hosts:
                if not (host.startswith("*") and _is_fenced(view, claim[1])):
                    claims[host] = min(claim, claims.get(host, claim))
    for host in sorted(added):
        oldest = min(
            (claims[each] for each in fence.patterns_of(host) if each in claims), default=None
        )
        if oldest is not None and oldest[1] != attempt.request.namespace:
            yield f"the host {host} belongs to namespace {oldest[1]}. Choose another host"


def _is_fenced(view: AdmissionView, namespace: str) -> bool:
    found = view.get_cached(_NAMESPACE, "", namespace)
    return found is not None and fence.is_fenced(found.index.metadata.labels)


def _routed_and_tls_hosts(obj: Object) -> set[str]:
    tls = obj.get("spec", {}).get("tls", ())
    return _routed_hosts(obj) | {host for each in tls for host in each.get("hosts", ())}


def _routed_hosts(obj: Object) -> set[str]:
    spec = obj.get("spec", {})
    rules = () if any(obj.get("kind") == each.kind for each in _ROUTES) else spec.get("rules", ())
    return {*spec.get("hostnames", ()), *(rule.get("host", "") for rule in rules)}


def _host_claim(obj: Object) -> tuple[tuple[str, str], set[str]]:
    """Return the age and namespace of an Ingress or route, and the hosts that it routes."""
    meta = obj["metadata"]
    return (meta.get("creationTimestamp", ""), meta["namespace"]), _routed_hosts(obj)


def _store_share_refusals(
    attempt: AdmissionAttempt, view: AdmissionView, annotations: Mapping[str, str]
) -> Iterator[str]:
    """Yield a refusal if the namespace's objects would exceed their share of the store.

    Events have a share of their own, so that a crash loop blocks no repair.
    """
    growth = _counted_bytes(attempt.object) - (_counted_bytes(attempt.old) if attempt.old else 0)
    if growth <= 0 or attempt.request.resource.kind in (kinds.RESOURCE_QUOTA, kinds.LIMIT_RANGE):
        return
    events = _is_event(attempt.request.resource)
    used = sum(
        max(len(entry.object), _LEAST_BYTES)
        for resource in {
            each.storage_prefix: each for each in view.catalogue.stored_resources
        }.values()
        if resource.kind.namespaced and _is_event(resource) == events
        for entry in view.list_in_namespace(resource, attempt.request.namespace)
    )
    most = _parse_size(annotations.get(MAX_BYTES, "")) or _DEFAULT_BYTES
    if used + growth > most:
        yield (
            f"its {'Events' if events else 'objects'} would exceed {format_bytes(most)}. Delete "
            f"some, or have an administrator raise the namespace's annotation {MAX_BYTES}"
        )


def _counted_bytes(obj: Object) -> int:
    meta = {name: value for name, value in obj["metadata"].items() if name != "managedFields"}
    return max(len(orjson.dumps({**obj, "metadata": meta})), _LEAST_BYTES)


def _is_event(resource: Resource) -> bool:
    return (resource.stored_as or resource.kind) == kinds.EVENT
