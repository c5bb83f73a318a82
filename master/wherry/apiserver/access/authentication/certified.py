"""Caches the users of client certificates until a certificate or its authority expires. Pure.

TLS verifies a certificate only when the connection is made. The connection may outlive the
certificate, and the authority may be removed from `--client-ca-file` meanwhile. As kube-apiserver
(`x509.Verify`), the API server therefore checks both with each request. The result of the
verification is cached, so a request costs one comparison of times (see `Certified`).
"""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final
from weakref import WeakSet

from wherry.api.clock import Clock
from wherry.api.errors import UnauthorizedError
from wherry.apiserver.access.authentication.recent import Recent
from wherry.apiserver.verbs import User
from wherry.pki.certificates import fingerprint, identity
from wherry.pki.trust import Authorities, Certificate, end_s, lasts, read

AUTHENTICATED: Final = "system:authenticated"
CREDENTIAL: Final = "authentication.kubernetes.io/credential-id"


@dataclass(slots=True, eq=False, weakref_slot=True)
class Certified:
    """The user of a client certificate, valid until the Unix time `until_s`.

    After `until_s` the certificate must be verified again. A change of the trusted CAs moves
    `until_s` into the past.
    """

    user: User
    until_s: float


class Certificates:
    """Verifies client certificates, and caches their users.

    Args:
        clock: Tells which certificates are expired.
        authorities: The trusted CAs; None accepts any issuer that the TLS handshake accepted.
    """

    def __init__(self, clock: Clock, authorities: Authorities | None = None) -> None:
        self._clock = clock
        self._authorities = authorities
        self._known: Recent[Certified] = Recent(clock.monotonic)
        self._given: WeakSet[Certified] = WeakSet()

    def trust(self, authorities: Authorities) -> None:
        """Replace the trusted authorities; cached certificates are verified again."""
        self._authorities = authorities
        for certified in self._given:
            certified.until_s = float("-inf")

    def certified(self, presented: bytes) -> Certified | None:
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
            self._known.forget(digest)
            known = self._certify(presented, now_s)
            if known is not None:
                self._known.put(digest, known)
                self._given.add(known)
        return known

    def _certify(self, presented: bytes, now_s: float) -> Certified | None:
        try:
            chain = read(presented)
            name, groups = identity(presented)
        except ValueError as error:
            raise UnauthorizedError(f"cannot read the certificate: {error}") from error
        until_s = self._until(chain, now_s)
        if not name:
            return None
        extra = {CREDENTIAL: [f"X509SHA256={fingerprint(presented)}"]}
        return Certified(User(name, (*groups, AUTHENTICATED), extra=extra), until_s)

    def _until(self, chain: Sequence[Certificate], now_s: float) -> float:
        own, authorities = chain[0], self._authorities
        if not lasts(own, now_s):
            raise _refused(own, f"certificate has expired or is not yet valid: {_when(own, now_s)}")
        until_s = end_s(own) if authorities is None else authorities.until(chain, now_s)
        if until_s is None:
            raise _refused(own, "certificate signed by unknown authority")
        return until_s


def _refused(certificate: Certificate, why: str) -> UnauthorizedError:
    """Return the error for an invalid certificate, in upstream's words."""
    number = certificate.serial_number
    return UnauthorizedError(f"verifying certificate SN={number} failed: x509: {why}")


def _when(certificate: Certificate, now_s: float) -> str:
    now, end = datetime.fromtimestamp(now_s, UTC), certificate.not_valid_after_utc
    side, bound = ("after", end) if now > end else ("before", certificate.not_valid_before_utc)
    return f"current time {now:%Y-%m-%dT%H:%M:%SZ} is {side} {bound:%Y-%m-%dT%H:%M:%SZ}"
