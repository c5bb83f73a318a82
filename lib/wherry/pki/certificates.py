"""Issue certificates as Kubernetes reads them: common name = user, organisations = groups. Pure.

Keys are EC P-256. This module makes PEM bytes and touches no disk; `now` and validity are
arguments, serial numbers and keys come from the system's generator.
"""

import ipaddress
import warnings
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from wherry.pki.subject import KeyPair, Subject

CA_DAYS: Final = 3650
LEAF_DAYS: Final = 365
RENEW_DAYS: Final = 30
BACKDATE_S: Final = 300
"""A new certificate is valid from this much earlier, for hosts whose clocks are behind."""
CA_BACKDATE_DAYS: Final = 730
"""The same for an authority, which outlasts a clock that was ahead at a cluster's first start."""
_OF_NODE: Final = "wherry:node:"

PublicKey = ec.EllipticCurvePublicKey | rsa.RSAPublicKey | ed25519.Ed25519PublicKey
"""Types of public keys that can be certified; Wherry's own keys are EC P-256."""


@dataclass(frozen=True, slots=True)
class ExtraSubjectNames:
    """What a request names besides user, groups and hosts, such as an OU or a URI."""

    attributes: tuple[tuple[x509.ObjectIdentifier, str], ...] = ()
    names: tuple[x509.GeneralName, ...] = ()


NO_EXTRAS: Final = ExtraSubjectNames()


