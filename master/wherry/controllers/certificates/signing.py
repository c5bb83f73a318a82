"""Signs approved CertificateSigningRequests with the cluster's CA (`csrsigning`).

The signer's rules are checked again here, because a manual approval must not yield a certificate
that the signer may not issue. Source: kubernetes `pkg/controller/certificates/signer`.
"""

import base64
import logging
from contextlib import suppress
from typing import Final

from wherry.api import Json
from wherry.api.errors import NotFoundError
from wherry.api.kinds import CERTIFICATE_SIGNING_REQUEST, CONFIG_MAP, NODE
from wherry.control.framework import (
    NOTHING,
    Environment,
    Index,
    Patch,
    Result,
)
from wherry.controllers.certificates.approval_policy import (
    APPROVED,
    DENIED,
    FAILED,
    CertificateOrder,
    certificate_to_issue,
    has_condition,
    lifetime_s,
    requested_node,
    requesting_node,
)
from wherry.controllers.certificates.approving import (
    add_condition_patch,
    build_csr_condition,
    own_hosts,
    reserved_hosts,
)
from wherry.controllers.certificates.lazy_csr_controllers import CSR_SOURCES
from wherry.controllers.certificates.node_admission import plan_issue
from wherry.controllers.views import SigningRequest
from wherry.pki import node_record
from wherry.pki.certificates import sign
from wherry.pki.node_subjects import (
    API_CLIENT,
    KUBELET_CLIENT,
    KUBELET_SERVING,
    NODE_PREFIX,
    SIGNER,
    why_invalid_node_name,
)
from wherry.pki.request import validity
from wherry.pki.subject import KeyPair

log = logging.getLogger(__name__)
_DAY_S: Final = 86_400.0
_SIGNERS: Final = (SIGNER, API_CLIENT, KUBELET_CLIENT, KUBELET_SERVING)


class CSRSigningController:
    """Issues the certificates of approved CertificateSigningRequests.

    Args:
        ca: The cluster's authority.
        most_s: The longest life of a certificate (`--cluster-signing-duration`).

    Raises:
        ValueError: the authority's certificate cannot be read.
    """

    name = "certificatesigningrequest-signing-controller"
    indices: tuple[Index, ...] = ()
    sources = CSR_SOURCES

    def __init__(self, ca: KeyPair, *, most_s: float) -> None:
        self._ca = ca
        self._most_s = most_s
        self._ca_until_s = validity(ca.certificate)[1]

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Issue the certificate of the approved request `key`, or add a Failed condition."""
        csr: SigningRequest | None = env.caches[CERTIFICATE_SIGNING_REQUEST].get(key)
        if csr is None or not env.current or csr.spec.signer_name not in _SIGNERS:
            return NOTHING
        if (
            not has_condition(csr, APPROVED)
            or has_condition(csr, DENIED, FAILED)
            or csr.status.certificate
        ):
            return NOTHING
        wanted = certificate_to_issue(
            csr, await reserved_hosts(csr, env), await own_hosts(csr, env)
        )
        left_s = self._ca_until_s - env.now
        if isinstance(wanted, str):
            return self._failed_condition_result(csr, "SignerValidationFailure", wanted, env.now)
        if node := await _impersonated_node(csr, wanted, env):
            why = f"only node {node} may ask for its serving certificate: use another common name"
            return self._failed_condition_result(csr, "SignerValidationFailure", why, env.now)
        if left_s <= 0:
            why = "the cluster's CA has expired"
            return self._failed_condition_result(csr, "AuthorityExpired", why, env.now)
        node = requesting_node(csr) or requested_node(csr)
        issue = plan_issue(csr, wanted.subject, node, await _fetch_record(node, env), env.now)
        if isinstance(issue, str):
            return self._failed_condition_result(csr, "Revoked", issue, env.now)
        try:
            signed = self._issue_certificate_patch(csr, wanted, left_s, issue.issued_s)
        except (TypeError, ValueError) as error:  # another attempt would fail alike
            return self._failed_condition_result(
                csr, "SigningFailure", f"cannot sign: {error}", env.now
            )
        return Result([*issue.writes, signed])

    def _issue_certificate_patch(
        self, csr: SigningRequest, wanted: CertificateOrder, left_s: float, now: float
    ) -> Patch:
        seconds = lifetime_s(wanted.most_s, self._most_s, left_s)
        certificate = sign(
            self._ca,
            wanted.subject,
            wanted.public_key,
            now_s=now,
            days=seconds / _DAY_S,
            extras=wanted.extras,
        )
        log.info("signed", extra={"csr": csr.metadata.name, "user": wanted.subject.user})
        return Patch(
            CERTIFICATE_SIGNING_REQUEST,
            "",
            csr.metadata.name,
            {"status": {"certificate": base64.b64encode(certificate).decode()}},
            subresource="status",
            uid=csr.metadata.uid,
            revision=csr.metadata.resource_version,
        )

    def _failed_condition_result(
        self, csr: SigningRequest, reason: str, why: str, now: float
    ) -> Result:
        return Result(
            [add_condition_patch(csr, build_csr_condition(FAILED, reason, why, now), "status")]
        )


async def _fetch_record(node: str, env: Environment) -> Json | None:
    """Read the record of `node` past the cache; None if it has none, or `node` is ""."""
    if node:
        with suppress(NotFoundError):
            name = node_record.record_name(node)
            return await env.fetch_object(CONFIG_MAP, name, node_record.NAMESPACE)
    return None


async def _impersonated_node(
    csr: SigningRequest, wanted: CertificateOrder, env: Environment
) -> str:
    """Return the registered Node for whose serving certificate another user asks, or "".

    The API server knows an agent by its common name alone, because a node's address may change.
    """
    name = wanted.subject.user.removeprefix(NODE_PREFIX)
    if csr.spec.signer_name != KUBELET_SERVING or name == requesting_node(csr):
        return ""
    return name if not why_invalid_node_name(name) and await env.fetch(NODE, name) else ""
