"""Endpoints controller: the older Endpoints object of each Service with a selector. Pure.

Addresses that share their ports form a subset; ready and not ready ones are listed apart.
At most 1000 addresses are listed; those who need more read EndpointSlices.
Source: kubernetes `pkg/controller/endpoint/endpoints_controller.go`, `pkg/api/v1/endpoints`.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from wherry.api import Json
from wherry.api.families import family_of
from wherry.api.kinds import ENDPOINTS, POD, SERVICE
from wherry.api.objects import Pod, Service
from wherry.control.framework import (
    Action,
    Create,
    Environment,
    Patch,
    Result,
    Source,
    own_key,
    split_key,
)
from wherry.control.guarded import delete
from wherry.controllers.endpoints.slices import (
    FEWEST_PODS,
    HEADLESS,
    INDICES,
    PerPodCache,
    PortSet,
    can_be_endpoint,
    endpoint_hostname,
    is_headless,
    pod_ips,
    pod_reference,
    pod_service_keys,
    ports_to_json,
    resolve_ports,
    selected_pods,
    service_ip_families,
)
from wherry.controllers.pre_delete_reads import BEHIND
from wherry.controllers.views import Endpoints, EndpointSubset

MAX_ADDRESSES: Final = 1000
BATCH_S: Final = 0.1
"""Pod changes within this time share one write of Endpoints; longer than for EndpointSlices, as
the object is up to ten times as large."""
OVER_CAPACITY: Final = "endpoints.kubernetes.io/over-capacity"
MANAGED_BY: Final = "endpoints.kubernetes.io/managed-by"
_MANAGER: Final = "endpoint-controller"


class _PodAddress(NamedTuple):
    order: tuple[str, str]
    ports: PortSet
    ready: bool
    address: Json


def reconcile(
    service: Service,
    pods: Iterable[Pod],
    have: Endpoints | None,
    memo: PerPodCache[_PodAddress | None] | None = None,
) -> list[Action]:
    """Return the actions that create or update the Endpoints object of a Service.

    Args:
        service: A Service that has a selector.
        pods: The pods that it selects.
        have: The existing Endpoints object, None if there is none yet.
        memo: Per-pod results of the last pass; they change the speed, not the decision.
    """
    subsets, truncated = _build_subsets(
        (memo or PerPodCache()).map(_pod_address_entry, service, list(pods))
    )
    labels = {k: v for k, v in service.metadata.labels.items() if k != HEADLESS}
    labels[MANAGED_BY] = _MANAGER
    if is_headless(service):
        labels[HEADLESS] = ""
    annotation = "truncated" if truncated else None
    meta = service.metadata
    if have is None:
        annotations = {"annotations": {OVER_CAPACITY: annotation}} if annotation else {}
        body = {
            "apiVersion": ENDPOINTS.api_version,
            "kind": ENDPOINTS.kind,
            "metadata": {
                "name": meta.name,
                "namespace": meta.namespace,
                "labels": labels,
                **annotations,
            },
            "subsets": subsets,
        }
        return [Create(ENDPOINTS, meta.namespace, body)]
    same = (
        have.subsets == msgspec.convert(subsets, list[EndpointSubset])
        and labels == have.metadata.labels
        and have.metadata.annotations.get(OVER_CAPACITY) == annotation
    )
    if same:
        return []
    body = {
        "metadata": {
            "labels": {**dict.fromkeys(have.metadata.labels), **labels},
            "annotations": {OVER_CAPACITY: annotation},
        },
        "subsets": subsets,
    }
    revision = have.metadata.resource_version
    return [
        Patch(ENDPOINTS, meta.namespace, meta.name, body, uid=have.metadata.uid, revision=revision)
    ]


def _normalize_subset(subset: Json) -> Json:
    return {key: value for key, value in subset.items() if value}


def _pod_address_entry(service: Service, pod: Pod) -> _PodAddress | None:
    everybody = service.spec.publish_not_ready_addresses
    if not can_be_endpoint(pod) or (pod.metadata.deleting and not everybody):
        return None
    ports = resolve_ports(service, pod)
    family = service_ip_families(service)[0]
    ip = next((ip for ip in pod_ips(pod) if family_of(ip) == family), "")
    if not ip or (service.spec.ports and not ports):
        return None
    order = (pod.status.pod_ip, pod.metadata.uid)
    return _PodAddress(order, ports, everybody or pod.ready, _endpoint_address(service, pod, ip))


def _build_subsets(entries: Iterable[_PodAddress | None]) -> tuple[list[Json], bool]:
    """Return the Endpoints' `subsets`, and whether they were truncated to 1000 addresses."""
    listed = sorted(filter(None, entries), key=lambda entry: entry.order)
    groups: dict[PortSet, tuple[list[Json], list[Json]]] = {}
    for entry in listed[:MAX_ADDRESSES]:
        ready, not_ready = groups.setdefault(entry.ports, ([], []))
        (ready if entry.ready else not_ready).append(entry.address)
    subsets = [
        _normalize_subset(
            {
                "addresses": ready,
                "notReadyAddresses": not_ready,
                "ports": [_without_empty_fields(p) for p in ports_to_json(ports)],
            }
        )
        for ports, (ready, not_ready) in sorted(groups.items())
    ]
    return subsets, len(listed) > MAX_ADDRESSES


def _without_empty_fields(port: Json) -> Json:
    return {key: value for key, value in port.items() if value != ""}


def _endpoint_address(service: Service, pod: Pod, ip: str) -> Json:
    full = {
        "ip": ip,
        "hostname": endpoint_hostname(service, pod),
        "nodeName": pod.spec.node_name,
        "targetRef": pod_reference(pod),
    }
    return {key: value for key, value in full.items() if value}


class EndpointsController:
    """Maintains the Endpoints object of each Service that has a selector."""

    name = "endpoints-controller"

    def __init__(self) -> None:
        self.sources = (
            Source(SERVICE, own_key),
            Source(POD, pod_service_keys, BATCH_S),
            Source(ENDPOINTS, own_key),
        )
        self.indices = INDICES
        self._memos: dict[str, PerPodCache[_PodAddress | None]] = {}

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Update the Endpoints of the Service `key`.

        If the Service is gone, delete its Endpoints, provided that this controller manages them.
        """
        if not env.current:
            return Result()
        memo = self._memos.pop(key, None) or PerPodCache()
        have: Endpoints | None = env.caches[ENDPOINTS].get(key)
        service: Service | None = env.caches[SERVICE].get(key)
        if service is None:
            namespace, name = split_key(key)
            ours = have is not None and have.metadata.labels.get(MANAGED_BY) == _MANAGER
            if have is None or not ours or have.metadata.deleting:
                return Result()
            if await env.fetch(SERVICE, name, namespace) is not None:
                return BEHIND
            return Result([delete(ENDPOINTS, have.metadata)])
        ignored = not service.spec.selector or service.spec.type == "ExternalName"
        if ignored or service.metadata.deleting:
            return Result()
        pods = selected_pods(env.caches, service)
        if len(pods) >= FEWEST_PODS:
            self._memos[key] = memo
        return Result(reconcile(service, pods, have, memo)).paced(len(pods))
