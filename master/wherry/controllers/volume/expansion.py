"""Records an Event on a grown claim that its provisioner or CSI driver has to expand. Pure."""

from collections.abc import Iterable

from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM as CLAIM
from wherry.api.objects.storage import PersistentVolumeClaim as Claim
from wherry.api.objects.storage import storage_bytes
from wherry.control.framework import NOTHING, Caches, Environment, Result, Source
from wherry.control.guarded import normal


def _grown_claim_keys(_caches: Caches, old: Claim | None, new: Claim | None) -> Iterable[str]:
    if new is None or (old is not None and new.requested_bytes <= old.requested_bytes):
        return ()
    return (new.metadata.key,)


class ExpansionController:
    """Records an Event on a claim that waits for an external resizer."""

    name = "persistentvolume-expander-controller"
    indices = ()
    sources = (Source(CLAIM, _grown_claim_keys),)

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Emit ExternalExpanding if the claim `key` requests more storage than its capacity."""
        claim: Claim | None = env.caches[CLAIM].get(key)
        if claim is None or not 0 < storage_bytes(claim.status.capacity) < claim.requested_bytes:
            return NOTHING
        message = "waiting for an external controller to expand this PVC"
        return Result([normal(CLAIM, claim.metadata, "ExternalExpanding", message)])
