"""DynamicResources: a pod goes where its ResourceClaims have devices, or can get them.

Source: kubernetes `pkg/scheduler/framework/plugins/dynamicresources`.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from wherry.api.kinds import RESOURCE_CLAIM
from wherry.api.objects import Node, Pod
from wherry.api.objects.pod import (
    ExtendedResourceClaimStatus,
    PodResourceClaim,
    why_not_claim_owner,
)
from wherry.api.objects.resource_claim import (
    MAX_CONSUMERS,
    ResourceClaim,
    claim_name,
)
from wherry.scheduler.binding.pre_bind_writes import PreBindError, PreBindStep, PreBindWriter
from wherry.scheduler.cache.assumed import ClaimCaches
from wherry.scheduler.cache.node_info import NodeInfo, PodInfo
from wherry.scheduler.devices.allocation import allocation_of
from wherry.scheduler.devices.allocator import Allocator, Picks, SelectorError, allocated_devices
from wherry.scheduler.devices.claim_writes import ClaimWrites
from wherry.scheduler.devices.extended_resources import (
    build_extended_claim,
    create_claim,
    extended_claim_key,
    write_claim_status,
)
from wherry.scheduler.devices.inventory import Inventory
from wherry.scheduler.framework import ClusterEvent, ClusterView, NodeFilter, Rejection
from wherry.scheduler.plugins.node_affinity import NodeTest, compile_node_selector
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
        if not pod.pod.spec.resource_claims and not pod.requests.extended:
            return None
        known = cluster.claimable
        for entry in pod.pod.spec.resource_claims:
            if why := _why_claim_unusable(pod.pod, entry, known):
                return self._rejection(why)
        search = _DeviceSearch(pod, known)
        if why := search.why_earlier_claim_unusable():
            return self._rejection(why)
        if not search.is_needed:
            return None

        def filter_node(info: NodeInfo) -> Rejection | None:
            try:
                picks = search.allocate(info)
            except SelectorError as error:
                return Rejection(self.name, (str(error),), resolvable=False, fatal=True)
            return self._rejection(picks) if isinstance(picks, str) else None

        return filter_node

    def score(
        self, pod: PodInfo, nodes: Iterable[NodeInfo], cluster: ClusterView
    ) -> Sequence[int] | None:
        """Prefer nodes that have the earlier alternatives of `firstAvailable`."""
        if not pod.pod.spec.resource_claims:
            return None
        search = _DeviceSearch(pod, cluster.claimable)
        if not any(r.first_available for c in search.named for r in c.spec.devices.requests):
            return None
        ranks = [_first_available_rank(search.allocate(info)) for info in nodes]
        worst = min(ranks)
        return normalize_scores([rank - worst for rank in ranks])

    def reserve(self, pod: PodInfo, node: Node, cluster: ClusterView) -> PreBindStep | None:
        """Assume the allocations of the pod's ResourceClaims, and return their PreBind writes.

        Existing allocations are assumed too, since their last consumer may be terminating. Return
        None if there is nothing to write.
        """
        known = cluster.claimable
        meta = pod.pod.metadata
        search = _DeviceSearch(pod, known)
        info = cluster.node(node.metadata.name)
        has_status = pod.pod.status.extended_resource_claim_status is not None
        if info is None or not (search.is_needed or has_status):
            return None
        picks = search.allocate(info)
        if isinstance(picks, str):
            raise PreBindError(picks)
        plan = search.plan_for(info)
        cache = known.resource_claims
        assumed = []
        for claim in plan.claims:
            allocation = claim.status.allocation or allocation_of(
                claim, picks, known.device_classes.watched, node.metadata.name
            )
            assumed.append(replace(claim, status=replace(claim.status, allocation=allocation)))
            assume = cache.assume if claim.metadata.key in cache.watched else cache.assume_created
            assume(pod.uid, claim.metadata.key, assumed[-1])

        async def write(writer: PreBindWriter) -> None:
            if plan.status is not None:
                assumed[-1] = await create_claim(meta, assumed[-1], cache, writer)
            await ClaimWrites(meta, assumed, cache).reserve(writer)
            if plan.status is not None or has_status:
                await write_claim_status(meta, plan.status, writer)

        return PreBindStep(self.name, write)

    def unreserve(self, pod: PodInfo, cluster: ClusterView) -> PreBindStep | None:
        """Release the claims that an earlier attempt reserved on a node that no longer fits.

        A claim for extended resources is deleted, since another node may need other requests.
        """
        meta = pod.pod.metadata
        cache = cluster.claimable.resource_claims
        search = _DeviceSearch(pod, cluster.claimable)
        held = [claim for claim in search.named if claim.is_reserved_for(pod.uid)]
        own = search.earlier
        if own is not None and why_not_claim_owner(meta, "ResourceClaim", own.metadata):
            own = None

        async def write(writer: PreBindWriter) -> None:
            if own is not None:
                await write_claim_status(meta, None, writer)
                await ClaimWrites(meta, [own], cache).release(writer)
                await writer.delete(RESOURCE_CLAIM, own.metadata)
            await ClaimWrites(meta, held, cache).release(writer)

        return PreBindStep(self.name, write) if held or own is not None else None

    def _rejection(self, reason: str) -> Rejection:
        return Rejection(self.name, (reason,), resolvable=False)


@dataclass(frozen=True, slots=True)
class _NodePlan:
    """A pod's claims on a node. If `status` is set, the last claim is for extended resources."""

    claims: Sequence[ResourceClaim]
    status: ExtendedResourceClaimStatus | None
    allocated_on: Sequence[NodeTest]
    allocator: Allocator


