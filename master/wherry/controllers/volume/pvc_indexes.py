"""The indices that lead from a claim to its pods and volumes. Pure."""

from collections.abc import Iterable, Sequence
from typing import Final

from wherry.api.kinds import PERSISTENT_VOLUME, POD
from wherry.api.objects import Pod
from wherry.api.objects.storage import PersistentVolume
from wherry.control.framework import Caches, Index

PODS_BY_CLAIM: Final = Index(POD, "claim", lambda pod: pod.claim_keys)
VOLUMES_BY_CLAIM: Final = Index(PERSISTENT_VOLUME, "claim", lambda volume: (volume.claim_key,))


def pods_using_claim(caches: Caches, claim_key: str) -> Sequence[Pod]:
    """Return the cached pods that use the claim `claim_key` (`namespace/name`)."""
    return caches[POD].by_index(PODS_BY_CLAIM.name, claim_key)


def volumes_bound_to_claim(caches: Caches, claim_key: str) -> Sequence[PersistentVolume]:
    """Return the PersistentVolumes whose `claimRef` is `claim_key`; for "" those without one."""
    return caches[PERSISTENT_VOLUME].by_index(VOLUMES_BY_CLAIM.name, claim_key)


def claim_keys_of_pod(_caches: Caches, old: Pod | None, new: Pod | None) -> Iterable[str]:
    """Return the keys of a pod's claims when its existence, node, phase or deletion changes."""
    if (
        old is not None
        and new is not None
        and _pod_lifecycle_fields(old) == _pod_lifecycle_fields(new)
    ):
        return ()
    return [key for pod in (old, new) if pod is not None for key in pod.claim_keys]


def _pod_lifecycle_fields(pod: Pod) -> tuple[object, ...]:
    meta = pod.metadata
    return meta.uid, pod.spec.node_name, pod.status.phase, meta.deletion_grace_period_seconds
