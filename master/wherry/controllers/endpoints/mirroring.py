"""Mirrors the Endpoints of Services without a selector into EndpointSlices. Pure.

Proxies and DNS read EndpointSlices alone, so this is how a Service reaches a database outside of
the cluster. Endpoints with the label `skip-mirror`, and those that old clients elect a leader by,
are left out. Of each set of ports 1000 addresses are mirrored, 100 to a slice.
Source: kubernetes `pkg/controller/endpointslicemirroring`.
"""

import ipaddress
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from wherry.api import Json
from wherry.api.kinds import ENDPOINT_SLICE, ENDPOINTS, SERVICE
from wherry.api.objects import Service
from wherry.api.objects.service import SERVICE_NAME_LABEL
from wherry.control.framework import (
    Action,
    Caches,
    Create,
    Delete,
    Emit,
    Environment,
    Index,
    Patch,
    Result,
    Source,
    controller_reference,
    own_key,
    reference,
)
from wherry.controllers.endpoints.slices import MANAGED_BY, MAX_ENDPOINTS
from wherry.controllers.views import (
    EndpointAddress,
    Endpoints,
    EndpointSlice,
    SliceEndpoint,
    SlicePort,
    to_dict,
)

MANAGER: Final = "endpointslicemirroring-controller.k8s.io"
SKIP: Final = "endpointslice.kubernetes.io/skip-mirror"
MAX_ADDRESSES: Final = 1000
"""The most mirrored addresses with the same ports (`--mirroring-max-endpoints-per-subset`)."""
_LEADER: Final = "control-plane.alpha.kubernetes.io/leader"
_NOT_COPIED: Final = (
    "endpoints.kubernetes.io/last-change-trigger-time",
    "kubectl.kubernetes.io/last-applied-configuration",
)
_MIRRORED: Final = "mirrored"
Group = tuple[str, tuple[SlicePort, ...]]
"""Address family and ports, which the endpoints of a slice have in common."""


def reconcile(endpoints: Endpoints, slices: Sequence[EndpointSlice]) -> list[Action]:
    """Return the actions that make EndpointSlices mirror the Endpoints object `endpoints`.

    `slices` are the EndpointSlices that mirror it already.
    """
    wanted, left_out = _desired_endpoints(endpoints)
    actions: list[Action] = []
    have: dict[Group, list[EndpointSlice]] = {}
    for each in sorted(slices, key=lambda s: s.metadata.name):
        have.setdefault((each.address_type, tuple(each.ports)), []).append(each)
    for group in sorted({**wanted, **have}, key=repr):
        all_ = wanted.get(group, [])
        parts = [all_[at : at + MAX_ENDPOINTS] for at in range(0, len(all_), MAX_ENDPOINTS)]
        old = have.get(group, [])
        for part, slice_ in zip(parts, old, strict=False):
            actions += _update_slice_patches(endpoints, part, slice_)
        actions += [_create_slice_action(endpoints, group, part) for part in parts[len(old) :]]
        actions += _delete_slice_actions(old[len(parts) :])
    if actions and left_out:
        message = (
            f"A max of {MAX_ADDRESSES} addresses can be mirrored to EndpointSlices per Endpoints "
            f"subset. {left_out} addresses were skipped"
        )
        ref = reference(ENDPOINTS, endpoints.metadata)
        actions.append(Emit(ref, "Warning", "TooManyAddressesToMirror", message))
    return actions


def _desired_endpoints(endpoints: Endpoints) -> tuple[dict[Group, list[Json]], int]:
    """Return the endpoints to mirror by (family, ports), and the number over the limit."""
    found: dict[Group, dict[str, Json]] = {}
    for subset in endpoints.subsets:
        ports = tuple(msgspec.convert({"name": "", **port}, SlicePort) for port in subset.ports)
        for ready, addresses in ((False, subset.not_ready_addresses), (True, subset.addresses)):
            for address in addresses:
                ip = ipaddress.ip_address(address.ip)
                group = found.setdefault((f"IPv{ip.version}", ports), {})
                group[str(ip)] = _build_endpoint(str(ip), address, ready=ready)
    kept = {
        group: [each for _, each in sorted(by_ip.items())][:MAX_ADDRESSES]
        for group, by_ip in found.items()
    }
    return kept, sum(map(len, found.values())) - sum(map(len, kept.values()))


