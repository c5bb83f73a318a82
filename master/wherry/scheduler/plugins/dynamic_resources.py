"""DynamicResources: a pod goes where its ResourceClaims have devices, or can get them.

Source: kubernetes `pkg/scheduler/framework/plugins/dynamicresources`.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from wherry.api.objects import Node, Pod
from wherry.api.objects.pod import PodResourceClaim, why_not_claim_owner
from wherry.api.objects.resource_claim import (
    MAX_CONSUMERS,
    ResourceClaim,
    claim_name,
    resource_claim_keys,
)
from wherry.scheduler.binding.pre_bind_writes import PreBindError, PreBindStep
from wherry.scheduler.cache.assumed import ClaimCaches
from wherry.scheduler.cache.node_info import NodeInfo, PodInfo
from wherry.scheduler.devices.allocation import allocation_of
from wherry.scheduler.devices.allocator import Allocator, Picks, allocated_devices
from wherry.scheduler.devices.claim_writes import ClaimWrites
from wherry.scheduler.devices.inventory import Inventory
from wherry.scheduler.framework import ClusterEvent, ClusterView, NodeFilter, Rejection
from wherry.scheduler.plugins.node_affinity import compile_node_selector
from wherry.scheduler.plugins.normalize import normalize_scores

ELSEWHERE: Final = "resourceclaim not available on the node"
_MAX_ALTERNATIVES: Final = 8


@dataclass(frozen=True, slots=True)
class DynamicResources:
    """Filters, scores and reserves the devices of ResourceClaims. No pod is preempted for them."""

    name: str = "DynamicResources"
    wakes: ClusterEvent = ClusterEvent.DEVICE
    local: bool = False

    def pre_filter(self, pod: PodInfo, cluster: ClusterView) -> NodeFilter | Rejection | None:
        """Reject nodes that do not reach the allocated devices, or lack free ones."""
        if not pod.pod.spec.resource_claims:
            return None
        known = cluster.claimable
        for entry in pod.pod.spec.resource_claims:
            if why := _why_claim_unusable(pod.pod, entry, known):
                return self._rejection(why)
        claims = _pod_resource_claims(pod.pod, known)
        allocated = [
            compile_node_selector(a.node_selector) for c in claims if (a := c.status.allocation)
        ]
        allocator = _build_allocator(claims, known)

        def filter_node(info: NodeInfo) -> Rejection | None:
            if info.node is None or not all(reaches(info.node) for reaches in allocated):
                return self._rejection(ELSEWHERE)
            picks = allocator.allocate(info.node)
            return self._rejection(picks) if isinstance(picks, str) else None

        return filter_node

    def score(
        self, pod: PodInfo, nodes: Iterable[NodeInfo], cluster: ClusterView
    ) -> Sequence[int] | None:
        """Prefer nodes that have the earlier alternatives of `firstAvailable`."""
        if not pod.pod.spec.resource_claims:
            return None
        claims = _pod_resource_claims(pod.pod, cluster.claimable)
        if not any(r.first_available for c in claims for r in c.spec.devices.requests):
            return None
        allocator = _build_allocator(claims, cluster.claimable)
        ranks = [
            _first_available_rank(allocator.allocate(info.node)) if info.node else 0
            for info in nodes
        ]
        worst = min(ranks)
        return normalize_scores([rank - worst for rank in ranks])

    def reserve(self, pod: PodInfo, node: Node, cluster: ClusterView) -> PreBindStep | None:
        """Assume the allocations of the pod's ResourceClaims, and return their PreBind writes.

        Existing allocations are assumed too, since their last consumer may be terminating. Return
        None if the pod has no claims.
        """
        known = cluster.claimable
        if not (claims := _pod_resource_claims(pod.pod, known)):
            return None
        picks = _build_allocator(claims, known).allocate(node)
        if isinstance(picks, str):
            raise PreBindError(picks)
        assumed = []
        for claim in claims:
            allocation = claim.status.allocation or allocation_of(
                claim, picks, known.device_classes.watched, node.metadata.name
            )
            assumed.append(replace(claim, status=replace(claim.status, allocation=allocation)))
            known.resource_claims.assume(pod.uid, claim.metadata.key, assumed[-1])
        writes = ClaimWrites(pod.pod.metadata, assumed, known.resource_claims)
        return PreBindStep(self.name, writes.reserve)

    def unreserve(self, pod: PodInfo, cluster: ClusterView) -> PreBindStep | None:
        """Release the claims that an earlier attempt reserved on a node that no longer fits."""
        known = cluster.claimable
        held = [
            claim
            for claim in _pod_resource_claims(pod.pod, known)
            if claim.is_reserved_for(pod.uid)
        ]
        writes = ClaimWrites(pod.pod.metadata, held, known.resource_claims)
        return PreBindStep(self.name, writes.release) if held else None

    def _rejection(self, reason: str) -> Rejection:
        return Rejection(self.name, (reason,), resolvable=False)


def _pod_resource_claims(pod: Pod, known: ClaimCaches) -> list[ResourceClaim]:
    return list(filter(None, map(known.resource_claims.get, resource_claim_keys(pod))))


def _build_allocator(claims: Sequence[ResourceClaim], known: ClaimCaches) -> Allocator:
    pending = [claim for claim in claims if claim.status.allocation is None]
    inventory, used = (
        known.slices.memoize_derived(Inventory),
        known.resource_claims.memoize_derived(allocated_devices),
    )
    return Allocator(pending, known.device_classes.watched, inventory, used)


def _why_claim_unusable(pod: Pod, entry: PodResourceClaim, known: ClaimCaches) -> str:
    """Return why a claim keeps the pod from every node, "" if it does not."""
    meta, name = pod.metadata, claim_name(entry, pod.status.resource_claim_statuses)
    if name is None:
        return f'pod "{meta.key}": ResourceClaim not created yet'
    claim = known.resource_claims.get(f"{meta.namespace}/{name}")
    if claim is None:
        return name and f'could not find ResourceClaim "{meta.namespace}/{name}"'
    if claim.metadata.deleting:
        return f'resourceclaim "{name}" is being deleted'
    foreign = why_not_claim_owner(meta, "ResourceClaim", claim.metadata)
    if foreign and entry.resource_claim_template_name:
        return foreign
    if len(claim.status.reserved_for) >= MAX_CONSUMERS and not claim.is_reserved_for(meta.uid):
        return "resourceclaim in use"
    missing = (
        f"request {request}: device class {each.device_class_name} does not exist"
        for asked in claim.spec.devices.requests
        for request, each in asked.alternatives.items()
        if known.device_classes.get(each.device_class_name) is None
    )
    return "" if claim.status.allocation else next(missing, "")


def _first_available_rank(picks: Picks | str) -> int:
    if isinstance(picks, str):
        return 0
    chosen = {(pick.claim.metadata.key, pick.name): pick for pick in picks}
    return sum(
        _MAX_ALTERNATIVES - list(request.alternatives).index(pick.name)
        for pick in chosen.values()
        for request in pick.claim.spec.devices.requests
        if pick.name in request.alternatives
    )
