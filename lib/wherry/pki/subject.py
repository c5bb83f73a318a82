"""Subject and key pair of a certificate, without importing cryptography."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate and its private key, both PEM."""

    certificate: bytes
    key: bytes


@dataclass(frozen=True, slots=True)
class Subject:
    """The subject of a certificate: user, groups, and the addresses of a server.

    `node` is the node whose proxy or DNS has the certificate. It is an organisational unit, which
    Kubernetes ignores, so the roles of all nodes' proxies are bound to one user.
    """

    user: str
    groups: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()
    server: bool = False
    client: bool = True
    node: str = ""
