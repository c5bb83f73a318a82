"""Frees the devices of a ResourceClaim when the last of its pods has ended. Pure.

The scheduler adds the finalizer just before it allocates. The controller cannot tell that moment
from the one after a deallocation, so it removes the finalizer only from a claim that is being
deleted.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from wherry.api.errors import NotFoundError
from wherry.api.kinds import POD
from wherry.api.kinds import RESOURCE_CLAIM as CLAIM
from wherry.api.objects import ObjectMeta, Pod
from wherry.api.objects.resource_claim import (
    DELETE_PROTECTION,
    EXTENDED_RESOURCE_CLAIM,
    ResourceClaim,
    resource_claim_keys,
)
from wherry.control.framework import (
    NOTHING,
    Caches,
    Environment,
    Result,
    Source,
    own_key,
)
from wherry.control.guarded import delete, patch_status, remove_finalizer
from wherry.controllers.devices.pod_claims import POD_CLAIM_NAME

_RECHECK_S: Final = 300.0
"""How often a reserved claim is checked again: a pod may come and go without appearing in the
cache."""


def _has_ended(pod: Pod) -> bool:
    return pod.finished or (pod.metadata.deleting and not pod.spec.node_name)


def _claim_keys_of_ended_pod(_caches: Caches, old: Pod | None, new: Pod | None) -> Iterable[str]:
    if old is None or not (keys := resource_claim_keys(old)):
        return ()
    ended = new is None or new.metadata.uid != old.metadata.uid or _has_ended(new)
    return keys if ended else ()


class DeallocationController:
    """Frees the devices of ResourceClaims that no pod uses any more."""

    name = "resourceclaim-deallocation"
    indices = ()
    sources = (Source(CLAIM, own_key), Source(POD, _claim_keys_of_ended_pod))

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Drop ended pods from the ResourceClaim `key`; once unused, deallocate it and clean up.

        Cleaning up removes the finalizer of a claim that is being deleted, or deletes a claim that
        was generated for a pod that has ended.
        """
        claim: ResourceClaim | None = env.caches[CLAIM].get(key)
        if claim is None or not env.current:
            return NOTHING
        meta = claim.metadata
        consumers = claim.status.reserved_for
        pods = [each for each in consumers if (each.api_group, each.resource) == ("", "pods")]
        ended = [
            p.uid for p in pods if await _is_pod_gone_or_ended(env, meta.namespace, p.name, p.uid)
        ]
        status = claim.releasing(*ended) if ended else {}
        protected = DELETE_PROTECTION in meta.finalizers
        if protected and claim.status.allocation and len(ended) == len(consumers):
            status["allocation"] = None
        if status:
            return Result([patch_status(CLAIM, meta, status)])
        if consumers:
            return Result(again_s=_RECHECK_S)
        if meta.deleting:
            return Result([remove_finalizer(CLAIM, meta, DELETE_PROTECTION)] if protected else [])
        spent = await _is_owned_by_ended_pod(meta, env)
        return Result([delete(CLAIM, meta)] if spent else [])


async def _is_owned_by_ended_pod(claim: ObjectMeta, env: Environment) -> bool:
    """Tell whether the claim was generated for a pod, and that pod has ended."""
    owner = claim.controller
    is_generated = claim.annotations.keys() & {POD_CLAIM_NAME, EXTENDED_RESOURCE_CLAIM}
    if owner is None or owner.kind != POD.kind or not is_generated:
        return False
    return await _is_pod_gone_or_ended(env, claim.namespace, owner.name, owner.uid)


async def _is_pod_gone_or_ended(env: Environment, namespace: str, name: str, uid: str) -> bool:
    pod: Pod | None = env.caches[POD].get(f"{namespace}/{name}")
    if pod is None or pod.metadata.uid != uid:  # the cache may not have it yet
        try:
            pod = msgspec.convert(await env.fetch_object(POD, name, namespace), Pod)
        except NotFoundError:
            return True
    return pod.metadata.uid != uid or _has_ended(pod)
