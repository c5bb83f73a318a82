"""The client with which etcd's services reach their own member."""

from collections.abc import Callable

from wherry.store.mvcc.log_commands import Command, CommandOrigin, Done, Granted
from wherry.store.rpc.client import StoreClient


class LocalClient(StoreClient):
    """A `StoreClient` that also returns the revisions that `Store` leaves out.

    The header of a write names the revision at which it was applied. The member's current
    revision is no substitute, because other writes may have followed.
    """

    async def grant(self, make: Callable[[CommandOrigin], Command]) -> Granted:
        """Apply a `Grant` once, and return the lease with the revision."""
        outcome = await self._propose_exactly_once(make)
        if not isinstance(outcome, Granted):
            raise TypeError(f"a grant gave {outcome!r}")
        return outcome

    async def apply(self, make: Callable[[CommandOrigin], Command]) -> int:
        """Apply a `Revoke`, `Compact` or `Alarm` once, and return the revision after it."""
        outcome = await self._propose_exactly_once(make)
        if not isinstance(outcome, Done):
            raise TypeError(f"a command without a result gave {outcome!r}")
        return outcome.revision