def _build_endpoint(ip: str, address: EndpointAddress, *, ready: bool) -> Json:
    more = {
        "hostname": address.hostname,
        "nodeName": address.node_name,
        "targetRef": address.target_ref,
    }
    conditions = {"ready": ready}
    return {"addresses": [ip], "conditions": conditions} | {k: v for k, v in more.items() if v}


def _create_slice_action(endpoints: Endpoints, group: Group, part: list[Json]) -> Create:
    meta = endpoints.metadata
    (family, ports) = group
    metadata = {
        "generateName": f"{meta.name}-",
        "labels": _slice_labels(endpoints),
        "annotations": _slice_annotations(endpoints),
        "ownerReferences": [controller_reference(ENDPOINTS, meta)],
    }
    body = {"addressType": family, "endpoints": part, "ports": [to_dict(port) for port in ports]}
    return Create(ENDPOINT_SLICE, meta.namespace, {"metadata": metadata, **body})


def _update_slice_patches(
    endpoints: Endpoints, part: list[Json], old: EndpointSlice
) -> Sequence[Patch]:
    was = old.metadata
    labels = _slice_labels(endpoints)
    annotations = _slice_annotations(endpoints)
    same = msgspec.convert(part, list[SliceEndpoint]) == old.endpoints
    if same and (labels, annotations) == (was.labels, was.annotations):
        return ()
    metadata = {
        "labels": {name: labels.get(name) for name in {**was.labels, **labels}},
        "annotations": {k: annotations.get(k) for k in {**was.annotations, **annotations}},
    }
    return (
        Patch(
            ENDPOINT_SLICE,
            was.namespace,
            was.name,
            {"metadata": metadata, "endpoints": part},
            uid=was.uid,
            revision=was.resource_version,
        ),
    )


def _delete_slice_actions(slices: Iterable[EndpointSlice]) -> list[Delete]:
    gone = [slice_.metadata for slice_ in slices if not slice_.metadata.deleting]
    return [Delete(ENDPOINT_SLICE, meta.namespace, meta.name, meta.uid) for meta in gone]


def _slice_labels(endpoints: Endpoints) -> dict[str, str]:
    meta = endpoints.metadata
    return {**meta.labels, SERVICE_NAME_LABEL: meta.name, MANAGED_BY: MANAGER}


def _slice_annotations(endpoints: Endpoints) -> dict[str, str]:
    return {k: v for k, v in endpoints.metadata.annotations.items() if k not in _NOT_COPIED}


def _should_mirror(endpoints: Endpoints, service: Service | None) -> bool:
    if service is None or service.spec.selector:
        return False
    meta = endpoints.metadata
    return meta.labels.get(SKIP) != "true" and _LEADER not in meta.annotations


def _mirrored_endpoints_index(slice_: EndpointSlice) -> Sequence[str]:
    """Return the key of the Endpoints that the slice mirrors; none for another manager's slice."""
    labels = slice_.metadata.labels
    namespace = slice_.metadata.namespace
    mine = labels.get(MANAGED_BY) == MANAGER and SERVICE_NAME_LABEL in labels
    return (f"{namespace}/{labels[SERVICE_NAME_LABEL]}",) if mine else ()


def _slice_keys(_caches: Caches, old: EndpointSlice | None, new: EndpointSlice | None) -> set[str]:
    return {
        key
        for slice_ in (old, new)
        if slice_ is not None
        for key in _mirrored_endpoints_index(slice_)
    }


class EndpointSliceMirroringController:
    """Mirrors the Endpoints of each Service without a selector into EndpointSlices."""

    name = "endpointslice-mirroring-controller"
    sources = (
        Source(ENDPOINTS, own_key),
        Source(SERVICE, own_key),
        Source(ENDPOINT_SLICE, _slice_keys),
    )
    indices = (Index(ENDPOINT_SLICE, _MIRRORED, _mirrored_endpoints_index),)

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Mirror the Endpoints `key` into EndpointSlices, or delete slices no longer wanted."""
        if not env.current:
            return Result()
        slices: Sequence[EndpointSlice] = env.caches[ENDPOINT_SLICE].by_index(_MIRRORED, key)
        endpoints: Endpoints | None = env.caches[ENDPOINTS].get(key)
        service = env.caches[SERVICE].get(key)
        if endpoints is None or not _should_mirror(endpoints, service):
            return Result(_delete_slice_actions(slices))
        return Result(() if endpoints.metadata.deleting else reconcile(endpoints, slices))
