"""Encrypts the files that all masters share, for handing them to a joining master. Pure.

    SECRET bootstrap-token-ID   token-id, token-secret, expiration ...    who may ask (kubeadm's)
    of kube-system              master-files                              AES-256-GCM, with the key
                                                                          that stands only in TOKEN

Nodes can read Secrets, and whoever has a node's join token can become a node: neither has the
key. It is drawn for one token and never stored in the cluster. The token's ID is authenticated
with the content, so that one token's files cannot be put into another's Secret.
"""

import base64
import binascii
from collections.abc import Mapping
from typing import Final

import orjson
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from wherry.api.errors import ConfigError
from wherry.machine.data_directory import NO_PLAIN_BACKUPS

FIELD: Final = "master-files"
"""The Secret's key."""
KEY_BYTES: Final = 32
NONCE_BYTES: Final = 12
REQUIRED: Final = ("pki/ca.crt", "pki/ca.key", "pki/sa.key", "tokens.csv")
ENCRYPTION_FILE: Final = "encryption.yaml"
OPTIONAL: Final = (ENCRYPTION_FILE, NO_PLAIN_BACKUPS)
FURTHER_KEYS_FILE: Final = "pki/sa-further.pub"
"""The public keys of `--service-account-key-file`."""
SHARED: Final = "shared.json"
"""The entry with the masters' shared flags and names (`wherry.machine.shared.inherited_settings`);
it is not written as a file.
"""
MANIFESTS: Final = "manifests"
PUBLIC: Final = frozenset({"pki/ca.crt"})
"""The files that every user may read; all others are written for root alone."""
CLUSTER: Final = "cluster.yaml"
STORE_ID: Final = "store.sock.cluster"
"""The store's cluster id (`wherry.store.rpc.cluster_pin`)."""


def encrypt_files(files: Mapping[str, bytes], key: bytes, nonce: bytes, token_id: str) -> bytes:
    """Encrypt the masters' shared `files` (content by name) with AES-GCM; return base64.

    The result is text because all fields of a bootstrap token's Secret are.

    Args:
        files: Their content.
        key: 32 bytes from the system's generator, of this token alone.
        nonce: 12 random bytes.
        token_id: The id of the bootstrap token, authenticated along with the content.
    """
    plain = orjson.dumps({name: base64.b64encode(data).decode() for name, data in files.items()})
    return base64.b64encode(nonce + AESGCM(key).encrypt(nonce, plain, token_id.encode()))


def decrypt_files(sealed: bytes, key: bytes, token_id: str) -> dict[str, bytes]:
    """Decrypt the files that `encrypt_files` encrypted.

    Raises:
        ConfigError: `key` does not decrypt them, or a file that a master needs is missing.
    """
    try:
        whole = base64.b64decode(sealed, validate=True)
        nonce = whole[:NONCE_BYTES]
        rest = whole[NONCE_BYTES:]
        found = orjson.loads(AESGCM(key).decrypt(nonce, rest, token_id.encode()))
        files = {name: base64.b64decode(data, validate=True) for name, data in found.items()}
    except (InvalidTag, ValueError, binascii.Error) as error:
        raise ConfigError(
            f"the token {token_id} does not decrypt the masters' keys: it was copied "
            f"incompletely, or the Secret bootstrap-token-{token_id} was changed"
        ) from error
    if missing := [name for name in (*REQUIRED, CLUSTER) if name not in files]:
        raise ConfigError(f"the cluster's keys are not complete: {', '.join(missing)} is missing")
    known = {*REQUIRED, *OPTIONAL, FURTHER_KEYS_FILE, CLUSTER, SHARED, STORE_ID}
    return {name: data for name, data in files.items() if name in known or is_manifest(name)}


def is_manifest(name: str) -> bool:
    """Tell whether a name is that of a file below the directory of manifests."""
    first, *below = name.split("/")
    return first == MANIFESTS and bool(below) and not {"", ".", ".."} & set(below)
