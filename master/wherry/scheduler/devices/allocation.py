"""Turns the devices that the allocator has picked into a claim's `status.allocation`. Pure."""

from collections.abc import Mapping, Sequence
from math import ceil
from typing import Any
from uuid import NAMESPACE_OID, uuid5

from wherry.api.objects import LabelSelectorRequirement, NodeSelector, NodeSelectorTerm
from wherry.api.objects.resource_claim import (
    AllocatedDevices,
    Allocation,
    DeviceClass,
    DeviceResult,
    ResourceClaim,
    applies_to_request,
)
from wherry.scheduler.devices.allocator import DevicePick


def allocation_of(
    claim: ResourceClaim, picks: Sequence[DevicePick], classes: Mapping[str, DeviceClass], node: str
) -> Allocation:
    """Return the `status.allocation` of `claim`, from those `picks` that belong to it."""
    own = [pick for pick in picks if pick.claim is claim]
    devices = AllocatedDevices(
        results=list(map(_device_result, own)), config=_allocation_config(claim, own, classes)
    )
    return Allocation(devices=devices, node_selector=_allocation_node_selector(own, node))


def _device_result(pick: DevicePick) -> DeviceResult:
    device = pick.offer.device
    where = pick.offer.id
    shared = device.allow_multiple_allocations
    share = uuid5(NAMESPACE_OID, " ".join((pick.claim.metadata.uid, pick.name, *where)))
    return DeviceResult(
        request=pick.name,
        driver=where.driver,
        pool=where.pool,
        device=where.device,
        admin_access=pick.request.admin_access,
        tolerations=pick.request.tolerations,
        share_id=str(share) if shared else "",
        consumed_capacity={k: f"{ceil(v * 10**9)}n" for k, v in pick.share.items() if shared},
        binding_conditions=device.binding_conditions,
        binding_failure_conditions=device.binding_failure_conditions,
    )


def _allocation_config(
    claim: ResourceClaim, picks: Sequence[DevicePick], classes: Mapping[str, DeviceClass]
) -> list[dict[str, Any]]:
    """Return an allocation's `config`: the DeviceClasses' entries, then the claim's.

    The entries are copied because a class may change before the driver reads them.
    """
    chosen = {pick.name: pick.request.device_class_name for pick in picks}
    of_classes = [
        {**each, "source": "FromClass", "requests": [r for r in chosen if chosen[r] == name]}
        for name in dict.fromkeys(chosen.values())
        for each in classes[name].spec.config
    ]
    return of_classes + [
        {**each, "source": "FromClaim"}
        for each in claim.spec.devices.config
        if any(applies_to_request(each.get("requests", []), request) for request in chosen)
    ]


def _allocation_node_selector(picks: Sequence[DevicePick], node: str) -> NodeSelector | None:
    """Return a selector for the nodes that reach all picked devices; None for every node.

    Terms can be merged because the node selector of a device has only one.
    """
    offers = [pick.offer for pick in picks]
    if any(offer.node_name or offer.device.binds_to_node for offer in offers):
        here = LabelSelectorRequirement(key="metadata.name", operator="In", values=[node])
        return NodeSelector(node_selector_terms=[NodeSelectorTerm(match_fields=[here])])
    terms = [t for o in offers if o.node_selector for t in o.node_selector.node_selector_terms]
    terms = [term for index, term in enumerate(terms) if term not in terms[:index]]
    merged = NodeSelectorTerm(
        match_expressions=[each for term in terms for each in term.match_expressions],
        match_fields=[each for term in terms for each in term.match_fields],
    )
    return NodeSelector(node_selector_terms=[merged]) if terms else None
