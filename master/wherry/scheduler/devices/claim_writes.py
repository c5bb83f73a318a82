"""Writes the scheduler's assumed allocations into a pod's ResourceClaims. Pure.

Allocation and first consumer are one write, because the claim controller deallocates a claim that
has no consumer. Pods that share a claim assume the same allocation, and the first one writes it.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from wherry.api.kinds import RESOURCE_CLAIM
from wherry.api.objects import ObjectMeta
from wherry.api.objects.resource_claim import DELETE_PROTECTION, ResourceClaim
from wherry.api.times import format_time, parse_time
from wherry.scheduler.binding.pre_bind_writes import BIND_TIMEOUT_S, PreBindError, PreBindWriter
from wherry.scheduler.cache.assumed import AssumeCache


@dataclass(frozen=True, slots=True)
class ClaimWrites:
    """The PreBind writes to one pod's ResourceClaims; `claims` are the assumed copies."""

    pod: ObjectMeta
    claims: Sequence[ResourceClaim]
    cache: AssumeCache[ResourceClaim]

    async def reserve(self, writer: PreBindWriter) -> None:
        """Allocate and reserve the claims, and wait for the binding conditions of their devices."""
        try:
            for claim in self.claims:
                await self._write_reservation(claim, writer)
            while [
                c
                for c in self.claims
                if not _binding_conditions_met(self._watched_claim(c), writer.now)
            ]:
                await writer.wait_for_change(
                    *((RESOURCE_CLAIM, c.metadata.key) for c in self.claims)
                )
        except PreBindError:
            await self.release(writer)
            raise

    async def release(self, writer: PreBindWriter) -> None:
        """Remove the pod from `status.reservedFor` of its ResourceClaims."""
        for key in (claim.metadata.key for claim in self.claims):
            while (claim := self.cache.watched.get(key)) and claim.is_reserved_for(self.pod.uid):
                body = {"status": claim.releasing(self.pod.uid)}
                await writer.patch(RESOURCE_CLAIM, claim.metadata, body, "status")

    def _watched_claim(self, assumed: ResourceClaim) -> ResourceClaim:
        meta = assumed.metadata
        claim = self.cache.watched.get(meta.key)
        if claim is None or claim.metadata.uid != meta.uid or claim.metadata.deleting:
            raise PreBindError(f"claim {meta.key} got deleted in the meantime")
        allocation = claim.status.allocation
        expected = assumed.status.allocation
        if allocation and expected and allocation.node_selector != expected.node_selector:
            raise PreBindError(f"claim {meta.key} got allocated elsewhere in the meantime")
        return claim

    async def _write_reservation(self, assumed: ResourceClaim, writer: PreBindWriter) -> None:
        while not (claim := self._watched_claim(assumed)).is_reserved_for(self.pod.uid):
            meta = claim.metadata
            status = claim.reserving(self.pod)
            if claim.status.allocation is None:
                if DELETE_PROTECTION not in meta.finalizers:
                    body = {"metadata": {"finalizers": [*meta.finalizers, DELETE_PROTECTION]}}
                    await writer.patch(RESOURCE_CLAIM, meta, body)
                    continue
                dated = {"allocationTimestamp": format_time(writer.now)}
                status["allocation"] = msgspec.to_builtins(assumed.status.allocation) | dated
            await writer.patch(RESOURCE_CLAIM, meta, {"status": status}, "status")


def _binding_conditions_met(claim: ResourceClaim, now: float) -> bool:
    """Tell whether all `bindingConditions` of the claim's devices are True.

    Raise PreBindError if a failure condition is True, or the binding has timed out.
    """
    ready = True
    about = f"claim {claim.metadata.key}"
    for result in claim.results:
        true = {
            condition.type
            for each in claim.status.devices
            if (each.id, each.share_id) == (result.id, result.share_id)
            for condition in each.conditions or ()
            if condition.status == "True"
        }
        if failed := true.intersection(result.binding_failure_conditions):
            raise PreBindError(f"{about}: binding of device {result.device} failed: {min(failed)}")
        ready = ready and true.issuperset(result.binding_conditions)
    since = claim.status.allocation.allocation_timestamp if claim.status.allocation else None
    if not ready and since and now - parse_time(since) >= BIND_TIMEOUT_S:
        raise PreBindError(f"{about}: device binding timeout")
    return ready
