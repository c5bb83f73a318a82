"""Tells clients and administrators when the store takes no writes for lack of space.

The API server stays ready meanwhile: reads and deletions work, and are needed to free space.
"""

import asyncio
import contextlib
import errno
import logging
import tempfile
from collections.abc import Awaitable, Mapping, Sequence
from pathlib import Path
from typing import Final, TypeVar

from wherry.api.errors import InsufficientStorageError, ServiceUnavailableError, UnavailableError
from wherry.apiserver.status_errors import StoreDiskError
from wherry.store.kv import (
    Compare,
    CompareTarget,
    NoSpaceError,
    Op,
    Put,
    Range,
    RangeResult,
    Store,
    TxnResult,
)
from wherry.store.mvcc.log_commands import SPACE_EXCEEDED
from wherry.store.quota.space import ESSENTIAL

log = logging.getLogger(__name__)
T = TypeVar("T")
_PROBE_S: Final = 30.0
"""A probe is a flush of every member's disk. A write that is refused shows the problem at once."""
_PROBE_REFUSED_S: Final = 1.0
_NEVER: Final = Compare(ESSENTIAL.key + b"-not", CompareTarget.VERSION, "<", 0)
_ALARM: Final = (
    f"{SPACE_EXCEEDED}: the store has raised the alarm NOSPACE, for its quota or a full disk. Make "
    "room (free space, or delete objects, compact and defragment), then run 'etcdctl alarm disarm'"
)
_DISK_FAILURES: Final[Mapping[int | None, str]] = {
    errno.EROFS: "the file system of this master's data directory is read-only, so its store "
    "cannot run. Check the disk (dmesg) and mount it read-write; the store then starts again",
    errno.ENOSPC: "the disk of this master's data directory is full. Free space there; its store "
    "then starts again",
}


class SpaceMonitor:
    """Tracks whether, and why, the store refuses writes for lack of space or a disk failure.

    Args:
        store: The store to probe.
        directory: The data directory of this machine's store, if there is one.
    """

    def __init__(self, store: Store, directory: Path | None = None) -> None:
        self._store = store
        self._directory = directory
        self._refusal: str | None = None
        self._disk_failure: str | None = None

    def why_writes_refused(self) -> str | None:
        """Return the cause and remedy if the store refuses writes, else None."""
        return self._refusal or self._disk_failure

    def health_problem(self) -> str | None:
        """Return why the store refuses writes, or None, for this process's own health report.

        The result is also None if the store shares its revision through memory: such a store is on
        this machine, and reports the problem itself.
        """
        return None if self._store.known_revision() else self._refusal

    async def run(self) -> None:
        """Probe whether the store takes writes, until cancelled.

        The probe is a transaction whose put is never performed.
        """
        while True:
            with contextlib.suppress(InsufficientStorageError, UnavailableError):
                await self.explain_failures(self._store.txn([_NEVER], [Put(_NEVER.key, b"")]))
                if self.why_writes_refused():
                    log.info("the store accepts writes again")
                self._refusal = self._disk_failure = None
            await asyncio.sleep(_PROBE_REFUSED_S if self.why_writes_refused() else _PROBE_S)

    async def explain_failures(self, call: Awaitable[T]) -> T:
        """Await a store call; turn a space or disk failure into an error with cause and remedy.

        Raises:
            InsufficientStorageError: the store is out of space; nothing was written.
            StoreDiskError: the store does not answer, and its disk cannot be written.
        """
        try:
            return await call
        except NoSpaceError as error:
            why = _ALARM if str(error) == SPACE_EXCEEDED else str(error)
            if why != self._refusal:
                log.warning("writes are refused: %s", why)
            self._refusal = why
            raise InsufficientStorageError(why) from error
        except UnavailableError as error:
            self._disk_failure = _probe_disk(self._directory) if self._directory else None
            if self._disk_failure is not None:
                raise StoreDiskError(self._disk_failure) from error
            raise


def _probe_disk(directory: Path) -> str | None:
    """Write a test file in `directory`; return a message if its disk is full or read-only.

    A real write is needed: ext4 that turned read-only after an error does not say so in `statvfs`.
    """
    try:
        with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
            file.write(b"\0")
    except OSError as error:
        return _DISK_FAILURES.get(error.errno)
    return None


class MonitoredStore:
    """A `Store` wrapper whose errors explain a full store or a failed disk, with the remedy.

    With `essential`, its transactions are allowed even while the store is out of space.
    """

    def __init__(self, store: Store, monitor: SpaceMonitor, *, essential: bool = False) -> None:
        self._store = store
        self._explained = monitor.explain_failures
        self._marks = [ESSENTIAL] if essential else []
        self.known_revision = store.known_revision
        self.watch = store.watch
        self.lease_keepalive = store.lease_keepalive
        self.lease_revoke = store.lease_revoke
        self.compact = store.compact
        self.close = store.close

    async def range(self, request: Range, *, serializable: bool = False) -> RangeResult:
        return await self._explained(self._store.range(request, serializable=serializable))

    async def txn(
        self, compares: Sequence[Compare], success: Sequence[Op], failure: Sequence[Op] = ()
    ) -> TxnResult:
        return await self._explained(self._store.txn([*compares, *self._marks], success, failure))

    async def lease_grant(self, ttl_s: int, lease: int = 0) -> int:
        """Grant a store lease; raise a 503 if the store is unavailable.

        Leases are granted during API requests that create Events.
        """
        try:
            return await self._explained(self._store.lease_grant(ttl_s, lease))
        except UnavailableError as error:
            raise ServiceUnavailableError(f"the store is away: {error}", retry_after_s=1) from error
