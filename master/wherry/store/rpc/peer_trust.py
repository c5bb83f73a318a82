"""Refuses TLS peers whose CA was removed from the CA file, without a restart.

OpenSSL cannot forget a CA that it was given. So each new connection is checked again after the
handshake against the file's current content, and open ones whenever the file changes.
"""

import logging
import ssl
from pathlib import Path
from typing import Protocol

from wherry.api.clock import Clock
from wherry.pki.issuer_check import Certificate, ClientCaBundle, parse_certificates
from wherry.pki.tls import peer_certificate_chain

log = logging.getLogger(__name__)


class Closable(Protocol):
    """The part of a connection that `PeerTrust` needs."""

    def close(self) -> None:
        """End the connection."""
        ...


class PeerTrust:
    """Checks peers against the trusted authorities, again whenever their file changes.

    Args:
        ca: The authorities' file.
        clock: The time against which certificate expiry is checked.

    Raises:
        OSError: the file cannot be read.
        ValueError: there is no certificate in it.
    """

    def __init__(self, ca: Path, clock: Clock) -> None:
        self._ca = ca
        self._clock = clock
        self._authorities = ClientCaBundle(ca.read_bytes())
        self._standing: dict[Closable, list[Certificate]] = {}

    def admit(self, connection: Closable, tls: ssl.SSLObject) -> bool:
        """Tell whether a trusted CA issued the peer's certificate; if so, track `connection`."""
        shown = peer_certificate_chain(tls)
        chain = parse_certificates(shown) if shown else []
        if not self._trusts(chain):
            return False
        self._standing[connection] = chain
        return True

    def forget(self, connection: Closable) -> None:
        """Stop tracking a connection that has ended."""
        self._standing.pop(connection, None)

    def load(self) -> None:
        """Read the authorities again, and end the connections of peers that are no longer trusted.

        Raises:
            OSError: it cannot be read.
            ValueError: there is no certificate in it.
        """
        self._authorities = ClientCaBundle(self._ca.read_bytes())
        for connection, chain in list(self._standing.items()):
            if not self._trusts(chain):
                log.warning("closing a connection: its CA is no longer trusted")
                connection.close()

    def _trusts(self, chain: list[Certificate]) -> bool:
        return bool(chain) and self._authorities.trusted_until(chain, self._clock.now()) is not None
