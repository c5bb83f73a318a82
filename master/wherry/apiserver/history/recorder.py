"""Copies the store's changes into the history, in rounds.

The store keeps old revisions for five minutes or more, so the recorder needs no buffer and no part
in a write: every few seconds, and before a read, it watches from the revision in the file up to
the current one. A restart, or a disk that was full for a minute, therefore loses nothing.

If those revisions are compacted, or the store was replaced, a *gap* begins. The recorder then
compares all objects with their last recorded versions, and records the differences as "found". An
empty file begins the same way.

A change gets its author's time, but never one before the previous change or the previous round, and
none in the future: history that was already served must not change, and masters' clocks differ.
"""

import asyncio
import logging
from collections.abc import Iterable, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, cast

import msgspec
from msgspec.structs import replace

from wherry.api.clock import Clock
from wherry.api.errors import ConfigError, WherryError
from wherry.api.times import format_time
from wherry.apiserver.cache.entry_codec import IndexedFields
from wherry.apiserver.encryption.config import EncryptionPolicy
from wherry.apiserver.history import secret_values
from wherry.apiserver.history.database import (
    FOUND,
    ChangeType,
    DiskError,
    HistoryBatch,
    HistoryDatabase,
    HistoryTables,
    HistoryTooSmallError,
    RecorderState,
)
from wherry.apiserver.history.flags import HistoryFlags
from wherry.apiserver.history.recorded_keys import (
    NAMESPACES,
    ROOTS,
    SECRETS,
    KeyLocation,
    locate_key,
    redact_secret,
)
from wherry.apiserver.history.version_blocks import (
    BLOCK_BYTES,
    HistoryCorruptError,
    Version,
    needs_reencryption,
    pack_block,
    reencrypt_block,
)
from wherry.apiserver.registry.write_author import (
    AUTHOR_KEY,
    parse_write_time,
    with_server_as_author,
)
from wherry.store.kv import (
    CompactedError,
    Event,
    FutureRevisionError,
    KeyValue,
    Range,
    Store,
    prefix_end,
)
from wherry.store.paging import iter_pages

log = logging.getLogger(__name__)

ROUND_S: Final = 5.0
_LONGEST_PAUSE_S: Final = 3600.0
_PAUSE_PER_ATTEMPT: Final = 20
"""If the objects do not fit, the recorder pauses this many times as long as its attempt took."""
_SILENT_S: Final = 30.0
"""The recorder gives up a watch after this long without events: it would wait for ever for a
store that is down."""
_STEP_BYTES: Final = 8 << 20
_MINUTE_US: Final = 60_000_000
_DOUBT_S: Final = 3600.0
"""For this long after a start or a clock jump, the clock may be wrong, so nothing is deleted by
age."""
_MAX_GAPS: Final = 100
_JUMP: Final = 100_000
"""A store's revision jumps by this much or more at its start. The file must follow at once: the
store's next start drops the revisions from before this one."""
_ALL: Final = b"\0"
_COMPACTED: Final = "this master did not record, and the store has since been compacted or restored"
_CLOCK: Final = "this master's clock was set back"
_FOREIGN: Final = "the store was restored or replaced"
_ADDED, _MODIFIED, _DELETED = map(int, ChangeType)
_decode_index = msgspec.json.Decoder(IndexedFields).decode


class _ClockBehindError(Exception):
    """The clock is behind the history's recorded times, as after a boot before NTP answers."""


@dataclass(slots=True)
class _OpenBlock:
    """A history block that is still being filled; `id` is the time of its first version."""

    id: int
    size_bytes: int = 0
    versions: list[Version] = field(default_factory=list)


