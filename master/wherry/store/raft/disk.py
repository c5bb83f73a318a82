"""The file operations that the Raft log and snapshots need: append, sync, atomic replace.

`DirectoryDisk` is the real thing. The simulator has one that forgets, at a crash, what was not
synced, and that can tear the last write.
"""

import asyncio
import contextlib
import errno
import fcntl
import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final, Protocol, TypeVar

from wherry.api.errors import ConfigError
from wherry.client.clock import SystemClock
from wherry.process.files import sync_directory
from wherry.system.linux_file_syscalls import drop_cached, preallocate, sync_data

T = TypeVar("T")
_CLOCK: Final = SystemClock()
_AHEAD_BYTES: Final = 256 << 10
_SMALL_BYTES: Final = 64 << 10
_ZEROS: Final = bytes(64 << 10)
_FREE_SPACE: Final = "Free space on that disk"
_REMEDIES: Final[Mapping[int | None, str]] = {
    errno.ENOSPC: _FREE_SPACE,
    errno.EDQUOT: _FREE_SPACE,
    errno.EROFS: "Check the disk (dmesg), mount it read-write",
}


class CorruptError(ConfigError):
    """A file of the store is damaged; the message names the file, the offset and the remedy."""


class DiskError(ConfigError, OSError):
    """A write or sync to the disk failed; data may be lost, so it must never be retried."""

    def __str__(self) -> str:
        return str(self.args[0])


