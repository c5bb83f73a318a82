"""The store leases by which Events expire."""

import math

from wherry.api import kinds
from wherry.api.clock import Clock
from wherry.kinds.catalogue import BUILT_IN
from wherry.store.kv import Store

EVENT_PREFIX = BUILT_IN[kinds.EVENT].key_prefix()
_REUSE_PART = 0.05
"""Events share a lease for this fraction of their TTL, and the lease lives that much longer."""


class EventLease:
    """Store leases that delete Events after an hour; many Events share one lease."""

    def __init__(self, store: Store, clock: Clock, ttl_s: int) -> None:
        self._store = store
        self._clock = clock
        self.ttl_s = ttl_s
        self._reuse_s = max(1, math.ceil(ttl_s * _REUSE_PART))
        self._lease = 0
        self._until = -math.inf

    async def current_lease_id(self) -> int:
        """Return the id of a store lease for an Event, which lasts at least the Event TTL."""
        if not self._lease or self._clock.monotonic() >= self._until:
            lease = await self._store.lease_grant(self.ttl_s + self._reuse_s)
            self._lease = lease
            self._until = self._clock.monotonic() + self._reuse_s
        return self._lease

    def forget(self, lease: int) -> None:
        """Stop using `lease`, which the store no longer has; the next Event gets a new one."""
        if self._lease == lease:
            self._lease = 0
