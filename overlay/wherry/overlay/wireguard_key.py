"""This node's WireGuard key. It is made at first use and never leaves the host."""

from base64 import b64decode, b64encode
from typing import NamedTuple

from wherry.api.errors import ConfigError
from wherry.host.file import AtomicFile


class KeyPair(NamedTuple):
    """A WireGuard private key and its public key, both in base64."""

    private: str
    public: str


def load_or_create_key_pair(file: AtomicFile) -> KeyPair:
    """Return this node's keys. `file` holds the private key in the format of `wg genkey`.

    Raises:
        ConfigError: the file holds something else.
        HostError: a new key cannot be saved.
    """
    # Imported inside the function, so that the other backends do not load this library.
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

    text = file.load()
    if not text:
        text = b64encode(X25519PrivateKey.generate().private_bytes_raw()) + b"\n"
        file.save(text)
    try:
        private = b64decode(text)
        public = X25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw()
    except ValueError as error:
        raise ConfigError("wgkey in --state-dir is not a WireGuard key: remove the file") from error
    return KeyPair(b64encode(private).decode(), b64encode(public).decode())
