"""The fingerprints of the credentials that `wherry rotate` has retired.

A master's directory may go back to a copy from before a rotation. Its store then catches up with
the others and learns this list, but its files still hold the old key. A fingerprint is the SHA-256
of a public key, or of a join token, which has 80 random bits: the list reveals no credential.
"""

import hashlib
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PublicFormat,
    load_pem_private_key,
)

from wherry.api.errors import ConfigError
from wherry.pki import issuer_check
from wherry.pki.bundle import split_pem_bundle
from wherry.store.kv import Put, Range, Store
from wherry.system.text_decoding import read_text

KEY: Final = b"/wherry/retired"
Fingerprints = dict[str, str]
"""The credential's name, as a subcommand of `wherry rotate`, by fingerprint."""
_JOIN_TOKEN: Final = re.compile(r'(?m)^[ "]*([a-z0-9]{6}\.[a-z0-9]{16})\b.*system:bootstrap:')


def fingerprints(*, authorities: bytes, signing_keys: bytes, tokens: str) -> Fingerprints:
    """Return the fingerprints of `ca.crt`, `sa.key` and the join tokens in `tokens.csv`.

    What is damaged has none; the process that needs it says so.
    """
    found = {_digest(token.encode()): "token" for token in _JOIN_TOKEN.findall(tokens)}
    with suppress(ValueError, UnsupportedAlgorithm):
        found |= {
            _key_fingerprint(each.public_key()): "ca"
            for each in issuer_check.parse_certificates(authorities)
        }
    for entry in split_pem_bundle(signing_keys):
        with suppress(ValueError, TypeError, UnsupportedAlgorithm):
            # Servers repeat this in their event loop, and use only the public half.
            key = load_pem_private_key(entry, None, unsafe_skip_rsa_key_validation=True)
            found[_key_fingerprint(key.public_key())] = "service-account"
    return found


def file_fingerprints(
    authorities: Path, signing_keys: Path | None, tokens: Path | None
) -> Fingerprints:
    """Return the fingerprints of these files; one that cannot be read has none."""

    def read_or_empty(path: Path | None) -> str:
        with suppress(ConfigError):
            return read_text(path) if path else ""
        return ""

    return fingerprints(
        authorities=read_or_empty(authorities).encode(),
        signing_keys=read_or_empty(signing_keys).encode(),
        tokens=read_or_empty(tokens),
    )


def _key_fingerprint(key: PublicKeyTypes) -> str:
    return _digest(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo))


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def find_retired_in_use(held: Mapping[str, str], retired: Mapping[str, str]) -> list[str]:
    """Return the names of the credentials that are `held` although they are `retired`."""
    return sorted({name for fingerprint, name in held.items() if fingerprint in retired})


def parse(data: bytes) -> Fingerprints:
    """Parse the list; a damaged one is empty, so that it cannot stop every master."""
    try:
        return msgspec.json.decode(data, type=Fingerprints)
    except msgspec.DecodeError:
        return {}


def build_put_op(retired: Fingerprints) -> Put:
    """Return the operation that stores the whole list."""
    return Put(KEY, msgspec.json.encode(retired))


async def read(store: Store, *, serializable: bool = False) -> Fingerprints:
    """Read the list; the store's errors are passed on."""
    kvs = (await store.range(Range(KEY), serializable=serializable)).kvs
    return parse(kvs[0].value) if kvs else {}
