"""Caches the users of client certificates until a certificate or its authority expires.

TLS verifies a certificate only when the connection is made. The connection may outlive the
certificate, and the authority may be removed from `--client-ca-file` meanwhile. As kube-apiserver
(`x509.Verify`), the API server therefore checks both with each request. The result of the
verification is cached, so a request costs one comparison of times (see `CertificateUser`).
"""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final
from weakref import WeakSet

from wherry.api.clock import Clock
from wherry.api.errors import UnauthorizedError
from wherry.apiserver.access.authentication.credential_cache import CredentialCache
from wherry.apiserver.verbs import ANONYMOUS, User
from wherry.pki.certificates import fingerprint, helper_node, identity, issued_at_s, user_uid
from wherry.pki.chain.verify import ChainError
from wherry.pki.client_trust import ClientTrust
from wherry.pki.issuer_check import (
    Certificate,
    ClientCaBundle,
    is_valid_at,
    not_after_s,
    parse_certificates,
)
from wherry.pki.node_record import ISSUED_EXTRA, NODE_EXTRA
from wherry.pki.node_subjects import HELPER_OF_USER, NODE_PREFIX, NODES

AUTHENTICATED: Final = "system:authenticated"
CREDENTIAL: Final = "authentication.kubernetes.io/credential-id"


def is_of_node(user: User) -> bool:
    """Tell whether `user` has shown a certificate of a node's agent, proxy or DNS."""
    return NODE_EXTRA in user.extra or (user.name in HELPER_OF_USER and CREDENTIAL in user.extra)


def authenticated_groups(name: str, groups: Sequence[str]) -> tuple[str, ...]:
    """Add `system:authenticated` to a user's groups, as upstream's `AuthenticatedGroupAdder`."""
    if name == ANONYMOUS.name or {AUTHENTICATED, *ANONYMOUS.groups}.intersection(groups):
        return tuple(groups)
    return (*groups, AUTHENTICATED)


@dataclass(slots=True, eq=False, weakref_slot=True)
class CertificateUser:
    """The user of a client certificate, valid until the Unix time `until_s`.

    After `until_s` the certificate must be verified again. A change of the trusted CAs moves
    `until_s` into the past.
    """

    user: User
    until_s: float


class ClientCertificateVerifier:
    """Verifies client certificates, and caches their users.

    Args:
        clock: Tells which certificates are expired.
        authorities: The trusted CAs; None accepts any issuer that the TLS handshake accepted.
    """

    def __init__(self, clock: Clock, authorities: ClientCaBundle | None = None) -> None:
        self._clock = clock
        self._trust = None if authorities is None else ClientTrust(authorities)
        self._known: CredentialCache[CertificateUser] = CredentialCache(clock.monotonic)
        self._given: WeakSet[CertificateUser] = WeakSet()

    def set_trusted_cas(self, authorities: ClientCaBundle) -> None:
        """Replace the trusted authorities; cached certificates are verified again."""
        self._trust = ClientTrust(authorities)
        for certified in self._given:
            certified.until_s = float("-inf")

    def certificate_user(self, presented: bytes) -> CertificateUser | None:
        """Return the user of a certificate, None if it names no user.

        Args:
            presented: The client certificate and its intermediates in PEM, or it alone in DER.

        Raises:
            UnauthorizedError: the certificate is not valid now, or its authority is not trusted.
        """
        digest = hashlib.sha256(presented).digest()
        now_s = self._clock.now()
        known = self._known.get(digest)
        if known is None or now_s > known.until_s:
            self._known.evict(digest)
            known = self._verify_certificate(presented, now_s)
            if known is not None:
                self._known.put(digest, known)
                self._given.add(known)
        return known

    def _verify_certificate(self, presented: bytes, now_s: float) -> CertificateUser | None:
        try:
            chain = parse_certificates(presented)
            name, groups = identity(presented)
            uid = user_uid(presented)
        except ValueError as error:
            raise UnauthorizedError(f"cannot read the certificate: {error}") from error
        until_s = self._chain_valid_until(chain, now_s)
        if not name:
            return None
        extra = {CREDENTIAL: [f"X509SHA256={fingerprint(presented)}"]}
        is_agent = NODES in groups and name.startswith(NODE_PREFIX)
        if node := name.removeprefix(NODE_PREFIX) if is_agent else helper_node(presented):
            extra |= {NODE_EXTRA: [node], ISSUED_EXTRA: [str(max(issued_at_s(presented), 0))]}
        return CertificateUser(User(name, authenticated_groups(name, groups), uid, extra), until_s)

    def _chain_valid_until(self, chain: Sequence[Certificate], now_s: float) -> float:
        own = chain[0]
        if not is_valid_at(own, now_s):
            raise _invalid_certificate_error(
                own,
                (
                    "certificate has expired or is not yet valid: "
                    f"{_describe_validity_violation(own, now_s)}"
                ),
            )
        if self._trust is None:
            return not_after_s(own)
        try:
            return self._trust.trusted_until(chain, now_s)
        except ChainError as error:
            raise _invalid_certificate_error(own, str(error).removeprefix("x509: ")) from error


def _invalid_certificate_error(certificate: Certificate, why: str) -> UnauthorizedError:
    """Return the error for an invalid certificate, in upstream's words."""
    number = certificate.serial_number
    return UnauthorizedError(f"verifying certificate SN={number} failed: x509: {why}")


def _describe_validity_violation(certificate: Certificate, now_s: float) -> str:
    now = datetime.fromtimestamp(now_s, UTC)
    end = certificate.not_valid_after_utc
    side, bound = ("after", end) if now > end else ("before", certificate.not_valid_before_utc)
    return f"current time {now:%Y-%m-%dT%H:%M:%SZ} is {side} {bound:%Y-%m-%dT%H:%M:%SZ}"