class _BatchBuilder:
    """Packs changes of the store into a `HistoryBatch`.

    Its attribute `last` is the time of the latest change.
    """

    def __init__(self, encryption: EncryptionPolicy, last: int) -> None:
        self._encryption = encryption
        self.last = last
        self.size_bytes = 0
        self._batch = HistoryBatch()
        self._open: dict[KeyLocation, _OpenBlock] = {}

    def add(self, kv: KeyValue, change: int, time: int, author: bytes = b"") -> None:
        """Add a change of `kv` to the batch, unless the history does not record its key."""
        if (place := locate_key(kv.key)) is None:
            return
        resource = place.prefix
        value = kv.value
        key = kv.key.decode(errors="replace")
        if value and resource == SECRETS:
            value = redact_secret(value)
        self.last = time = max(time, self.last + 1)
        if value and resource == NAMESPACES:
            with suppress(msgspec.DecodeError, ValueError):
                meta = _decode_index(value).metadata
                self._batch.namespaces.append((key.removeprefix(NAMESPACES), meta.uid, time))
        block = self._open.get(place)
        if block is None:
            block = self._open[place] = _OpenBlock(time)
        self._batch.rows.append((time, key, change, kv.mod_revision, block.id, len(block.versions)))
        block.versions.append((value, author))
        size = len(value) + len(key) + len(author)
        self.size_bytes += size
        block.size_bytes += size
        if block.size_bytes >= BLOCK_BYTES:
            self._close_block(place)

    def add_events(self, events: Iterable[Event], until: int, revision: int) -> None:
        """Add the store's watch events up to `revision`, each with its author and time.

        Within a revision, the event of the author key comes first. No author's time is taken as
        later than `until`.
        """
        author = b""
        authored = 0
        time = 0
        for event in events:
            kv = event.kv
            if kv.mod_revision > revision:
                return
            if kv.key == AUTHOR_KEY:
                author = kv.value
                authored = kv.mod_revision
                time = min(parse_write_time(kv.value), until)
                continue
            change = _DELETED if event.deleted else _ADDED if kv.version == 1 else _MODIFIED
            self.add(kv, change, time, author if kv.mod_revision == authored else b"")
            if event.prev is not None and kv.key.startswith(SECRETS.encode()):
                self._add_secret_value(event.prev, is_deleted=event.deleted)
            if change == _ADDED and kv.key.startswith(NAMESPACES.encode()):
                # The rest of this revision is the namespace's content.
                author = with_server_as_author(author)

    def _add_secret_value(self, former: KeyValue, *, is_deleted: bool) -> None:
        """Keep the version of a Secret that the last change has replaced or deleted."""
        if not former.value or locate_key(former.key) is None:
            return
        key = former.key.decode(errors="replace")
        value = secret_values.SecretValue(self.last, key, former.mod_revision, is_deleted, 0)
        block = pack_block(self._encryption, value.block, SECRETS, [(former.value, b"")])
        self._batch.blocks.append(block)
        size = len(block.data) + len(key) + secret_values.ROW_BYTES
        self._batch.secrets.append(replace(value, size_bytes=size))
        self.size_bytes += size

    def take_batch(self) -> HistoryBatch:
        """Return the collected batch with all its blocks packed, and start an empty one."""
        for place in [*self._open]:
            self._close_block(place)
        batch = self._batch
        self._batch = HistoryBatch()
        self.size_bytes = 0
        return batch

    def _close_block(self, place: KeyLocation) -> None:
        block = self._open.pop(place)
        self._batch.blocks.append(
            pack_block(self._encryption, block.id, place.prefix, block.versions)
        )


