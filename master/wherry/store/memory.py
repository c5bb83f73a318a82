"""`Store` in the same process: the state machine without log, disk and peers.

For tests and `wherry up --ephemeral`. Commands go through their bytes like everywhere else,
so that what works here works in the Raft store.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence

from wherry.api.clock import Clock
from wherry.api.errors import UnavailableError
from wherry.store.kv import (
    Compare,
    LeaseNotFoundError,
    Op,
    Range,
    RangeResult,
    TxnResult,
    WatchBatch,
)
from wherry.store.mvcc.lessor import Lessor
from wherry.store.mvcc.log_commands import (
    NOBODY,
    Command,
    Compact,
    Expire,
    Grant,
    Granted,
    Outcome,
    Refused,
    Revoke,
    Transacted,
    encode_command,
    refusal_error,
    transaction_command,
    txn_result,
)
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.mvcc.watch import WatchHub


class MemoryStore:
    """An in-memory `Store` with its own state machine, without Raft or a disk.

    Leases end by a timer of the running event loop, checked against `clock`.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.state = MvccState()
        self._hub = WatchHub(self.state)
        self._lessor = Lessor()
        self._timer: asyncio.TimerHandle | None = None
        self._closed = False

    def _apply(self, command: Command) -> Outcome:
        if self._closed:
            raise UnavailableError("the store is closed")
        self._expire_leases()
        outcome = self.state.apply(encode_command(command))
        self._after_apply()
        if isinstance(outcome, Refused):
            raise refusal_error(outcome)
        return outcome

    def _after_apply(self) -> None:
        while self.state.sweep_compacted():
            pass
        self._hub.notify_watchers()
        self._lessor.sync(self.state.leases, self.state.lease_epoch, self._clock.monotonic())
        self._arm_lease_timer()

    def _expire_leases(self) -> None:
        over = self._lessor.expired_leases(self._clock.monotonic())
        if over:
            self.state.apply(encode_command(Expire(tuple(over))))
            self._after_apply()

    def _arm_lease_timer(self) -> None:
        """Set the timer for the next lease expiry."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        deadline = self._lessor.next_deadline()
        if deadline is not None and not self._closed:
            delay_s = max(0.01, deadline - self._clock.monotonic())
            self._timer = asyncio.get_running_loop().call_later(delay_s, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._expire_leases()
        self._arm_lease_timer()

    async def range(
        self,
        request: Range,
        *,
        serializable: bool = False,  # noqa: ARG002  (there is one replica)
    ) -> RangeResult:
        if self._closed:
            raise UnavailableError("the store is closed")
        self._expire_leases()
        return self.state.range(request)

    def known_revision(self) -> int:
        if self._closed:
            return 0
        self._expire_leases()
        return self.state.revision

    async def txn(
        self,
        compares: Sequence[Compare],
        success: Sequence[Op],
        failure: Sequence[Op] = (),
    ) -> TxnResult:
        outcome = self._apply(transaction_command(NOBODY, compares, success, failure))
        if not isinstance(outcome, Transacted):
            raise TypeError(f"a transaction gave {outcome!r}")
        return txn_result(outcome)

    async def watch(
        self, key: bytes, end: bytes | None = None, *, revision: int, progress_s: float = 5.0
    ) -> AsyncIterator[WatchBatch]:
        watcher = self._hub.watch(key, end, revision)
        try:
            while True:
                yield await watcher.next_batch(progress_s)
        finally:
            watcher.close()

    async def lease_grant(self, ttl_s: int, lease: int = 0) -> int:
        outcome = self._apply(Grant(NOBODY, ttl_s, lease))
        if not isinstance(outcome, Granted):
            raise TypeError(f"a grant gave {outcome!r}")
        return outcome.lease

    async def lease_keepalive(self, lease: int) -> int:
        self._expire_leases()
        one = self.state.leases.get(lease)
        if one is None:
            raise LeaseNotFoundError("etcdserver: requested lease not found")
        self._lessor.renew(lease, one, self._clock.monotonic())
        self._arm_lease_timer()
        return one.ttl_s

    async def lease_revoke(self, lease: int) -> None:
        self._apply(Revoke(NOBODY, lease))

    async def compact(self, revision: int) -> None:
        self._apply(Compact(NOBODY, revision))

    async def close(self) -> None:
        """End watches and refuse further requests."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._hub.close()