class _DeviceSearch:
    """Finds a pod's claims and their devices, node by node.

    The claims differ between nodes, because a node with a device plugin for an extended resource
    needs no claim for it.

    Attributes:
        named: The claims of `spec.resourceClaims`.
        earlier: The claim for extended resources that an earlier attempt has left.
    """

    def __init__(self, pod: PodInfo, known: ClaimCaches) -> None:
        self._pod = pod.pod
        self._known = known
        statuses = pod.pod.status.resource_claim_statuses
        names = dict.fromkeys(claim_name(e, statuses) for e in pod.pod.spec.resource_claims)
        keys = (f"{pod.pod.metadata.namespace}/{name}" for name in names if name)
        self.named = list(filter(None, map(known.resource_claims.get, keys)))
        self.earlier = known.resource_claims.get(extended_claim_key(pod.pod))
        classes = known.classes_by_resource
        self._classes = {name: classes[name] for name in pod.requests.extended if name in classes}
        self._plans: dict[tuple[str, ...], _NodePlan] = {}

    @property
    def is_needed(self) -> bool:
        """Tell whether the pod has or may get any claim."""
        return bool(self.named or self._classes or self.earlier)

    def why_earlier_claim_unusable(self) -> str:
        """Return why the claim of an earlier attempt keeps the pod from every node, or ""."""
        if self.earlier is None:
            return ""
        if self.earlier.metadata.deleting:
            return f'resourceclaim "{self.earlier.metadata.name}" is being deleted'
        return why_not_claim_owner(self._pod.metadata, "ResourceClaim", self.earlier.metadata)

    def allocate(self, info: NodeInfo) -> Picks | str:
        """Return the devices for the claims that have none yet, or why the node lacks them."""
        plan = self.plan_for(info)
        if info.node is None or not all(reaches(info.node) for reaches in plan.allocated_on):
            return ELSEWHERE
        if self.earlier is not None and self.earlier not in plan.claims:
            return ELSEWHERE
        return plan.allocator.allocate(info.node)

    def plan_for(self, info: NodeInfo) -> _NodePlan:
        """Return the claims that the pod needs on a node."""
        lacking = tuple(name for name in self._classes if name not in info.allocatable.extended)
        if lacking not in self._plans:
            self._plans[lacking] = self._build_plan(lacking)
        return self._plans[lacking]

    def _build_plan(self, resources: Iterable[str]) -> _NodePlan:
        claims = list(self.named)
        known = self._known
        extended = build_extended_claim(self._pod, {r: self._classes[r] for r in resources})
        if extended is not None:
            if self.earlier is not None and self.earlier.spec == extended.claim.spec:
                claims.append(self.earlier)
            else:
                claims.append(extended.claim)
        allocations = filter(None, (claim.status.allocation for claim in claims))
        allocator = Allocator(
            [claim for claim in claims if claim.status.allocation is None],
            known.device_classes.watched,
            known.slices.memoize_derived(Inventory),
            known.resource_claims.memoize_derived(allocated_devices),
        )
        return _NodePlan(
            claims,
            extended.status if extended is not None else None,
            [compile_node_selector(allocation.node_selector) for allocation in allocations],
            allocator,
        )


def _why_claim_unusable(pod: Pod, entry: PodResourceClaim, known: ClaimCaches) -> str:
    """Return why a claim keeps the pod from every node, "" if it does not."""
    meta = pod.metadata
    name = claim_name(entry, pod.status.resource_claim_statuses)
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