@contextmanager
def allow_long_names() -> Iterator[None]:
    """Silence `cryptography` about common names over 64 characters, which Kubernetes allows."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Attribute's length must be|Country names should be")
        yield


def create_ca(common_name: str, *, now_s: float, key_pem: bytes | None = None) -> KeyPair:
    """Create a self-signed CA; reusing `key_pem` keeps the certificates it signed valid.

    Raises:
        ValueError: `key_pem` is no EC key.
    """
    key = serialization.load_pem_private_key(key_pem or create_key(), password=None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ValueError("the CA key is not an EC key")  # noqa: TRY004  # of the file
    begin_s = now_s - CA_BACKDATE_DAYS * 86_400
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
    builder = (
        _certificate_builder(name, name, key.public_key(), begin_s, CA_BACKDATE_DAYS + CA_DAYS)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(sign=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    return KeyPair(_certificate_pem(builder.sign(key, hashes.SHA256())), _key_pem(key))


def issue(ca: KeyPair, subject: Subject, *, now_s: float, days: float = LEAF_DAYS) -> KeyPair:
    """Issue a leaf certificate with a new key."""
    key = ec.generate_private_key(ec.SECP256R1())
    return KeyPair(sign(ca, subject, key.public_key(), now_s=now_s, days=days), _key_pem(key))


def sign(
    ca: KeyPair,
    subject: Subject,
    public_key: PublicKey,
    *,
    now_s: float,
    days: float = LEAF_DAYS,
    extras: ExtraSubjectNames = NO_EXTRAS,
) -> bytes:
    """Sign a public key for `subject`; returns the certificate, PEM."""
    ca_certificate = x509.load_pem_x509_certificate(ca.certificate)
    ca_key = serialization.load_pem_private_key(ca.key, password=None)
    if not isinstance(ca_key, ec.EllipticCurvePrivateKey):
        raise TypeError("the CA key is not an EC key")
    uses = []
    if subject.server:
        uses.append(ExtendedKeyUsageOID.SERVER_AUTH)
    if subject.client:
        uses.append(ExtendedKeyUsageOID.CLIENT_AUTH)
    name = distinguished_name(subject, extras)
    builder = (
        _certificate_builder(ca_certificate.subject, name, public_key, now_s, days)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(sign=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False
        )
    )
    if subject.hosts or extras.names:
        names = x509.SubjectAlternativeName([*alternative_names(subject.hosts), *extras.names])
        builder = builder.add_extension(names, critical=False)
    return _certificate_pem(builder.sign(ca_key, hashes.SHA256()))


def create_key() -> bytes:
    """Create a private key, PEM."""
    return _key_pem(ec.generate_private_key(ec.SECP256R1()))


def create_rsa_key() -> bytes:
    """Create a private RSA key of 2048 bits, PEM."""
    return _key_pem(rsa.generate_private_key(65537, 2048))


def create_signing_key() -> bytes:
    """Create the key that signs ServiceAccount tokens (ES256), PEM."""
    return create_key()


def public_key_of(key: bytes) -> object | None:
    """Return the public key of a PEM private key of any type; None if it cannot be parsed."""
    try:
        return serialization.load_pem_private_key(key, password=None).public_key()
    except (TypeError, UnsupportedAlgorithm, ValueError):
        return None


def has_key(certificate: bytes, key: bytes) -> bool:
    """Tell whether the PEM private `key`, of any type, belongs to the PEM `certificate`.

    Raises:
        ValueError: the certificate cannot be parsed.
    """
    return x509.load_pem_x509_certificate(certificate).public_key() == public_key_of(key)


def identity(certificate: bytes) -> tuple[str, tuple[str, ...]]:
    """Return (common name, organisations) of a PEM or DER certificate.

    Of several common names the last counts, as in Go.
    """
    with allow_long_names():
        subject = _load(certificate).subject
    names = [str(a.value) for a in subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
    groups = tuple(str(a.value) for a in subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME))
    return (names[-1] if names else ""), groups


def helper_node(certificate: bytes) -> str:
    """Return `Subject.node` of a PEM or DER certificate; "" if it names no node."""
    with allow_long_names():
        subject = _load(certificate).subject
    units = (str(a.value) for a in subject.get_attributes_for_oid(NameOID.ORGANIZATIONAL_UNIT_NAME))
    return next((unit.removeprefix(_OF_NODE) for unit in units if unit.startswith(_OF_NODE)), "")


def issued_at_s(certificate: bytes) -> int:
    """Return when Wherry has issued a PEM or DER certificate, in Unix seconds."""
    return int(_load(certificate).not_valid_before_utc.timestamp()) + BACKDATE_S


def user_uid(certificate: bytes) -> str:
    """Return Kubernetes' UID attribute in the subject of a PEM or DER certificate, or "".

    Raises:
        ValueError: it is empty, or there are several.
    """
    with allow_long_names():
        subject = _load(certificate).subject
    found = subject.get_attributes_for_oid(x509.ObjectIdentifier("1.3.6.1.4.1.57683.2"))
    uids = [str(each.value) for each in found]
    if len(uids) > 1 or "" in uids:
        raise ValueError(f"expected one UID that is not empty, but found {uids}")
    return uids[0] if uids else ""


def fingerprint(certificate: bytes) -> str:
    """Return the SHA-256 of a PEM or DER certificate, of its DER form and in hexadecimal."""
    return _load(certificate).fingerprint(hashes.SHA256()).hex()


def _load(certificate: bytes) -> x509.Certificate:
    pem = certificate.startswith(b"-----")
    load = x509.load_pem_x509_certificate if pem else x509.load_der_x509_certificate
    return load(certificate)


def is_valid_for_subject(
    certificate: bytes, subject: Subject, *, now_s: float, left_days: float = RENEW_DAYS
) -> bool:
    """Tell whether a PEM certificate is for `subject` and valid for another `left_days`."""
    until = datetime.fromtimestamp(now_s, UTC) + timedelta(days=left_days)
    return (
        identity(certificate) == (subject.user, subject.groups)
        and subject.node in ("", helper_node(certificate))
        and set(certificate_hosts(certificate)) == set(subject.hosts)
        and _load(certificate).not_valid_after_utc > until
    )


def certificate_hosts(certificate: bytes) -> tuple[str, ...]:
    """Return the DNS names and addresses (subjectAltName) of a PEM or DER certificate."""
    try:
        found = _load(certificate).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return ()
    return tuple(str(name.value) for name in found.value)


def _certificate_builder(
    issuer: x509.Name,
    name: x509.Name,
    public_key: PublicKey,
    now_s: float,
    days: float,
) -> x509.CertificateBuilder:
    now = datetime.fromtimestamp(now_s, UTC)
    return (
        x509.CertificateBuilder()
        .issuer_name(issuer)
        .subject_name(name)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(seconds=BACKDATE_S))
        .not_valid_after(now + timedelta(days=days))
    )


def distinguished_name(subject: Subject, extras: ExtraSubjectNames = NO_EXTRAS) -> x509.Name:
    """Return the X.509 name of `subject`: its groups as O, and its user as CN."""
    if not subject.user:
        raise ValueError("the common name is empty")
    groups = [(NameOID.ORGANIZATION_NAME, group) for group in subject.groups]
    units = [(NameOID.ORGANIZATIONAL_UNIT_NAME, _OF_NODE + subject.node)] if subject.node else []
    pairs = [*extras.attributes, *units, *groups, (NameOID.COMMON_NAME, subject.user)]
    with allow_long_names():
        return x509.Name([x509.NameAttribute(oid, text, _validate=False) for oid, text in pairs])


def alternative_names(hosts: Sequence[str]) -> list[x509.GeneralName]:
    """Convert IP addresses and DNS names into subjectAltName entries."""
    names: list[x509.GeneralName] = []
    for host in hosts:
        try:
            names.append(x509.IPAddress(ipaddress.ip_address(host)))
        except ValueError:
            names.append(x509.DNSName(host))
    return names


def _key_usage(*, sign: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=not sign,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=sign,
        crl_sign=sign,
        encipher_only=False,
        decipher_only=False,
    )


def _certificate_pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def _key_pem(key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
