"""Reads certificates and password files from Secrets. Pure."""

import base64
import functools
import re
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from wherry.addons.ingress.views import SecretData
from wherry.system.text import decode

_USER: Final = re.compile(r"([\w.@+-]+):((?:\$[156]\$[\w./]+|\$2[aby]\$0[4-8])\$[\w./]+)", re.ASCII)
"""Hashes that crypt(3) knows, and computes fast: HAProxy serves nobody else meanwhile."""


@functools.lru_cache(maxsize=4096)  # loading an RSA key takes tens of milliseconds
def key_and_chain(data: SecretData) -> str:
    """Return chain and key as PEM, encoded anew so that nothing else of the Secret reaches HAProxy.

    Raises:
        ValueError: one cannot be read, or they do not belong together.
    """
    try:
        chain = x509.load_pem_x509_certificates(_text(data.certificate).encode())
        public = chain[0].public_key()
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion) as error:
        raise ValueError("tls.crt is not a PEM certificate") from error
    try:
        key = serialization.load_pem_private_key(_text(data.key).encode(), None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise ValueError("tls.key is not a PEM key without a password") from error
    if key.public_key() != public:
        raise ValueError("tls.key is not the key of tls.crt")
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return b"".join([*(each.public_bytes(Encoding.PEM) for each in chain), private]).decode()


def users(data: SecretData) -> tuple[tuple[str, str], ...]:
    """Return the users and hashes in the key `auth`, a file of htpasswd.

    Raises:
        ValueError: there are none, or a line is not usable.
    """
    found = [_USER.fullmatch(each) for each in _text(data.auth).split()]
    if not found or not all(found):
        raise ValueError("the key auth needs lines of `htpasswd -5`, or of `-B` up to cost 8")
    return tuple({each[1]: each[2] for each in found if each}.items())


def _text(value: str | None) -> str:
    return decode(base64.b64decode(value or ""))
