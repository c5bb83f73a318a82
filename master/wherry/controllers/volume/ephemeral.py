"""Creates the claim of each generic ephemeral volume; it is deleted with its owner, the pod. Pure.

Source: kubernetes `pkg/controller/volume/ephemeral`.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM as CLAIM
from wherry.api.kinds import POD
from wherry.api.objects import Pod
from wherry.api.objects.pod import why_not_claim_owner
from wherry.control.framework import (
    NOTHING,
    Action,
    Caches,
    Create,
    Environment,
    OutcomeEvents,
    Result,
    Source,
    controller_reference,
    reference,
)
from wherry.control.guarded import warning
from wherry.controllers.volume.pvc_indexes import PODS_BY_CLAIM, pods_using_claim


def _new_pod_keys(_caches: Caches, old: Pod | None, new: Pod | None) -> Iterable[str]:
    if new is None or (old is not None and old.metadata.uid == new.metadata.uid):
        return ()
    return (new.metadata.key,) if new.claim_keys else ()


def _pod_keys_of_deleted_claim(caches: Caches, old: Any, new: Any) -> Iterable[str]:
    return () if new else [pod.metadata.key for pod in pods_using_claim(caches, old.metadata.key)]


class EphemeralVolumeController:
    """Creates the claims of a pod's generic ephemeral volumes."""

    name = "ephemeral-volume-controller"
    indices = (PODS_BY_CLAIM,)
    sources = (Source(POD, _new_pod_keys), Source(CLAIM, _pod_keys_of_deleted_claim))

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Create the claims that the pod `key` lacks."""
        pod: Pod | None = env.caches[POD].get(key)
        if pod is None or not pod.active or not env.current:
            return NOTHING
        return Result(list(_create_missing_claims(pod, env.caches)))


def _create_missing_claims(pod: Pod, caches: Caches) -> Iterator[Action]:
    meta = pod.metadata
    for volume in pod.spec.volumes:
        if volume.ephemeral is None:
            continue
        name = volume.claim_name(meta)
        about = f"ephemeral volume {volume.name}"
        claim = caches[CLAIM].get(f"{meta.namespace}/{name}")
        if claim is None:
            template = volume.ephemeral.volume_claim_template
            own = {"name": name, "ownerReferences": [controller_reference(POD, meta)]}
            body = {**template, "metadata": template.get("metadata", {}) | own}
            failure = ("FailedBinding", f"{about}: create PVC {name}: {{error}}")
            told = OutcomeEvents(reference(POD, meta), failure=failure)
            yield Create(CLAIM, meta.namespace, body, telling=told)
        elif why := why_not_claim_owner(meta, "PVC", claim.metadata):
            yield warning(POD, meta, "FailedBinding", f"{about}: {why}")
