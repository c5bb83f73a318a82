"""Admission of certificate requests and ClusterTrustBundles: requester, subject, signer rights.

Source: kubernetes `plugin/pkg/admission/certificates`.
"""

from wherry.api import Object
from wherry.api.kinds import CERTIFICATE_SIGNING_REQUEST as CSR
from wherry.api.kinds import CLUSTER_TRUST_BUNDLE, POD_CERTIFICATE_REQUEST, Kind
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.verbs import RequestAttributes
from wherry.kinds.certificate_signing_request import decode_base64
from wherry.pki.node_subjects import API_CLIENT, MASTERS
from wherry.pki.request import parse_request
from wherry.pki.reserved import TRUSTED_USERS


class CertificateRequester(AdmissionPlugin):
    """Records the requesting user in the `spec` of a new CertificateSigningRequest.

    Approvers rely on these fields, so the plugin runs after mutating webhooks.
    """

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to new CertificateSigningRequests."""
        return (operation, kind, subresource) == (AdmissionOperation.CREATE, CSR, "")

    async def mutate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Overwrite `spec.username`, `uid`, `groups` and `extra` with the authenticated user's."""
        spec = attempt.object.setdefault("spec", {})
        user = attempt.user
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


class CertificateSubjectRestriction(AdmissionPlugin):
    """Refuses CertificateSigningRequests for subjects whose rights RBAC cannot take away.

    The signer checks the subject again. As upstream, the group system:masters is refused only for
    the signer kubernetes.io/kube-apiserver-client: other signers may sign for another cluster.
    """

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to new CertificateSigningRequests."""
        return (operation, kind, subresource) == (AdmissionOperation.CREATE, CSR, "")

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse a CertificateSigningRequest whose subject has a reserved user or group."""
        spec = attempt.object["spec"]
        signer = spec["signerName"]
        asked = parse_request(decode_base64(spec["request"]))
        if asked.user in TRUSTED_USERS:
            raise attempt.forbidden_error(
                f"use of {signer} signer with {asked.user} user is not allowed"
            )
        if signer == API_CLIENT and MASTERS in asked.groups:
            raise attempt.forbidden_error(
                f"use of {API_CLIENT} signer with {MASTERS} group is not allowed"
            )


class CertificateApproval(AdmissionPlugin):
    """Requires the verb `approve` on the signer to approve or deny a CertificateSigningRequest."""

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to updates of a CertificateSigningRequest's `approval` subresource."""
        return (operation, kind, subresource) == (AdmissionOperation.UPDATE, CSR, "approval")

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse unless the user has the verb `approve` on the CSR's `signerName`."""
        _require_signer_verb("approve", attempt, view)


class CertificateSigning(AdmissionPlugin):
    """Requires the verb `sign` on the signer to change a CertificateSigningRequest's status."""

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to updates of a CertificateSigningRequest's `status` subresource."""
        return (operation, kind, subresource) == (AdmissionOperation.UPDATE, CSR, "status")

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Require the verb `sign` on the signer if the status changes."""
        if attempt.object.get("status", {}) != (attempt.old or {}).get("status", {}):
            _require_signer_verb("sign", attempt, view)


class PodCertificateSigning(CertificateSigning):
    """Requires the verb `sign` on the signer of a PodCertificateRequest."""

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to updates of a PodCertificateRequest's `status` subresource."""
        wanted = (AdmissionOperation.UPDATE, POD_CERTIFICATE_REQUEST, "status")
        return (operation, kind, subresource) == wanted


class ClusterTrustBundleAttest(AdmissionPlugin):
    """Requires the verb `attest` on the `signerName` of a ClusterTrustBundle."""

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to creations and updates of ClusterTrustBundles."""
        return kind == CLUSTER_TRUST_BUNDLE and operation is not AdmissionOperation.DELETE

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Require `attest` on the signer if the bundle's spec, labels or annotations change.

        The garbage collector changes only other metadata, and so needs no such permission.
        """
        new = attempt.object
        old = attempt.old
        if new["spec"].get("signerName") and (
            old is None or _attested_fields(old) != _attested_fields(new)
        ):
            _require_signer_verb("attest", attempt, view)


def _attested_fields(bundle: Object) -> tuple[object, ...]:
    meta = bundle["metadata"]
    return bundle["spec"], meta.get("labels") or {}, meta.get("annotations") or {}


def _require_signer_verb(verb: str, attempt: AdmissionAttempt, view: AdmissionView) -> None:
    """Raise a 403 unless the user has `verb` on the object's `signerName`, or on `DOMAIN/*`."""
    signer = (attempt.old or attempt.object)["spec"]["signerName"]
    for name in (signer, f"{signer.partition('/')[0]}/*"):
        asked = RequestAttributes(verb, CSR.group, "*", "signers", name=name)
        if view.authorizer.authorize(attempt.user, asked).allowed:
            return
    what = "for" if verb == "attest" else "requests with"
    raise attempt.forbidden_error(f'user not permitted to {verb} {what} signerName "{signer}"')
