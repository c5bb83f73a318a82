"""Validates certificates, keys and certificate requests in PEM.

`cryptography` takes 12 MB, and the controller manager imports all kinds without reading a
certificate, so it is imported by the first function that needs it. Source: certificates
`validateCertificate`.
"""

from collections.abc import Iterator

from wherry.pki import pem as strict
from wherry.pki.pem import PemBlock, normalize_key


def parse_pem_blocks(data: bytes) -> Iterator[PemBlock]:
    """Yield the PEM blocks in `data`; also indented ones, which stored objects may have."""
    return strict.parse_pem_blocks(b"\n".join(map(bytes.strip, data.splitlines())))


def certificates_error(data: bytes) -> str:
    """Return why PEM data is no list of valid certificates, or "" if it is one."""
    from cryptography import x509

    found = 0
    for block in parse_pem_blocks(data):
        if block.label != "CERTIFICATE":
            return f'only CERTIFICATE PEM blocks are allowed, found "{block.label}"'
        if block.has_headers:
            return "no PEM block headers are permitted"
        found += 1
        try:
            x509.load_der_x509_certificate(block.content)
        except ValueError as error:
            return str(error)
    return "" if found else "must contain at least one CERTIFICATE PEM block"


def groups_of_request(pem: bytes) -> tuple[str, ...]:
    """Return the subject's organisations (the user's groups) in a PEM certificate request.

    Raises:
        ValueError: `pem` is not a valid certificate request.
    """
    from wherry.pki.request import parse_request

    return parse_request(pem).groups


def key_pair_warnings(certificate: bytes, key: bytes) -> list[str]:
    """Warn, as Go's `tls.X509KeyPair` would, of a certificate and key that do not fit."""
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives import serialization

    for what, pem in (("certificate", certificate), ("key", key)):
        if b"-----BEGIN " not in pem:
            return [f"tls: failed to find any PEM data in {what} input"]
    try:
        of_certificate = x509.load_pem_x509_certificate(certificate).public_key()
        of_key = serialization.load_pem_private_key(normalize_key(key), None).public_key()
    except (ValueError, TypeError, UnsupportedAlgorithm):
        return []
    if of_certificate == of_key:
        return []
    return ["tls: private key does not match public key"]
