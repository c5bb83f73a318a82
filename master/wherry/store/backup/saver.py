"""Saves scheduled snapshots of a running store member into a directory, and deletes old ones.

A failed snapshot is logged and tried again; nothing is deleted until one has succeeded.
`schedule.py` decides when a snapshot is due.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncGenerator, AsyncIterator
from pathlib import Path
from random import Random
from typing import Final

from wherry.api.clock import Clock
from wherry.api.errors import ConfigError, UnavailableError
from wherry.client.backoff import Backoff
from wherry.store.backup.schedule import (
    SavedSnapshot,
    SnapshotSchedule,
    format_name,
    is_due,
    parse_name,
    snapshots_to_delete,
    stagger_offset_s,
)
from wherry.store.backup.stream import snapshot_bytes
from wherry.store.kv import Range, Store
from wherry.store.quota.space import SpaceUsage, reserve_bytes
from wherry.store.replica import Replica
from wherry.store.tools import snapshot_file

log = logging.getLogger(__name__)
_LOOK_S: Final = 60.0
"""How often the saver checks whether a snapshot is due; the first check waits up to twice as
long.
"""
_MAX_PAUSE_S: Final = 3600.0  # after failures


class ScheduledSnapshots:
    """Saves a snapshot of this member at each interval, and deletes the oldest ones.

    Args:
        replica: The member whose state is saved.
        store: A client of the same member.
        data_dir: The member's own directory, whose disk must not be filled.
        directory: Where snapshots are saved; it is made.
        schedule: How often, and how many are kept.
        clock: Gives the time in the files' names.
        rng: Jitter of the first check and of retries.
    """

    def __init__(
        self,
        replica: Replica,
        store: Store,
        data_dir: Path,
        directory: Path,
        schedule: SnapshotSchedule,
        *,
        clock: Clock,
        rng: Random,
    ) -> None:
        self._replica = replica
        self._store = store
        self._data_dir = data_dir
        self._directory = directory
        self._schedule = schedule
        self._clock = clock
        self._rng = rng
        self._member = replica.config.name
        self._failing = False

    def problem(self) -> str | None:
        """Return a message for `/problems` while scheduled snapshots fail, otherwise None."""
        if not self._failing:
            return None
        return (
            f"the store cannot save its scheduled snapshot in {self._directory}: free space "
            "there, or choose another --snapshot-dir; the store's log has the cause"
        )

    async def run(self) -> None:
        """Save snapshots until cancelled."""
        if not self._schedule.interval_s:
            return
        backoff = Backoff(self._rng, first_s=_LOOK_S, most_s=_MAX_PAUSE_S)
        await asyncio.sleep(self._rng.uniform(_LOOK_S, 2 * _LOOK_S))
        while True:
            pause_s = _LOOK_S
            try:
                if self._is_snapshot_due():
                    await self.save()
                    backoff.reset()
                self._failing = False
            except (ConfigError, OSError, UnavailableError) as error:
                self._failing = not isinstance(error, UnavailableError)  # not the directory's fault
                pause_s = backoff.next_s()
                log.error(  # noqa: TRY400  # the message says it all
                    "cannot save a snapshot; the older ones are kept",
                    extra={"why": str(error), "again_in_s": round(pause_s)},
                )
            await asyncio.sleep(pause_s)

    def _is_snapshot_due(self) -> bool:
        interval_s = self._schedule.interval_s
        members = [one.name for one in self._replica.members() if one.name]
        offset = stagger_offset_s(self._member, members, interval_s)
        saved = self._list_saved_snapshots()
        now_s = self._clock.now()
        # A store that began empty must show its low revision before a restart makes that jump.
        _, newest = max(((s.at_s, s.revision) for s in saved if s.at_s <= now_s), default=(0, 0))
        has_dropped = self._replica.ready and self._replica.state.revision < newest
        return has_dropped or is_due(saved, interval_s, offset, now_s)

    def _list_saved_snapshots(self) -> list[SavedSnapshot]:
        """Return this member's snapshot files in the directory, parsed from their names."""
        if not self._directory.is_dir():
            return []
        found = (parse_name(path.name) for path in self._directory.iterdir())
        return [one for one in found if one is not None and one.member == self._member]

    async def save(self) -> Path:
        """Save a snapshot now, and delete the snapshots beyond the retention.

        Raises:
            UnavailableError: no majority answers, so something that was acknowledged may be
                missing; or the member was sent another state meanwhile.
            ConfigError: it cannot be written or read back, or the disk would be too full.
        """
        await self._store.range(Range(b"\0", count_only=True))
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in self._directory.glob(f".{self._member}-*.part"):
            left = parse_name(path.name[1:].rsplit(".", 2)[0])
            if left is not None and left.member == self._member:  # not m1-b's, if this is m1
                path.unlink(missing_ok=True)  # a process that was killed left it
        self._check_space()
        async with contextlib.aclosing(snapshot_bytes(self._replica)) as pieces:
            saved = SavedSnapshot(
                self._member, int(self._clock.now()), self._replica.state.revision
            )
            first = await anext(pieces)  # no other task ran since: it is of that revision
            path = self._directory / format_name(saved)
            await snapshot_file.save(path, _prepend_chunk(first, pieces))
        log.info("saved a snapshot", extra={"file": str(path), "revision": saved.revision})
        for old in snapshots_to_delete(
            self._list_saved_snapshots(), self._schedule.retention, saved
        ):
            (self._directory / format_name(old)).unlink(missing_ok=True)
        return path

    def _check_space(self) -> None:
        """Check that the disk has room for a snapshot.

        Raises:
            ConfigError: the snapshot would not fit, or would leave too little for the member's log.
        """
        replica = self._replica
        size_bytes = replica.state.size_bytes
        needed = size_bytes + size_bytes // 2
        if self._directory.stat().st_dev == self._data_dir.stat().st_dev:
            log_bytes = replica.config.segment_bytes
            needed += reserve_bytes(
                SpaceUsage(
                    size_bytes, swept=True, segment_bytes=log_bytes, free_bytes=None, spare=False
                )
            )
        disk = os.statvfs(self._directory)
        free_bytes = disk.f_bavail * disk.f_frsize
        if free_bytes < needed:
            raise ConfigError(
                f"the disk of {self._directory} has {free_bytes} bytes left, {needed} are needed"
            )


async def _prepend_chunk(first: bytes, others: AsyncGenerator[bytes, None]) -> AsyncIterator[bytes]:
    yield first
    async for piece in others:
        yield piece
