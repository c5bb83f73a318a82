"""The history's SQLite file; the only module that speaks SQL.

    changes      a row for each change: time, key, and the place of its version in a block
    blocks       the versions; a block goes with its last row
    namespaces   since when each namespace has had its uid
    secrets      the blocks with former values of Secrets (`secret_values.py`)
    state        one row: how far the recorder has come, and its gaps

Times are microseconds, and each row has its own. The state at time T is each key's last row up to
T, unless that is a deletion. So dropping the past before T keeps one row for each living object.
One namespace's past can be dropped alone (`trimming.py`), so a block has versions of one namespace.

Every call runs in the file's own thread, so a disk that hangs stalls nothing else. Python's sqlite3
releases the GIL at each row, and gets it back from a busy event loop only after 5 ms. Statements
therefore insert many rows at once, and return many as one JSON array.
"""

import asyncio
import fcntl
import os
import shutil
import sqlite3
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from enum import IntEnum
from itertools import chain
from pathlib import Path
from typing import Annotated, Any, Final, TypeVar

import msgspec
from msgspec.structs import astuple, replace

from wherry.apiserver.history import secret_values, trimming
from wherry.apiserver.history.recorded_keys import NAMESPACES
from wherry.apiserver.history.secret_values import SecretValue
from wherry.apiserver.history.version_blocks import HistoryCorruptError, VersionBlock

T = TypeVar("T")
LATEST: Final = 253_402_300_799_000_000
"""The end of the year 9999."""
_Time = Annotated[int, msgspec.Meta(ge=0, le=LATEST)]
FILE_NAME: Final = "history.db"
_FORMAT: Final = 1
_SCHEMA: Final = f"""
PRAGMA auto_vacuum = FULL;
BEGIN IMMEDIATE;
CREATE TABLE IF NOT EXISTS changes(time INTEGER PRIMARY KEY, key TEXT, type, revision, block, slot);
CREATE INDEX IF NOT EXISTS by_key ON changes(key);
CREATE INDEX IF NOT EXISTS by_block ON changes(block);
CREATE TABLE IF NOT EXISTS blocks(id INTEGER PRIMARY KEY, resource, provider, data);
CREATE INDEX IF NOT EXISTS by_provider ON blocks(resource, provider);
CREATE TABLE IF NOT EXISTS namespaces(name TEXT PRIMARY KEY, uid, time) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS state(id INTEGER PRIMARY KEY, json);
CREATE TRIGGER IF NOT EXISTS last_row AFTER DELETE ON changes
  WHEN NOT EXISTS (SELECT 1 FROM changes WHERE block = +old.block)
  BEGIN DELETE FROM blocks WHERE id = old.block; END;
PRAGMA user_version = {_FORMAT};
COMMIT;
"""  # noqa: S608
_SECRETS_SCHEMA: Final = (
    "CREATE TABLE IF NOT EXISTS secrets(time INTEGER PRIMARY KEY, key, revision, deleted, size)",
    "CREATE TRIGGER IF NOT EXISTS secret_row AFTER DELETE ON secrets"
    " BEGIN DELETE FROM blocks WHERE id = -old.time; END",
)
"""The files of release 0.6.0 lack this, and that release can use one that has it."""
_ROWS: Final = "SELECT json_group_array(json_array(time, key, type, revision, block, slot)) FROM"
_ROW_BYTES: Final = 150
"""About what a row of `changes` takes with its indexes."""
_PASSING: Final = {
    *(sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_NOMEM, sqlite3.SQLITE_PERM),
    *(sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY),
}
"""SQLite errors that come from disk or machine and may pass; all others mean damaged content."""
_SPARE_BYTES: Final = 256 << 20
"""Free space that the history leaves to the store."""
_LOCK_S: Final = 0.05


class DiskError(Exception):
    """The history's SQLite file cannot be used for now, as on a full disk; the message says why."""


class HistoryTooSmallError(Exception):
    """The current objects alone need more space than `--history-max-bytes` allows."""