class HistoryRecorder:
    """Copies the store's changes into the history database; database errors do not stop it.

    Attributes:
        problem: Why the last round failed, with the remedy; "" if it did not.
    """

    def __init__(
        self,
        store: Store,
        database: HistoryDatabase,
        encryption: EncryptionPolicy,
        flags: HistoryFlags,
        clock: Clock,
    ) -> None:
        self.database = database
        self.encryption = encryption
        self.problem = ""
        self._store = store
        self._flags = flags
        self._clock = clock
        self._damage = ""
        self._encrypted = False
        self._in_file = RecorderState()
        self._reached = RecorderState()  # ahead of the file by rounds that found nothing to record
        self._offset_s = 0.0  # of the date from the monotonic clock
        self._set_at = 0.0  # when that changed
        self._wanted = asyncio.Event()
        self._next_round = asyncio.Event()

    def now_microseconds(self) -> int:
        """Return the current Unix time in microseconds."""
        return int(self._clock.now() * 1e6)

    async def catch_up(self, timeout_s: float) -> None:
        """Wait until a recording round that starts after this call ends, at most `timeout_s`."""
        self._wanted.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._next_round.wait()

    def report_corruption(self, damage: HistoryCorruptError) -> None:
        """Make the next round discard the history, because a read found the database damaged."""
        self._damage = str(damage)
        self._wanted.set()

    def health_problem(self) -> str | None:
        """Return why the history is not recorded, for the process's list of problems."""
        return f"the history is not recorded: {self.problem}" if self.problem else None

    async def run(self) -> None:
        """Record the store's new changes every five seconds, and whenever a reader asks."""
        pause_s = ROUND_S
        try:
            while True:
                asked = self._wanted.is_set()
                self._wanted.clear()
                done = self._next_round
                self._next_round = asyncio.Event()
                began_s = self._clock.monotonic()
                fits = await self._try_round(on_demand=asked)
                done.set()
                if fits:
                    pause_s = ROUND_S
                    # A store near its quota keeps its history only a little longer than `ROUND_S`.
                    took_s = self._clock.monotonic() - began_s
                    with suppress(TimeoutError):
                        async with asyncio.timeout(max(ROUND_S - took_s, 1.0)):
                            await self._wanted.wait()
                else:  # each attempt reads the whole store
                    self._next_round.set()
                    least_s = _PAUSE_PER_ATTEMPT * (self._clock.monotonic() - began_s)
                    pause_s = min(max(4 * pause_s, least_s), _LONGEST_PAUSE_S)
                    await asyncio.sleep(pause_s)
                    self._next_round = asyncio.Event()
        finally:
            self.database.close()

    async def _try_round(self, *, on_demand: bool) -> bool:
        """Run one recording round, and set `problem` to its error or "".

        Return False if the current objects alone exceed `--history-max-bytes`.
        """
        problem = ""
        fits = True
        try:
            async with self.database.recorder_lock():
                try:
                    await self._record_round(on_demand=on_demand)
                except HistoryCorruptError as error:
                    log.warning("the history is discarded and starts over: %s", error)
                    self._damage = ""
                    await self.database.delete_files()
                    await self._record_round(on_demand=on_demand)
        except HistoryTooSmallError:
            problem = "the current objects alone exceed --history-max-bytes: raise it"
            fits = False
            with suppress(DiskError):
                await self.database.delete_files()
        except (DiskError, HistoryCorruptError) as error:
            problem = f"{error}; recording resumes when the disk has room and works"
        except _ClockBehindError as error:
            problem = str(error)
        except (WherryError, TimeoutError) as error:
            problem = f"cannot read the store: {str(error) or 'no answer'}"
        if problem and not self.problem:
            log.warning("the history is not recorded: %s", problem)
        elif self.problem and not problem:
            log.info("the history is recorded again")
        self.problem = problem
        return fits

    async def _record_round(self, *, on_demand: bool) -> None:
        if self._damage:
            raise HistoryCorruptError(self._damage)
        if (state := await self.database.read(HistoryTables.load_state)) != self._in_file:
            self._in_file = self._reached = state
        await self._check_clock()
        state = self._reached
        await self._reencrypt_blocks()
        if state.since and not state.interrupted:
            try:
                if await self._read_author(state.revision) == state.author:
                    return await self._record_from_watch(state, on_demand=on_demand)
                reason = _FOREIGN
            except FutureRevisionError:
                reason = _FOREIGN
            except CompactedError:
                reason = _COMPACTED
            except ConfigError:
                reason = "changes were encrypted with a key that is no longer configured"
            state = replace(self._reached, interrupted=reason, foreign=reason == _FOREIGN)
            log.warning("the history has a gap: %s", reason)
        return await self._record_by_resync(state)

    def _seconds_since_clock_jump(self) -> float:
        """Return the seconds since the wall clock last jumped."""
        monotonic = self._clock.monotonic()
        offset_s = self._clock.now() - monotonic
        if abs(offset_s - self._offset_s) > _MINUTE_US / 1e6:
            self._offset_s = offset_s
            self._set_at = monotonic
        return monotonic - self._set_at

    async def _check_clock(self) -> None:
        """Handle a wall clock that is more than a minute behind the last recorded time.

        Rounds fail for an hour. If the clock stays behind, the recorded times were wrong, and the
        changes after the clock's time are dropped.
        """
        steady_s = self._seconds_since_clock_jump()
        now = self.now_microseconds()
        last = self._reached.last
        if last <= now + _MINUTE_US:
            return
        if steady_s < _DOUBT_S:
            raise _ClockBehindError(
                "this master's clock is before the last recorded change, "
                f"{format_time(last / 1000000.0)}: set the clock, or the later changes are "
                "dropped in an hour"
            )
        if not 0 < self._reached.since <= now:
            raise HistoryCorruptError(_CLOCK)
        cut = partial(HistoryTables.truncate_after, time=now, reason=_CLOCK)
        self._in_file = self._reached = await self.database.write(cut)

    async def _reencrypt_blocks(self) -> None:
        """Re-encrypt the history's blocks that use an old provider, once after a start."""
        if self._encrypted:
            return
        change = partial(reencrypt_block, self.encryption)
        for resource, provider, _ in await self.database.read(
            HistoryTables.block_counts_by_provider
        ):
            stale = needs_reencryption(self.encryption, resource, provider)
            while stale:
                step = partial(
                    HistoryTables.rewrite_blocks,
                    resource=resource,
                    provider=provider,
                    change=change,
                )
                stale = await self.database.write(step)
        self._encrypted = True

    async def _read_author(self, revision: int) -> bytes:
        found = await self._store.range(Range(AUTHOR_KEY, revision=revision))
        return found.kvs[0].value if found.kvs else b""

    async def _read_store_head(self) -> tuple[int, bytes, int]:
        """Return the store's revision, its `/wherry/author` value, and the time of the read."""
        found = await self._store.range(Range(AUTHOR_KEY))
        return found.revision, found.kvs[0].value if found.kvs else b"", self.now_microseconds()

    async def _record_from_watch(self, state: RecorderState, *, on_demand: bool) -> None:
        """Watch the store from `state.revision` to its current revision, recording the changes."""
        revision, author, now = await self._read_store_head()
        packer = _BatchBuilder(self.encryption, state.last)
        if revision > state.revision:
            loop = asyncio.get_running_loop()
            watch = self._store.watch(_ALL, _ALL, revision=state.revision)
            async with aclosing(cast("Any", watch)), asyncio.timeout(_SILENT_S) as patience:
                async for batch in watch:
                    packer.add_events(batch.events, now, revision)
                    if batch.revision >= revision:
                        break
                    if packer.size_bytes >= _STEP_BYTES:
                        so_far = await self._read_author(batch.revision)
                        state = replace(state, until=packer.last, author=so_far)
                        state = await self._append_batch(
                            packer, replace(state, revision=batch.revision)
                        )
                    if batch.events:
                        patience.reschedule(loop.time() + _SILENT_S)
                    await asyncio.sleep(0)
        last = packer.last = max(packer.last, now)
        state = replace(state, until=last, last=last, revision=revision, author=author)
        is_due = (
            last > self._in_file.until + _MINUTE_US or revision >= self._in_file.revision + _JUMP
        )
        if packer.size_bytes or on_demand or is_due:
            await self._append_batch(packer, state)
        else:  # only Leases were renewed, which is not worth a sync of an SD card
            self._reached = state

    async def _record_by_resync(self, state: RecorderState) -> None:
        """Record how the store's objects differ from their last recorded versions; end the gap."""
        revision, author, now = await self._read_store_head()
        if not state.since and state.last:  # half of a first comparison
            await self.database.delete_files()
            state = self._in_file = RecorderState()
        packer = _BatchBuilder(self.encryption, max(state.last, now))
        for root in ROOTS:
            first = root
            end = prefix_end(root.encode()).decode()
            async for page in iter_pages(self._store.range, root.encode(), end.encode(), revision):
                upto = page.kvs[-1].key.decode(errors="replace") + "\1" if page.more else end
                await self._resync_page(packer, page.kvs, first, upto, foreign=state.foreign)
                first = upto
                if packer.size_bytes >= _STEP_BYTES // 4:
                    state = await self._append_batch(packer, state)
            if root == NAMESPACES:  # the last root has them again
                state = await self._append_batch(packer, state)
        gaps = (*state.gaps, (state.until, packer.last, state.interrupted)) if state.since else ()
        if len(gaps) > _MAX_GAPS:
            gaps = ((gaps[0][0], *gaps[1][1:]), *gaps[2:])
        since = state.since or packer.last
        whole = RecorderState(
            since, packer.last, packer.last, revision, author, gaps, trimmed=state.trimmed
        )
        await self._append_batch(packer, whole)

    async def _resync_page(
        self, packer: _BatchBuilder, kvs: Sequence[KeyValue], first: str, end: str, *, foreign: bool
    ) -> None:
        rows = await self.database.read(lambda tables: tables.rows_at_time(packer.last, first, end))
        living = {row.key: row.revision for row in rows}
        for kv in kvs:
            known = living.pop(kv.key.decode(errors="replace"), None)
            if foreign or known != kv.mod_revision:
                packer.add(kv, FOUND | (_ADDED if known is None else _MODIFIED), 0)
        for key, last_revision in living.items():
            packer.add(KeyValue(key.encode(), b"", 0, last_revision, 0), FOUND | _DELETED, 0)

    async def _append_batch(self, packer: _BatchBuilder, state: RecorderState) -> RecorderState:
        batch = packer.take_batch()
        after = replace(state, last=packer.last)
        age_s = self._flags.history_max_age
        oldest = 0
        oldest_secret = 0
        if self._seconds_since_clock_jump() >= min(age_s, _DOUBT_S):
            oldest = self.now_microseconds() - age_s * 1_000_000
            oldest -= oldest % (age_s * 2000)  # drop in 500 steps, not in every round
            oldest_secret = self.now_microseconds() - min(age_s, secret_values.KEEP_S) * 1_000_000

        def append(tables: HistoryTables) -> RecorderState:
            if tables.load_state() != self._in_file:
                raise HistoryCorruptError("the file was deleted")
            tables.drop_secrets_before(oldest_secret)
            most_bytes = self._flags.history_max_bytes
            return tables.append_batch(batch, after, oldest=oldest, most_bytes=most_bytes)

        self._in_file = self._reached = await self.database.write(append)
        return self._in_file
