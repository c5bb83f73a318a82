"""The client of the API server: requests, informers, work queues, leader election.

Programs begin with `Client` or `AsyncClient` (docs/client.md). Every process imports this package,
so these names are loaded at their first use.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from wherry.client.cluster.asynchronous import AsyncClient
    from wherry.client.cluster.blocking import Client
    from wherry.client.cluster.wait import WaitTimeoutError
    from wherry.client.cluster.watch import Event

__all__ = ["AsyncClient", "Client", "Event", "WaitTimeoutError"]
_MODULES = {
    "AsyncClient": "asynchronous",
    "Client": "blocking",
    "Event": "watch",
    "WaitTimeoutError": "wait",
}


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.cluster.{_MODULES[name]}"), name)
