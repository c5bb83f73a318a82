"""Certificates of any shape, also such as `cryptography` would not build, and servers with them."""

import ssl
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cache
from ipaddress import ip_address
from tempfile import NamedTemporaryFile

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, PublicFormat

HOST = "hook.example.svc"
KEY_ID, KEY_USAGE, NAMES, BASIC, CONSTRAINTS, POLICIES, MAPPINGS = (
    f"2.5.29.{n}" for n in (14, 15, 17, 19, 30, 32, 33)
)
ISSUER_KEY_ID, POLICY_LIMITS, USAGES, INHIBIT_ANY = (f"2.5.29.{n}" for n in (35, 36, 37, 54))
SERVER = "1.3.6.1.5.5.7.3.1"
CLIENT = "1.3.6.1.5.5.7.3.2"
ANY_USAGE = "2.5.29.37.0"
TRUE = b"\1\1\xff"
FALSE = b"\1\1\0"
NULL = b"\5\0"
SIGNS_DATA = b"\3\2\7\x80"
SIGNS_CERTIFICATES = b"\3\2\2\4"
_OID_ENDS = {"SHA1": (5, "1"), "SHA224": (14, "3.1"), "SHA256": (11, "3.2"), "SHA512": (13, "3.4")}
"""With RSA, and with ECDSA."""


def tagged(tag, *parts):
    content = b"".join(parts)
    size = len(content).to_bytes(4).lstrip(b"\0")
    length = [len(content)] if len(content) < 128 else [128 + len(size), *size]
    return bytes([tag, *length]) + content


def sequence(*parts):
    return tagged(0x30, *parts)