class ChangeType(IntEnum):
    """The type of a history change: added, modified or deleted.

    The flag `FOUND` is added if the recorder found the change by comparison, and not in a watch.
    """

    ADDED = 0
    MODIFIED = 1
    DELETED = 2


FOUND: Final = 4


class ChangeRow(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One recorded change: its time, key and revision, and where its version is stored."""

    time: int
    key: str
    type: int
    revision: int
    block: int
    slot: int

    @property
    def is_deletion(self) -> bool:
        """Whether the recorded change is a deletion."""
        return self.type & ~FOUND == ChangeType.DELETED


class RecorderState(msgspec.Struct, frozen=True):
    """The history recorder's progress, as saved in the database. Times are in microseconds.

    Attributes:
        since, until: The time span that can be read; 0 until the first full copy is complete.
        last: The latest time that any row or `until` has had.
        revision: The store's revision at `until`.
        author: The store's `/wherry/author` value at `revision`, to detect a replaced store.
        gaps: The unrecorded spans, each as (start, end, reason).
        interrupted: The reason for a gap that begins at `until` and has not ended.
        foreign: That gap is due to another store, whose revisions cannot be compared with the
            recorded ones.
        trimmed: For each namespace whose history begins later than `since`, that time.
    """

    since: _Time = 0
    until: _Time = 0
    last: _Time = 0
    revision: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)] = 0
    author: bytes = b""
    gaps: tuple[tuple[_Time, _Time, str], ...] = ()
    interrupted: str = ""
    foreign: bool = False
    trimmed: dict[str, _Time] = {}


class HistoryBatch(msgspec.Struct):
    """What one transaction appends; `namespaces` has (name, uid, time)."""

    rows: list[tuple[int, str, int, int, int, int]] = []
    blocks: list[VersionBlock] = []
    namespaces: list[tuple[str, str, int]] = []
    secrets: list[SecretValue] = []


class HistoryTables:
    """The SQL statements on the history's tables, for use inside one transaction."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._execute = connection.execute

    def _query_scalar(self, query: str, *values: object) -> Any:
        found = self._execute(query, values).fetchone()
        return found and found[0]

    def _query_rows(self, query: str, *values: object) -> list[ChangeRow]:
        return msgspec.json.decode(
            self._query_scalar(f"{_ROWS} ({query})", *values), type=list[ChangeRow]
        )

    def load_state(self) -> RecorderState:
        """Return the recorder's saved progress, which is empty in a new database."""
        return msgspec.json.decode(
            self._query_scalar("SELECT json FROM state") or "{}", type=RecorderState
        )

    def rows_at_time(
        self, time: int, first: str, end: str, limit: int = -1, floor: int = 0
    ) -> list[ChangeRow]:
        """Return the last row up to `time` of each object that existed then, sorted by key.

        Only keys in [`first`, `end`) and rows from the time `floor` on are considered.
        """
        query = (
            "SELECT own.* FROM (SELECT max(time) AS last FROM changes INDEXED BY by_key"
            "  WHERE key >= ? AND key < ? AND time BETWEEN ? AND ? GROUP BY key ORDER BY key)"
            " CROSS JOIN changes own ON own.time = last WHERE type & 3 != 2 LIMIT ?"
        )
        return sorted(
            self._query_rows(query, first, end, floor, time, limit), key=lambda row: row.key
        )

    def changes_of_key(self, key: str, after: int, until: int, limit: int) -> list[ChangeRow]:
        """Return up to `limit` changes of `key` with a time in (after, until], oldest first."""
        query = (
            "SELECT * FROM changes WHERE key = ? AND time > ? AND time <= ? ORDER BY time LIMIT ?"
        )
        return self._query_rows(query, key, after, until, limit)

    def latest_changes(self, first: str, end: str, limit: int) -> list[ChangeRow]:
        """Return the last `limit` changes of the keys in [`first`, `end`)."""
        query = (
            "SELECT * FROM changes INDEXED BY by_key WHERE key >= ? AND key < ? "
            "ORDER BY time DESC LIMIT ?"
        )
        return self._query_rows(query, first, end, limit)

    def last_version(self, key: str) -> ChangeRow | None:
        """Return the last change of `key` that is no deletion."""
        query = "SELECT * FROM changes WHERE key = ? AND type & 3 != 2 ORDER BY time DESC LIMIT 1"
        return next(iter(self._query_rows(query, key)), None)

    def changes_between(self, after: int, until: int, part: str, limit: int) -> list[ChangeRow]:
        """Return up to `limit` changes in the time (after, until] whose key contains `part`.

        The oldest change comes first.
        """
        query = (
            "SELECT * FROM changes WHERE time > ? AND time <= ? AND instr(key, ?) "
            "ORDER BY time LIMIT ?"
        )
        return self._query_rows(query, after, until, part, limit)

    def preceding_changes(self, rows: Iterable[ChangeRow]) -> list[ChangeRow]:
        """Return the preceding change of the same key for each of `rows` that has one."""
        previous = (
            "SELECT (SELECT max(time) FROM changes WHERE key = own.key AND time < own.time) "
            "FROM json_each(?) JOIN changes own ON own.time = value"
        )
        times = msgspec.json.encode([row.time for row in rows]).decode()
        return self._query_rows(f"SELECT * FROM changes WHERE time IN ({previous})", times)  # noqa: S608

    def read_block(self, number: int) -> VersionBlock:
        """Return the block of object versions whose id is `number`."""
        found = self._execute("SELECT * FROM blocks WHERE id = ?", (number,)).fetchone()
        return VersionBlock(*msgspec.convert(found, tuple[int, str, str, bytes]))

    def namespace_uid_and_start(self, name: str) -> tuple[str, int]:
        """Return a namespace's latest uid and the time it was first recorded, or ("", 0)."""
        found = self._execute("SELECT uid, time FROM namespaces WHERE name = ?", (name,)).fetchone()
        return msgspec.convert(found or ("", 0), tuple[str, int])

    def block_counts_by_provider(self) -> list[tuple[str, str, int]]:
        """Return (resource, encryption provider prefix, number of blocks) for each such pair."""
        query = "SELECT resource, provider, count(*) FROM blocks GROUP BY resource, provider"
        return msgspec.convert(self._execute(query).fetchall(), list[tuple[str, str, int]])

    def rewrite_blocks(
        self, resource: str, provider: str, change: Callable[[VersionBlock], VersionBlock]
    ) -> bool:
        """Replace up to 100 blocks of a resource and provider by `change(block)`.

        Return whether there were any such blocks.
        """
        query = "SELECT id FROM blocks WHERE resource = ? AND provider = ? LIMIT 100"
        found = self._execute(query, (resource, provider)).fetchall()
        for (number,) in found:
            self._execute(
                "REPLACE INTO blocks VALUES (?, ?, ?, ?)", change(self.read_block(number))
            )
        return bool(found)

    def append_batch(
        self, batch: HistoryBatch, state: RecorderState, *, oldest: int, most_bytes: int
    ) -> RecorderState:
        """Append `batch`, save `state`, drop old history, and return the new state.

        Changes before the time `oldest` are dropped, and further old changes until the file fits in
        `most_bytes`, first those of the largest namespace.

        Raises:
            HistoryTooSmallError: the file is too large, and nothing more can be dropped.
        """
        self._insert("changes", batch.rows)
        self._insert("blocks", batch.blocks)
        self._append_secrets(batch.secrets, secret_values.byte_limit(most_bytes))
        for namespace in batch.namespaces:
            if self.namespace_uid_and_start(namespace[0])[0] != namespace[1]:
                self._execute("REPLACE INTO namespaces VALUES (?, ?, ?)", namespace)
        if state.since and state.since < oldest:
            state = self._drop_before(state, min(oldest, state.until))
        while self._used_bytes() > most_bytes:
            if state.since >= state.until:
                raise HistoryTooSmallError
            if trim := trimming.choose_namespace_to_trim(
                self._block_extents(state), state.trimmed, most_bytes
            ):
                state = self._trim_namespace(state, trim)
                continue
            span = "FROM changes WHERE time > ? AND time <= ?"
            count = self._query_scalar(f"SELECT count(*) {span}", state.since, state.until)
            query = f"SELECT time {span} ORDER BY time LIMIT 1 OFFSET ?"
            horizon = self._query_scalar(query, state.since, state.until, max(count // 16, 64))
            state = self._drop_before(state, horizon or state.until)
        return self._save_state(state)

    def _append_secrets(self, values: Sequence[SecretValue], limit_bytes: int) -> None:
        self._insert("secrets", [astuple(each) for each in values])
        if (self._query_scalar("SELECT sum(size) FROM secrets") or 0) > limit_bytes:
            rows = "json_array(time, key, revision, json(iif(deleted, 'true', 'false')), size)"
            found = self._query_scalar(f"SELECT json_group_array({rows}) FROM secrets")  # noqa: S608
            kept = msgspec.json.decode(found, type=list[SecretValue])
            for each in secret_values.over_limit(kept, limit_bytes):
                self._execute("DELETE FROM secrets WHERE time = ?", (each.time,))

    def drop_secrets_before(self, time: int) -> None:
        """Forget the values that Secrets lost before `time`."""
        self._execute("DELETE FROM secrets WHERE time < ?", (time,))

    def secret_blocks(self, key: str, revision: int) -> list[VersionBlock]:
        """Return the blocks with that version of a Secret; stores may have shared a revision."""
        query = "SELECT -time FROM secrets WHERE key = ? AND revision = ?"
        return [self.read_block(each) for (each,) in self._execute(query, (key, revision))]

    def truncate_after(self, time: int, reason: str) -> RecorderState:
        """Delete the changes after `time`, and open a gap at the last remaining change."""
        state = self.load_state()
        until = max(
            state.since,
            self._query_scalar("SELECT max(time) FROM changes WHERE time <= ?", time) or 0,
        )
        until = next((start for start, end, _ in state.gaps if start < until < end), until)
        until = min(until, state.until)
        self._execute("DELETE FROM changes WHERE time > ?", (until,))
        self._execute("DELETE FROM namespaces WHERE time > ?", (until,))
        self._execute("DELETE FROM secrets WHERE time > ?", (until,))
        gaps = tuple(gap for gap in state.gaps if gap[1] <= until)
        return self._save_state(
            RecorderState(
                since=state.since,
                until=until,
                last=until,
                gaps=gaps,
                interrupted=reason,
                foreign=True,
                trimmed={name: min(since, until) for name, since in state.trimmed.items()},
            )
        )

    def _save_state(self, state: RecorderState) -> RecorderState:
        self._execute("REPLACE INTO state VALUES (1, ?)", (msgspec.json.encode(state),))
        return state

    def _insert(self, table: str, rows: Sequence[tuple[Any, ...]]) -> None:
        done = 0
        for size in (128, 16, 4, 1):  # few sizes, so that the statements stay prepared
            while len(rows) - done >= size:
                marks = ",".join([f"({','.join('?' * len(rows[0]))})"] * size)
                values = [*chain.from_iterable(rows[done : done + size])]
                self._execute(f"INSERT INTO {table} VALUES {marks}", values)  # noqa: S608
                done += size

    def _used_bytes(self) -> int:
        used = self._query_scalar("PRAGMA page_count") - self._query_scalar("PRAGMA freelist_count")
        return int((used + 1) * self._query_scalar("PRAGMA page_size"))

    def _block_extents(self, state: RecorderState) -> list[trimming.BlockExtent]:
        query = (
            "SELECT json_group_array(json_array(last, key, count * ? + length(data))) FROM"
            " (SELECT block, max(time) AS last, key, count(*) AS count FROM changes"
            "  WHERE time > ? AND time <= ? GROUP BY block)"
            " CROSS JOIN blocks ON id = block"
        )
        found = self._query_scalar(query, _ROW_BYTES, state.since, state.until)
        return msgspec.json.decode(found, type=list[trimming.BlockExtent])

    def _trim_namespace(self, state: RecorderState, trim: trimming.NamespaceTrim) -> RecorderState:
        """Delete one namespace's history as `_drop_before` deletes that of all."""
        for directory in trim.directories:
            span = {"first": directory, "end": f"{directory[:-1]}0", "horizon": trim.horizon}
            self._execute(
                "DELETE FROM changes WHERE time IN (SELECT time FROM changes old INDEXED BY by_key"
                " WHERE key >= :first AND key < :end AND time <= :horizon AND (type & 3 = 2 OR "
                "EXISTS"
                "  (SELECT 1 FROM changes WHERE key = old.key AND time > old.time AND time <= "
                ":horizon)))",
                span,
            )
        return replace(state, trimmed={**state.trimmed, trim.namespace: trim.horizon})

    def _drop_before(self, state: RecorderState, horizon: int) -> RecorderState:
        """Delete history before `horizon`, except the last version of each object alive then."""
        horizon = next((end for start, end, _ in state.gaps if start < horizon < end), horizon)
        span = {"since": state.since, "horizon": horizon}
        self._execute(
            "DELETE FROM changes WHERE time IN (SELECT old.time FROM"
            " (SELECT key, max(time) AS time FROM changes NOT INDEXED"
            "  WHERE time > :since AND time <= :horizon GROUP BY key) new"
            " CROSS JOIN changes old ON old.key = new.key AND old.time < new.time)",
            span,
        )
        self._execute(
            "DELETE FROM changes WHERE time > :since AND time <= :horizon AND type & 3 = 2", span
        )
        self._execute(
            "DELETE FROM namespaces WHERE NOT EXISTS (SELECT 1 FROM changes WHERE key = ? || name)",
            (NAMESPACES,),
        )
        gaps = tuple(gap for gap in state.gaps if gap[0] >= horizon)
        trimmed = {name: time for name, time in state.trimmed.items() if time > horizon}
        return replace(state, since=horizon, gaps=gaps, trimmed=trimmed)


class HistoryDatabase:
    """The history's SQLite file in `directory`, used from a thread of its own.

    With a `directory` of None the history is in memory, and there is no thread. Every call may
    raise `DiskError` or `HistoryCorruptError`. A deleted file is created again.
    """

    def __init__(self, directory: Path | None) -> None:
        self._path = directory / FILE_NAME if directory else None
        self._thread = ThreadPoolExecutor(1, "history") if directory else None
        self._connection: sqlite3.Connection | None = None
        self._inode = 0

    async def read(self, work: Callable[[HistoryTables], T]) -> T:
        """Run `work` in a read transaction, and return its result."""
        return await self._run_in_thread(lambda: self._transact("BEGIN", work))

    async def write(self, work: Callable[[HistoryTables], T]) -> T:
        """Run `work` in a write transaction; raise `DiskError` if the disk is nearly full."""

        def write_if_disk_has_room() -> T:
            self._connect()
            if self._path and shutil.disk_usage(self._path.parent).free < _SPARE_BYTES:
                raise DiskError(f"less than {_SPARE_BYTES >> 20} MiB are free for {self._path}")
            return self._transact("BEGIN IMMEDIATE", work)

        return await self._run_in_thread(write_if_disk_has_room)

    async def delete_files(self) -> None:
        """Delete the history's database file and its journal."""

        def delete() -> None:
            self._disconnect()
            if self._path:
                self._path.with_name(f"{FILE_NAME}-journal").unlink(missing_ok=True)
                self._path.unlink(missing_ok=True)

        await self._run_in_thread(delete)

    @asynccontextmanager
    async def recorder_lock(self) -> AsyncIterator[None]:
        """Lock the history for one recorder: the processes of `--workers` share the file."""
        if self._path is None:
            yield
            return
        directory = self._path.parent

        def open_directory() -> int:
            directory.mkdir(0o700, parents=True, exist_ok=True)
            return os.open(directory, os.O_RDONLY)

        descriptor = await self._run_in_thread(open_directory)
        try:
            while not _try_lock(descriptor):  # noqa: ASYNC110  # another process has it
                await asyncio.sleep(_LOCK_S)
            yield
        finally:
            os.close(descriptor)

    def close(self) -> None:
        """Close the database once the work that is already queued has finished."""
        if self._thread is None:
            self._disconnect()
        else:
            self._thread.submit(self._disconnect)
            self._thread.shutdown(wait=False)

    async def _run_in_thread(self, work: Callable[[], T]) -> T:
        with _translate_errors(self._path):
            if self._thread is None:
                return work()
            return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    def _transact(self, begin: str, work: Callable[[HistoryTables], T]) -> T:
        with self._connect() as connection:
            connection.execute(begin)
            return work(HistoryTables(connection))

    def _connect(self) -> sqlite3.Connection:
        path = self._path
        if path and not (path.exists() and path.stat().st_ino == self._inode):
            self._disconnect()
            path.parent.mkdir(0o700, parents=True, exist_ok=True)
            if not path.exists():  # closing any descriptor of the file would drop SQLite's locks
                path.touch(0o600)
            self._inode = path.stat().st_ino
        if self._connection is None:
            connection = sqlite3.connect(path or ":memory:", isolation_level=None)
            try:
                _initialize_database(connection)
            except BaseException:
                connection.close()
                raise
            self._connection = connection
        return self._connection

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def _initialize_database(connection: sqlite3.Connection) -> None:
    # Deleted bytes are overwritten, or values in clear would outlive their encryption.
    for setting in ("secure_delete = ON", "synchronous = NORMAL", "temp_store = MEMORY"):
        connection.execute(f"PRAGMA {setting}")
    [(found,)] = connection.execute("PRAGMA user_version")
    if not found:
        connection.executescript(_SCHEMA)
    elif found != _FORMAT:
        raise HistoryCorruptError(f"the file has format {found}, and this release reads {_FORMAT}")
    for statement in _SECRETS_SCHEMA:
        connection.execute(statement)


def _try_lock(descriptor: int) -> bool:
    with suppress(BlockingIOError):
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    return False


@contextmanager
def _translate_errors(path: Path | None) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise DiskError(f"{error.filename or path}: {error.strerror}") from error
    except (sqlite3.Error, msgspec.DecodeError, UnicodeDecodeError, TypeError) as error:
        if getattr(error, "sqlite_errorcode", 0) & 0xFF in _PASSING:
            raise DiskError(f"{path}: {error}") from error
        raise HistoryCorruptError(str(error)) from error


def read_provider_counts(path: Path) -> list[tuple[str, str, int]]:
    """Return the history file's block counts as (resource, encryption provider, count).

    A running server may be using the file. Raises `DiskError` or `HistoryCorruptError`.
    """
    uri = f"{path.absolute().as_uri()}?mode=rw"
    with _translate_errors(path), closing(sqlite3.connect(uri, uri=True)) as connection:
        return HistoryTables(connection).block_counts_by_provider() if path.stat().st_size else []


def read_secret_blocks(path: Path, key: str, revision: int) -> list[VersionBlock]:
    """Return the history file's blocks with one version of a Secret.

    A running server may be using the file. Raises `DiskError` or `HistoryCorruptError`.
    """
    uri = f"{path.absolute().as_uri()}?mode=rw"
    with _translate_errors(path), closing(sqlite3.connect(uri, uri=True)) as connection:
        connection.execute("BEGIN")
        if not connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'secrets'").fetchone():
            return []
        return HistoryTables(connection).secret_blocks(key, revision)
