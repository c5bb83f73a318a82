"""Checks whether a certificate was issued by an authority in a file, and until when. Pure.

TLS verifies a client's certificate once, when the connection is made, and OpenSSL cannot forget an
authority that it was given. kube-apiserver verifies with each request (`x509.Certificate.Verify`).
So does Wherry, but only what may have changed since the handshake: the time and the authorities.
TLS has checked the certificates' purpose and constraints.
"""

from collections.abc import Sequence
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

_MAX_CHAIN_LENGTH: Final = 8
"""The longest chain: clients choose it, and each certificate costs a signature check."""

Certificate = x509.Certificate


def read(certificates: bytes) -> list[Certificate]:
    """Parse a bundle of PEM certificates, or a single DER certificate.

    Raises:
        ValueError: there are none, or one cannot be read.
    """
    if b"-----BEGIN" in certificates:
        return x509.load_pem_x509_certificates(certificates)
    return [x509.load_der_x509_certificate(certificates)]


def end_s(certificate: Certificate) -> float:
    """Return the last second in which a certificate is valid, since the epoch."""
    return certificate.not_valid_after_utc.timestamp()


def lasts(certificate: Certificate, now_s: float) -> bool:
    """Tell whether `now_s` (epoch seconds) lies within the certificate's validity period."""
    return certificate.not_valid_before_utc.timestamp() <= now_s <= end_s(certificate)


class Authorities:
    """The certificates of `--client-ca-file`.

    Args:
        file: Its content, PEM.

    Raises:
        ValueError: there is no certificate in it, or one that cannot be read.
    """

    def __init__(self, file: bytes) -> None:
        self._anchors = read(file)

    def until(self, chain: Sequence[Certificate], now_s: float) -> float | None:
        """Verify a client's certificate chain; return when it expires, in epoch seconds, or None.

        Args:
            chain: A peer's certificate, and those that it sent along, in any order.
            now_s: The time.

        Returns:
            The earliest notAfter of the leaf, the intermediates and the CA; None if the chain leads
            to no trusted CA, or one of its certificates is not valid at `now_s`.
        """
        return self._until(chain[0], list(chain[1:_MAX_CHAIN_LENGTH]), now_s)

    def _until(self, one: Certificate, between: list[Certificate], now_s: float) -> float | None:
        if not lasts(one, now_s):
            return None
        for anchor in self._anchors:
            if lasts(anchor, now_s) and _issued(one, anchor):
                return min(end_s(one), end_s(anchor))
        for issuer in [each for each in between if _is_authority(each) and _issued(one, each)]:
            if issuer in between:  # else it was tried already, further up
                between.remove(issuer)
                if (above_s := self._until(issuer, between, now_s)) is not None:
                    return min(end_s(one), above_s)
        return None


def _issued(one: Certificate, issuer: Certificate) -> bool:
    try:
        one.verify_directly_issued_by(issuer)
    except (InvalidSignature, UnsupportedAlgorithm, TypeError, ValueError):
        return False
    return True


def _is_authority(certificate: Certificate) -> bool:
    try:
        basic = certificate.extensions.get_extension_for_class(x509.BasicConstraints)
    except (x509.ExtensionNotFound, x509.DuplicateExtension, ValueError):
        return False
    return basic.value.ca
