"""Deletes old CertificateSigningRequests (`csrcleaner`). Pure.

An issued, denied or failed request stays for an hour, so that the requester can read the result.
Any other request stays for a day. Source: kubernetes `pkg/controller/certificates/cleaner`.
"""

from typing import Final

from wherry.api.kinds import CERTIFICATE_SIGNING_REQUEST
from wherry.api.times import parse_time
from wherry.control.framework import (
    NOTHING,
    Environment,
    Index,
    Result,
    Source,
    own_key,
)
from wherry.control.guarded import delete
from wherry.controllers.certificates.approval_policy import DENIED, FAILED, has_condition
from wherry.controllers.views import SigningRequest

SETTLED_S: Final = 3600.0
PENDING_S: Final = 86_400.0


def deletable_after(csr: SigningRequest) -> float:
    """Return the time, in epoch seconds, after which `csr` may be deleted."""
    began = parse_time(csr.metadata.creation_timestamp or "")
    dates = [parse_time(c.last_update_time) for c in csr.status.conditions if c.last_update_time]
    if csr.status.certificate or has_condition(csr, DENIED, FAILED):
        return max([began, *dates]) + SETTLED_S
    return began + PENDING_S


class CSRCleanerController:
    """Deletes old CertificateSigningRequests."""

    name = "certificatesigningrequest-cleaner-controller"
    indices: tuple[Index, ...] = ()
    sources = (Source(CERTIFICATE_SIGNING_REQUEST, own_key),)

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Delete the CertificateSigningRequest `key` if it is old enough, else requeue it."""
        csr: SigningRequest | None = env.caches[CERTIFICATE_SIGNING_REQUEST].get(key)
        if csr is None:
            return NOTHING
        left_s = deletable_after(csr) - env.now
        if left_s > 0:
            return Result(again_s=left_s)
        return Result([delete(CERTIFICATE_SIGNING_REQUEST, csr.metadata)])