@contextlib.contextmanager
def _as_disk_error(doing: str, path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise _disk_error(doing, path, error) from error


def _disk_error(doing: str, path: Path, error: OSError) -> DiskError:
    remedy = _REMEDIES.get(error.errno, "Check the disk")
    failure = DiskError(
        f"cannot {doing} {path}: {error.strerror}; this member stops, because what it "
        f"wrote may be lost. {remedy} and start it again: it uses what is on the disk, and "
        "gets the rest from the other members"
    )
    failure.errno = error.errno
    return failure


class DiskFile(Protocol):
    """A file open for appending. Nothing is durable before `sync` returns."""

    def append(self, data: bytes) -> None:
        """Write `data` at the end of the file, without syncing."""
        ...

    def sync(self) -> float:
        """Make durable everything appended, and return the seconds for writing and syncing it.

        An error is final: never try fsync again.
        """
        ...

    def close(self) -> None:
        """Close without syncing."""
        ...


class DiskReader(Protocol):
    """The files of one flat directory, for reading."""

    def file_names(self) -> list[str]:
        """Return the names of all files, sorted."""
        ...

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        """Return `size` bytes (-1: all) of a file from `offset`; raises `FileNotFoundError`."""
        ...

    def size(self, name: str) -> int:
        """Return a file's size in bytes."""
        ...


class Disk(DiskReader, Protocol):
    """A flat, writable data directory; creates, renames and deletes are durable on return."""

    def create(self, name: str, reserve_bytes: int = 0) -> DiskFile:
        """Create or replace an empty file, which gets its name only once its space is reserved."""
        ...

    def open_for_append(self, name: str, end: int, reserve_bytes: int = 0) -> DiskFile:
        """Open a file for appending at the offset `end`.

        The bytes from `end` on are discarded, and those before it are made durable.
        """
        ...

    def replace(self, name: str, new_name: str) -> None:
        """Rename a file, replacing any file of the new name."""
        ...

    def delete(self, name: str) -> None:
        """Remove a file."""
        ...

    async def run_blocking(self, call: Callable[[], T]) -> T:
        """Run a slow blocking `call`, such as a checksum or a large fsync, off the event loop."""
        ...

    def close(self) -> None:
        """Release the directory's lock, so that another process can use it."""
        ...


class _PreallocatedFile:
    """An append-only file whose space is preallocated up to `reserved` bytes.

    The first write to preallocated space changes the file's metadata, so its fdatasync needs a
    transaction of the file system's journal, for which all members on one disk wait. That takes
    0.36 ms, and overwriting takes 0.20 ms (ADR 7). So small appends write zeros ahead.
    """

    def __init__(self, path: Path, fd: int, position: int, reserved: int) -> None:
        self._path = path
        self._fd = fd
        self._position = position
        self._reserved = reserved
        self._written = position  # zeros, or data, up to here
        self._writing_s = (
            0.0  # since the last sync; a write stalls too while the page cache is full
        )

    def append(self, data: bytes) -> None:
        start = self._position
        self._position = self._position + len(data)
        if self._position > self._written:
            self._written = self._position
            if len(data) < _SMALL_BYTES:
                self._written += max(0, min(_AHEAD_BYTES, self._reserved - self._position))
            data += bytes(self._written - self._position)
        view = memoryview(data)
        began = _CLOCK.monotonic()
        try:
            while view:
                written = os.pwrite(self._fd, view, start)
                start += written
                view = view[written:]
        except OSError as error:
            raise _disk_error("write", self._path, error) from error
        self._writing_s += _CLOCK.monotonic() - began

    def sync(self) -> float:
        began = _CLOCK.monotonic()  # uvloop's time stands still while a callback runs
        try:
            sync_data(self._fd)
        except OSError as error:
            raise _disk_error("fdatasync", self._path, error) from error
        writing_s = self._writing_s
        self._writing_s = 0.0
        return writing_s + _CLOCK.monotonic() - began

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


class DirectoryDisk:
    """The real `Disk`: a data directory, locked with flock against other store processes."""

    def __init__(self, path: Path) -> None:
        self.path = path
        try:
            path.mkdir(parents=True, exist_ok=True, mode=0o700)
            self._lock = os.open(path / "LOCK", os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600)
        except OSError as error:
            remedy = f". {_REMEDIES[error.errno]}" if error.errno in _REMEDIES else ""
            raise ConfigError(f"cannot use {path}: {error.strerror}{remedy}") from error
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            os.close(self._lock)
            raise ConfigError(f"{path} is in use by another store process") from error

    def file_names(self) -> list[str]:
        return sorted(entry.name for entry in self.path.iterdir() if entry.name != "LOCK")

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        with (self.path / name).open("rb") as file:
            if size < 0:
                # After a failed fsync the page cache holds, as clean, what the disk does not.
                drop_cached(file.fileno())
            file.seek(offset)
            return file.read(size)

    def size(self, name: str) -> int:
        return (self.path / name).stat().st_size

    def create(self, name: str, reserve_bytes: int = 0) -> DiskFile:
        flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        path = self.path / name
        unfinished = self.path / f"{name}.new" if reserve_bytes else path
        with _as_disk_error("create", path):
            fd = os.open(unfinished, flags, 0o600)
            try:
                self._reserve(fd, reserve_bytes)
                os.fsync(fd)
                unfinished.replace(path)
            except OSError:
                os.close(fd)
                unfinished.unlink()
                raise
            sync_directory(self.path)
        return _PreallocatedFile(path, fd, 0, reserve_bytes)

    def open_for_append(self, name: str, end: int, reserve_bytes: int = 0) -> DiskFile:
        path = self.path / name
        with _as_disk_error("open", path):
            fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
            # An old torn record must not come to life behind new ones. Truncating would give up
            # the reserved space, which a full disk does not give back.
            rest = os.pread(fd, max(0, os.fstat(fd).st_size - end), end)
            _PreallocatedFile(path, fd, end, 0).append(bytes(length_without_padding(rest)))
            self._reserve(fd, max(end, reserve_bytes))
            os.fsync(fd)  # what a killed process wrote may still be in the page cache only
        return _PreallocatedFile(path, fd, end, reserve_bytes)

    @staticmethod
    def _reserve(fd: int, size: int) -> None:
        if size:
            preallocate(fd, size)

    def replace(self, name: str, new_name: str) -> None:
        with _as_disk_error("rename", self.path / name):
            (self.path / name).replace(self.path / new_name)
            sync_directory(self.path)

    def delete(self, name: str) -> None:
        with _as_disk_error("delete", self.path / name):
            (self.path / name).unlink(missing_ok=True)
            sync_directory(self.path)

    async def run_blocking(self, call: Callable[[], T]) -> T:
        return await asyncio.to_thread(call)

    def free_bytes(self) -> int:
        """Return the bytes available on the data directory's file system."""
        found = os.statvfs(self.path)
        return found.f_bavail * found.f_frsize

    def close(self) -> None:
        """Release the data directory's lock file."""
        with contextlib.suppress(OSError):
            os.close(self._lock)


def length_without_padding(data: bytes) -> int:
    """Return the length of `data` without its trailing zeros.

    Most of a 64 MB segment is zeros, and `rstrip` would look at each of them by itself.
    """
    end = len(data)
    while data.endswith(_ZEROS, 0, end):
        end -= len(_ZEROS)
    start = max(0, end - len(_ZEROS))
    return start + len(data[start:end].rstrip(b"\0"))
