"""Deletes pods whose devices have a NoExecute taint that their claim does not tolerate. Pure.

Source: kubernetes `pkg/controller/devicetainteviction`.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final

from wherry.api.kinds import POD
from wherry.api.kinds import RESOURCE_CLAIM as CLAIM
from wherry.api.kinds import RESOURCE_SLICE as SLICE
from wherry.api.objects import Pod, Taint
from wherry.api.objects.resource_claim import DeviceResult, ResourceClaim, resource_claim_keys
from wherry.api.objects.resource_slice import ResourceSlice, current_slices
from wherry.control.framework import (
    NOTHING,
    Action,
    Caches,
    Delete,
    Environment,
    Index,
    Result,
    Source,
    own_key,
)
from wherry.control.guarded import normal
from wherry.controllers.pre_delete_reads import BEHIND, cached_matches_live
from wherry.controllers.workload.pod_disruption import disruption_target_patch
from wherry.controllers.workload.pod_node_lookups import (
    NO_EXECUTE,
    TaintId,
    taint_id,
    tolerated_until,
)

_WHY: Final = (
    "DeletionByDeviceTaintManager",
    "Device Taint manager: deleting due to NoExecute taint",
)
_POOL: Final = "pool"


def _pool_key(each: ResourceSlice) -> str:
    return f"{each.spec.driver}/{each.spec.pool.name}"


def _claims_in_pool(caches: Caches, old: Any, new: Any) -> Iterable[str]:
    return [claim.metadata.key for claim in caches[CLAIM].by_index(_POOL, _pool_key(new or old))]


class DeviceTaintEvictionController:
    """Evicts pods whose devices have a NoExecute taint that their claim does not tolerate."""

    name = "device-taint-eviction-controller"
    indices = (
        Index(SLICE, _POOL, lambda each: (_pool_key(each),)),
        Index(CLAIM, _POOL, lambda claim: [f"{r.driver}/{r.pool}" for r in claim.results]),
    )
    sources = (
        Source(CLAIM, own_key),
        Source(SLICE, _claims_in_pool),
        Source(POD, lambda _, old, new: resource_claim_keys(new or old)),
    )

    def __init__(self) -> None:
        self._first_seen: dict[str, dict[TaintId, float]] = {}

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Evict the pods of the ResourceClaim `key` once its device tolerations have expired."""
        claim: ResourceClaim = env.caches[CLAIM].get(key) or ResourceClaim()
        tainted = [
            (each, taints) for each in claim.results if (taints := _device_taints(each, env.caches))
        ]
        before = self._first_seen.pop(key, {})
        if not tainted:
            return NOTHING
        ids = [taint_id(taint) for _, taints in tainted for taint in taints]
        seen = self._first_seen[key] = {each: before.get(each, env.now) for each in ids}
        dates = [tolerated_until(each.tolerations, taints, seen) for each, taints in tainted]
        due = min((date for date in dates if date is not None), default=None)
        if due is None or not env.current:
            return NOTHING
        if due > env.now:
            return Result(again_s=due - env.now)
        actions = list(_eviction_actions(claim, env))
        pools = sorted({f"{each.driver}/{each.pool}" for each, _ in tainted}) if actions else ()
        for each in [s for pool in pools for s in env.caches[SLICE].by_index(_POOL, pool)]:
            if not await cached_matches_live(env, SLICE, each.metadata):
                return BEHIND
        return Result(actions)


def _device_taints(result: DeviceResult, caches: Caches) -> list[Taint]:
    pool = current_slices(list(caches[SLICE].by_index(_POOL, f"{result.driver}/{result.pool}")))
    devices = (each for spec in pool for each in spec.devices if each.name == result.device)
    return [taint for each in devices for taint in each.taints if taint.effect == NO_EXECUTE]


def _eviction_actions(claim: ResourceClaim, env: Environment) -> Iterator[Action]:
    for consumer in claim.status.reserved_for:
        pod: Pod | None = env.caches[POD].get(f"{claim.metadata.namespace}/{consumer.name}")
        if pod is None or pod.metadata.uid != consumer.uid or not pod.active:
            continue
        if pod.spec.node_name and claim.metadata.key in resource_claim_keys(pod):
            meta = pod.metadata
            yield disruption_target_patch(pod, _WHY, env.now)
            yield normal(POD, meta, "DeviceTaintManagerEviction", "Marking for deletion")
            yield Delete(POD, meta.namespace, meta.name, meta.uid)
