"""The context passed to add-ons that run on every master, not only on the leader."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc

from wherry.api.families import join_host_port
from wherry.client.kubeconfig import ClientConfig
from wherry.process.health import Health


@dataclass(frozen=True, slots=True)
class MasterContext:
    """The last argument of `serve(api, clock, rng, master)` in an add-on's `master.py`.

    Attributes:
        host: The address of the master.
        credentials: For a listener that shows the API server's certificate, and demands one of the
            cluster's authority from its clients. Raises OSError.
        elect: Runs its argument whenever this master holds the add-on's Lease, until cancelled.
        name: The name of the master.
        directory: Its data directory.
        rest: Its API server's REST port, as the add-on's user.
        health: That of the process; `wherry status` shows its problems.
        status: Returns what `wherry status -o json` prints on this master. Raises OSError.
        archive: Writes the file of `wherry backup`, and removes it when its argument has sent it
            elsewhere and said where. Raises WherryError.
        store_id: Returns the store's cluster id, which every restore changes.
    """

    host: str
    credentials: Callable[[], grpc.ServerCredentials]
    elect: Callable[[Callable[[], Awaitable[None]]], Awaitable[None]]
    name: str
    directory: Path
    rest: ClientConfig
    health: Health
    status: Callable[[], Awaitable[dict[str, Any]]]
    archive: Callable[[Callable[[Path], Awaitable[str]]], Awaitable[None]]
    store_id: Callable[[], str]

    def address(self, port: int) -> str:
        """Return HOST:PORT, an IPv6 address in brackets."""
        return join_host_port(self.host, port)
