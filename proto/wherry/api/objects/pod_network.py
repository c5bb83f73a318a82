"""Wherry's own requests to list a pod's sockets and to test a connection from a pod. Pure.

    POST .../pods/NAME/portforward?sockets=true     where its programs listen
    POST .../pods/NAME/exec?connect=HOST&port=80    the outcome of one TCP connection from it

They are parameters of these subresources so that authorization, admission and the audit log treat
them as the port-forward or exec with which the user could learn the same.
"""

from typing import Final, Literal

import msgspec

SOCKETS: Final = "sockets"
CONNECT: Final = "connect"


class Socket(msgspec.Struct, frozen=True, order=True):
    """A TCP socket that listens, or a UDP socket without a peer."""

    port: int
    protocol: str
    address: str

    def __str__(self) -> str:
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"{host}:{self.port}/{self.protocol}"


class Sockets(msgspec.Struct, frozen=True):
    """The sockets of a pod's network namespace."""

    sockets: tuple[Socket, ...]


class Attempt(msgspec.Struct, frozen=True):
    """The result of a test TCP connection from a pod.

    `address` is what the host name resolved to, and `error` the operating system's message.
    """

    outcome: Literal["connected", "refused", "timeout", "failed", "unknown-name", "no-dns"]
    address: str = ""
    error: str = ""
