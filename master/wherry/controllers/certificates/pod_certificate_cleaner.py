"""Deletes old PodCertificateRequests; an agent that still has no answer asks again. Pure."""

from typing import Final

from wherry.api.kinds import POD_CERTIFICATE_REQUEST
from wherry.api.objects import Meta
from wherry.api.times import parse_time
from wherry.control.framework import NOTHING, Environment, Index, Result, Source, own_key
from wherry.control.guarded import delete

KEPT_S: Final = 900.0


class PodCertificateCleaner:
    """Deletes each PodCertificateRequest 15 minutes after its creation."""

    name = "podcertificaterequest-cleaner-controller"
    indices: tuple[Index, ...] = ()
    sources = (Source(POD_CERTIFICATE_REQUEST, own_key),)

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Delete the PodCertificateRequest `key` if it is 15 minutes old, else requeue it."""
        request: Meta | None = env.caches[POD_CERTIFICATE_REQUEST].get(key)
        if request is None:
            return NOTHING
        left_s = parse_time(request.metadata.creation_timestamp or "") + KEPT_S - env.now
        if left_s > 0:
            return Result(again_s=left_s)
        return Result([delete(POD_CERTIFICATE_REQUEST, request.metadata)])
