"""What an add-on gets that works on every master, and not only on the leading one."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import grpc


@dataclass(frozen=True, slots=True)
class Master:
    """The last argument of `serve(api, clock, rng, master)` in an add-on's `master.py`.

    Attributes:
        host: The address of the master.
        credentials: For a listener that shows the API server's certificate, and demands one of the
            cluster's authority from its clients. Raises OSError.
        elect: Runs its argument whenever this master holds the add-on's Lease, until cancelled.
    """

    host: str
    credentials: Callable[[], grpc.ServerCredentials]
    elect: Callable[[Callable[[], Awaitable[None]]], Awaitable[None]]

    def address(self, port: int) -> str:
        """Return HOST:PORT, an IPv6 address in brackets."""
        return f"[{self.host}]:{port}" if ":" in self.host else f"{self.host}:{port}"
