"""Admission of CertificateSigningRequests."""

from wherry.api import kinds
from wherry.api.kinds import Kind
from wherry.apiserver import refusal
from wherry.apiserver.admission.chain import Operation, Plugin, Request, View
from wherry.kinds.certificate import requested_groups
from wherry.pki.node import API_CLIENT, MASTERS


class CertificateRequests(Plugin):
    """A certificate request says who made it, and nobody becomes an administrator by one."""

    def handles(self, operation: Operation, kind: Kind, subresource: str) -> bool:
        """Select new requests."""
        return (operation, kind, subresource) == (
            Operation.CREATE,
            kinds.CERTIFICATE_SIGNING_REQUEST,
            "",
        )

    async def mutate(self, request: Request, view: View) -> None:
        """Write down who asks, whatever the client says."""
        spec, user = request.object.setdefault("spec", {}), request.user
        told = {
            "username": user.name,
            "uid": user.uid,
            "groups": list(user.groups),
            "extra": {key: list(values) for key, values in user.extra.items()},
        }
        for field_name, value in told.items():
            spec.pop(field_name, None)
            if value:
                spec[field_name] = value

    async def validate(self, request: Request, view: View) -> None:
        """Refuse a client certificate of system:masters (upstream's CertificateSubjectRestriction)."""
        spec = request.object["spec"]
        if spec["signerName"] == API_CLIENT and MASTERS in requested_groups(spec["request"]):
            raise refusal.forbidden(
                request.action.resource,
                request.action.name,
                f"use of {API_CLIENT} signer with {MASTERS} group is not allowed",
            )
