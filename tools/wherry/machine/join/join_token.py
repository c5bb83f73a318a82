"""The token that makes a machine a node, `ID.SECRET.CAHASH`, or a master, with `.KEY`. Pure.

ID.SECRET is a bootstrap token as kubeadm's; it lets its bearer ask for a node's certificates and
nothing else. CAHASH is the SHA-256 of the authority's certificate (DER, hexadecimal): by it the
machine verifies that it has reached the right cluster. KEY is like kubeadm's certificate key: it
decrypts the files that masters share (`master_files.py`).
"""

import hashlib
import re
from dataclasses import dataclass

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from wherry.api.errors import ConfigError

_TOKEN = re.compile(r"([a-z0-9]{6})\.([a-z0-9]{16})\.([0-9a-f]{64})(?:\.([0-9a-f]{64}))?")


@dataclass(frozen=True, slots=True)
class JoinToken:
    """A parsed join token, `ID.SECRET.CAHASH[.KEY]`; only a master's token has a `key`."""

    ident: str
    secret: str
    ca_hash: str
    key: str = ""

    def matches_ca(self, ca: bytes) -> bool:
        """Tell whether the bundle `ca` has the authority of this token."""
        try:
            return bool(ca) and bool(find_pinned_ca(ca, self.ca_hash))
        except ConfigError:
            return False

    @property
    def bearer(self) -> str:
        """Return the bearer token for the API server."""
        return f"{self.ident}.{self.secret}"

    @property
    def text(self) -> str:
        """Return the token as it is given to `wherry join`."""
        return ".".join(filter(None, (self.ident, self.secret, self.ca_hash, self.key)))

    @property
    def secret_name(self) -> str:
        """Return the name of the token's Secret in kube-system."""
        return f"bootstrap-token-{self.ident}"

    @property
    def user(self) -> str:
        """Return the user name that the API server gives to this token."""
        return f"system:bootstrap:{self.ident}"


def parse_token(text: str) -> JoinToken:
    """Parse the text of a join token, `ID.SECRET.CAHASH` with an optional `.KEY`.

    Raises:
        ConfigError: the text is malformed. The message omits it, as it may be a secret.
    """
    # An editor may have put a byte-order mark before it, or quotes around it.
    found = _TOKEN.fullmatch(text.strip("\ufeff\"' \t\r\n"))
    if found is None:
        raise ConfigError(
            "cannot read the token: expected ID.SECRET.CAHASH, 6, 16 and 64 characters, "
            "as in a master's join.token; a token for a master has a fourth part of 64, as "
            "'wherry token create --role master' prints it"
        )
    return JoinToken(*found.groups(default=""))


def ca_fingerprint(certificate: bytes) -> str:
    """Return the SHA-256 of a PEM certificate's DER form, hexadecimal.

    Raises:
        ValueError: it is no certificate.
    """
    der = x509.load_pem_x509_certificate(certificate).public_bytes(Encoding.DER)
    return hashlib.sha256(der).hexdigest()


def find_pinned_ca(bundle: bytes, ca_hash: str) -> bytes:
    """Return the CA certificate in the PEM `bundle` whose SHA-256 is the token's `ca_hash`.

    Raises:
        ConfigError: no certificate in the bundle has that hash.
    """
    try:
        found = x509.load_pem_x509_certificates(bundle)
    except ValueError as error:
        raise ConfigError(f"the cluster's CA cannot be read: {error}") from error
    hashes = []
    for certificate in found:
        pem = certificate.public_bytes(Encoding.PEM)
        hashes.append(ca_fingerprint(pem))
        if hashes[-1] == ca_hash:
            return pem
    raise ConfigError(
        f"this is not the cluster that the token is for: its CA has hash {hashes[0]}, the "
        f"token says {ca_hash}; this may be a man-in-the-middle attack"
    )
