"""Files with several PEM entries, as `ca.crt` and `sa.key` are during a rotation. Pure."""

import re
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.x509.oid import ExtendedKeyUsageOID

from wherry.pki.certificates import certificate_hosts, helper_node, identity
from wherry.pki.subject import Subject

_ENTRY: Final = re.compile(
    rb"-----BEGIN ([A-Z ]*(?:CERTIFICATE|PRIVATE KEY))-----.*?-----END \1-----", re.DOTALL
)


def split_pem_bundle(pem: bytes) -> list[bytes]:
    """Return the certificates and private keys in a file, each ending in a line feed."""
    return [found[0] + b"\n" for found in _ENTRY.finditer(pem)]


def issued_by(certificate: bytes, authority: bytes) -> bool:
    """Tell whether an authority has signed a certificate, whatever their dates; both PEM."""
    try:
        issuer = x509.load_pem_x509_certificate(authority)
        x509.load_pem_x509_certificate(certificate).verify_directly_issued_by(issuer)
    except (InvalidSignature, UnsupportedAlgorithm, TypeError, ValueError):
        return False
    return True


def subject_of(certificate: bytes) -> Subject:
    """Return a PEM certificate's subject, hosts and usages, for issuing it again.

    A certificate without extended key usages counts as a client certificate.
    """
    try:
        extensions = x509.load_pem_x509_certificate(certificate).extensions
        uses = list(extensions.get_extension_for_class(x509.ExtendedKeyUsage).value)
    except x509.ExtensionNotFound:
        uses = [ExtendedKeyUsageOID.CLIENT_AUTH]
    return Subject(
        *identity(certificate),
        certificate_hosts(certificate),
        server=ExtendedKeyUsageOID.SERVER_AUTH in uses,
        client=ExtendedKeyUsageOID.CLIENT_AUTH in uses,
        node=helper_node(certificate),
    )
