"""The writes that keep the Services of own addresses and their record, and what they lack. Pure."""

import hashlib
from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from wherry.addons.ingress.cluster_view import NAME, NAMESPACE
from wherry.addons.ingress.gateways.listener import ConditionProblem
from wherry.addons.ingress.gateways.own_address import OwnAddress, OwnAddresses
from wherry.addons.ingress.gateways.sharing import HOW_TO_GET_ONE
from wherry.api import Json
from wherry.api.gateway import GATEWAY, GROUP
from wherry.api.kinds import CONFIG_MAP, SERVICE
from wherry.api.load_balancer import METALLB_ADDRESSES, METALLB_PREFIXES, addresses_of, condition_of
from wherry.api.objects import ObjectMeta, Service
from wherry.api.objects.own_addresses import (
    HOLDERS_ANNOTATION,
    OWNER_ANNOTATION,
    RECORD_NAME,
    AddressRecord,
    parse_records,
)
from wherry.control.framework import Apply, Delete, Patch
from wherry.control.guarded import delete, patch

MAX_DELETED: Final = 1000
"""The record keeps the names of this many deleted objects."""
_DIGEST: Final = "wherry.io/applied"
"""Shows that a label or annotation is no longer wanted."""


def address_writes(
    addresses: OwnAddresses, shared: Service, now: float
) -> Iterator[Apply | Patch | Delete]:
    """Yield the writes that are due. A name is recorded before it gets its Service."""
    actual = parse_records(addresses.record.data)
    desired = _desired_records(addresses, actual, round(now, 2))
    meta = addresses.record.metadata
    notes = {} if addresses.holders is None else {HOLDERS_ANNOTATION: " ".join(addresses.holders)}
    if desired != actual or not notes.items() <= meta.annotations.items():
        yield _record_write(meta, actual, desired, notes)
    for name, each in addresses.desired.items():
        if each.ports and name in actual and shared.metadata.name and not _is_applied(each, shared):
            yield Apply(SERVICE, NAMESPACE, name, _service_body(each, shared))
    for name, service in addresses.services.items():
        if (
            name not in addresses.desired
            and desired.get(name) == actual.get(name)
            and not service.metadata.deleting
        ):
            yield delete(SERVICE, service.metadata)


def _desired_records(
    addresses: OwnAddresses, actual: dict[str, AddressRecord], now: float
) -> dict[str, AddressRecord]:
    held = {name: ip for name, each in addresses.services.items() for ip in addresses_of(each)[:1]}
    taken = set(held.values())
    found = {}
    needed = (name for name, each in addresses.desired.items() if each.ports)
    for name in sorted({*actual, *needed, *addresses.services} - addresses.released):
        old = actual.get(name, AddressRecord(since_s=now))
        if old.deleted_s and name in addresses.desired:
            old = old.recreated(now)
        found[name] = replace(
            old,
            address=held.get(name, "" if old.address in taken else old.address),
            deleted_s=0 if name in addresses.desired else old.deleted_s or now,
        )
    deleted = sorted((each.deleted_s, name) for name, each in found.items() if each.deleted_s)
    for _, name in deleted[:-MAX_DELETED]:
        del found[name]
    return found


def _record_write(
    meta: ObjectMeta,
    actual: dict[str, AddressRecord],
    desired: dict[str, AddressRecord],
    annotations: dict[str, str],
) -> Apply | Patch:
    if not meta.name:  # empty, since only a patch can be made to fail if the cache is behind
        body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": RECORD_NAME}}
        return Apply(CONFIG_MAP, NAMESPACE, RECORD_NAME, body)
    data = {name: msgspec.json.encode(each).decode() for name, each in desired.items()}
    change = {"metadata": {"annotations": annotations}, "data": dict.fromkeys(actual) | data}
    return patch(CONFIG_MAP, meta, change)


def _service_body(address: OwnAddress, shared: Service) -> Json:
    labels = dict(address.labels)
    annotations = dict(address.annotations)
    if address.kind == GATEWAY and len(address.meta.name) <= 63:
        labels[f"{GROUP}/gateway-name"] = address.meta.name
    annotations[OWNER_ANNOTATION] = f"{address.kind.kind}/{address.meta.key}"
    spec: Json = {
        "type": "LoadBalancer",
        "allocateLoadBalancerNodePorts": False,  # they would be open at every node's address
        "externalTrafficPolicy": "Local",
        "ipFamilyPolicy": "PreferDualStack",
        "selector": shared.spec.selector,
        "ports": [
            {"name": f"port-{public}", "protocol": "TCP", "port": public, "targetPort": port.number}
            for public, port in sorted(address.ports.items())
        ],
    }
    for prefix in METALLB_PREFIXES if address.requested else ():
        annotations.pop(prefix + METALLB_ADDRESSES, None)
    if len(address.requested) == 1:
        spec["loadBalancerIP"] = address.requested[0]
    elif address.requested:
        annotations[METALLB_PREFIXES[0] + METALLB_ADDRESSES] = ",".join(address.requested)
    owner = {"apiVersion": "v1", "kind": "Service", "name": NAME, "uid": shared.metadata.uid}
    meta = {
        "name": address.name,
        "labels": labels,
        "annotations": annotations,
        "ownerReferences": [owner],
    }
    body = {"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": spec}
    annotations[_DIGEST] = hashlib.sha256(msgspec.json.encode(body, order="sorted")).hexdigest()[
        :16
    ]
    return body


def _is_applied(address: OwnAddress, shared: Service) -> bool:
    actual = address.service
    desired = msgspec.convert(_service_body(address, shared), Service)
    targets = {each.port: each.target_port for each in actual.spec.ports}
    return (
        desired.metadata.annotations.items() <= actual.metadata.annotations.items()
        and desired.metadata.labels.items() <= actual.metadata.labels.items()
        and (desired.spec.type, desired.spec.selector) == (actual.spec.type, actual.spec.selector)
        and desired.spec.load_balancer_ip in ("", actual.spec.load_balancer_ip)
        and all(targets.get(each.port) == each.target_port for each in desired.spec.ports)
    )


def address_problem(
    address: OwnAddress, addresses: OwnAddresses, shared: Service
) -> ConditionProblem | None:
    """Return why clients do not reach an own address as it is asked for; None if they do."""
    service = f"Service {NAMESPACE}/{address.name}"
    given = addresses_of(address.service)
    if not _is_applied(address, shared):
        return ConditionProblem(
            "Pending", f"{service} is not written yet; if that lasts, an Event says why"
        )
    if not addresses.is_separate(address):
        reason = "AddressNotUsable"
        why = "has the shared address or a node's, so it is not served"
    elif missing := [each for each in address.requested if each not in given]:
        reason = "AddressNotUsable"
        why = f"does not get {', '.join(missing)}"
    elif not given:
        reason = "AddressNotAssigned"
        why = "has no address"
    else:
        return None
    if (condition := condition_of(address.service)) and condition.status == "False":
        why += f" ({condition.message})"
    return ConditionProblem(reason, f"{service} {why}; {HOW_TO_GET_ONE}")