def integer(number, tag=2):
    return tagged(tag, number.to_bytes(number.bit_length() // 8 + 1, signed=True))


def oid(dotted):
    first, second, *rest = map(int, dotted.split("."))
    content = []
    for number in (40 * first + second, *rest):
        content += [128 | number >> by & 127 for by in (28, 21, 14, 7) if number >> by]
        content.append(number & 127)
    return tagged(6, bytes(content))


def name(*common_names, tag=12):
    pairs = (sequence(oid("2.5.4.3"), tagged(tag, each.encode())) for each in common_names)
    return sequence(*(tagged(0x31, pair) for pair in pairs))


def general_name(text):
    """Encode `ADDRESS[/MASK]`, `email:NAME`, `uri:NAME`, `dir:NAME`, or else a DNS name."""
    with suppress(ValueError):
        return tagged(0x87, *(ip_address(each).packed for each in text.split("/")))
    kind, colon, value = text.partition(":")
    if kind == "dir":
        return tagged(0xA4, name(value))
    return tagged({"email": 0x81, "uri": 0x86}.get(kind, 0x82), (value if colon else text).encode())


def names(*texts):
    return sequence(*map(general_name, texts))


def constraints(permitted=(), excluded=()):
    return sequence(
        *(
            tagged(tag, *map(names, texts))
            for tag, texts in ((0xA0, permitted), (0xA1, excluded))
            if texts
        )
    )


@cache
def private_key(_owner, kind="SECP256R1"):
    if kind.startswith("RSA"):
        return rsa.generate_private_key(65537, int(kind[3:]))
    if kind.startswith("Ed"):
        return (ed448.Ed448PrivateKey if kind == "Ed448" else ed25519.Ed25519PrivateKey).generate()
    return ec.generate_private_key(getattr(ec, kind)())


def key_pem(key, form=PrivateFormat.PKCS8):
    return key.private_bytes(Encoding.PEM, form, serialization.NoEncryption())


@dataclass(eq=False)
class Draft:
    """A certificate that is still to be signed by `issuer`, or else by itself."""

    subject: bytes
    key: object
    issuer: "Draft | None" = None
    extensions: dict = field(default_factory=dict)
    """Values by OID; None leaves one out."""
    critical: dict = field(default_factory=dict)
    days: tuple = (-1, 30)
    serial: int = 7
    version: int = 3
    digest: str = "SHA256"
    pss_salt: int = 0
    damage: tuple | None = None
    """Where, from 0 to 1, the signed part has other bits, and which."""

    def sign(self):
        """Return the certificate as PEM."""
        by = self.issuer or self
        now = datetime.now(UTC)
        algorithm, arguments = self._algorithm(by.key)
        extensions = [
            sequence(oid(key), self.critical.get(key, b""), tagged(4, value))
            for key, value in self.extensions.items()
            if value is not None
        ]
        times = (f"{now + timedelta(days):%y%m%d%H%M%SZ}".encode() for days in self.days)
        body = bytearray(
            sequence(
                tagged(0xA0, integer(self.version - 1)) if self.version > 1 else b"",
                integer(self.serial),
                algorithm,
                by.subject,
                sequence(*(tagged(0x17, each) for each in times)),
                self.subject,
                self.key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo),
                tagged(0xA3, sequence(*extensions)) if extensions and self.version > 1 else b"",
            )
        )
        if self.damage:
            body[int(self.damage[0] * len(body))] ^= self.damage[1]
        signature = tagged(3, b"\0", by.key.sign(bytes(body), *arguments))
        return ssl.DER_cert_to_PEM_cert(sequence(body, algorithm, signature)).encode()

    def _algorithm(self, key):
        digest = getattr(hashes, self.digest)()
        (with_rsa, with_ecdsa) = _OID_ENDS[self.digest]
        if isinstance(key, ec.EllipticCurvePrivateKey):
            return sequence(oid(f"1.2.840.10045.4.{with_ecdsa}")), [ec.ECDSA(digest)]
        if not isinstance(key, rsa.RSAPrivateKey):
            is_448 = isinstance(key, ed448.Ed448PrivateKey)
            return sequence(oid("1.3.101.113" if is_448 else "1.3.101.112")), []
        if not self.pss_salt:
            algorithm = sequence(oid(f"1.2.840.113549.1.1.{with_rsa}"), NULL)
            return algorithm, [padding.PKCS1v15(), digest]
        digest = hashes.SHA256()
        sha256 = sequence(oid("2.16.840.1.101.3.4.2.1"), NULL)
        parameters = sequence(
            tagged(0xA0, sha256),
            tagged(0xA1, sequence(oid("1.2.840.113549.1.1.8"), sha256)),
            tagged(0xA2, integer(self.pss_salt)),
        )
        scheme = padding.PSS(padding.MGF1(digest), self.pss_salt)
        return sequence(oid("1.2.840.113549.1.1.10"), parameters), [scheme, digest]


def ca(called="root", issuer=None, extensions=(), **fields):
    fields = {"subject": name(called), "key": private_key(called)} | fields
    return Draft(issuer=issuer, extensions={BASIC: sequence(TRUE), **dict(extensions)}, **fields)


def leaf(issuer, extensions=(), **fields):
    fields = {"subject": name("server"), "key": private_key("server")} | fields
    extensions = {NAMES: names(HOST, "127.0.0.1"), **dict(extensions)}
    return Draft(issuer=issuer, extensions=extensions, **fields)


def server_showing(own, *others, chain=None):
    """Return a server's context with these drafts, or with the PEM `chain` and the key of `own`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    with NamedTemporaryFile(buffering=0) as file:
        file.write((chain or b"".join(each.sign() for each in (own, *others))) + key_pem(own.key))
        context.load_cert_chain(file.name)
    return context


def refusal(client, server, host=HOST):
    """Shake hands in memory; return the client's error, "" if it trusts the server."""
    up = ssl.MemoryBIO()
    down = ssl.MemoryBIO()
    here = client.wrap_bio(down, up, server_hostname=host)
    there = server.wrap_bio(up, down, server_side=True)
    for _ in range(5):
        try:
            here.do_handshake()
        except ssl.SSLWantReadError:
            with suppress(ssl.SSLError):
                there.do_handshake()
        except ssl.SSLError as error:
            return str(error)
        else:
            return ""
    raise AssertionError("the handshake does not end")
