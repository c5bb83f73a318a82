"""The lock of a data directory: one command at a time runs on it or replaces its files.

    flock on DIR         keeps others out; the holder's child processes inherit it
    flock on DIR/lock    held by the holder alone, so it tells whether the holder lives
    DIR/lock             JSON: who the holder is, and where its processes report their health

The kernel releases both locks, so none is ever stale. The children of a killed `wherry up` take
some seconds to stop; until then they keep the first lock, and the next start waits for them.

The first lock needs no write, so it also works on a full or read-only disk. DIR/lock is written in
place, which needs no new block, and is never removed. Once it is unlocked, it only tells how its
last holder has ended.
"""

import fcntl
import json
import os
import socket
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError

FILE_NAME: Final = "lock"
LEFTOVERS_S: Final = 20.0
"""How long to wait for the children of a killed holder: a little more than they take to stop."""
_LOOK_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class LockHolder:
    """The process that holds a data directory's lock; `pid` is 0 if DIR/lock does not name it.

    Attributes:
        command: As `wherry up`.
        pid: Of that command.
        name: The machine's name in the cluster.
        address: Where others reach it.
        roles: `master`, `node` or both.
        health_ports: The loopback port of `/readyz` and `/problems`, by name of the process.
        problems: Those that `wherry up` found itself, by name.
        ended, ended_at_s, message: How, when and why `wherry up` has ended (`last_exit.py`).
    """

    command: str = ""
    pid: int = 0
    name: str = ""
    address: str = ""
    roles: Sequence[str] = ()
    health_ports: Mapping[str, int] = field(default_factory=dict)
    problems: Mapping[str, str] = field(default_factory=dict)
    ended: str = ""
    ended_at_s: float = 0
    message: str = ""

    def __str__(self) -> str:
        """Format the holder for an error message, such as `'wherry up' (pid 42)`."""
        return f"'{self.command}' (pid {self.pid})" if self.pid else "another Wherry process"


class DataDirectoryLock:
    """The held flock on a data directory; child processes inherit `descriptor`."""

    def __init__(self, directory: Path, descriptor: int) -> None:
        self.descriptor = descriptor
        self._path = directory / FILE_NAME
        self._file: int | None = None

    def write_holder(self, own: LockHolder) -> None:
        """Write `own` as JSON to DIR/lock, unless it is there already; write errors are ignored."""
        data = json.dumps(asdict(own)).encode() + b"\n"
        with suppress(OSError):
            if self._file is None:
                self._file = os.open(self._path, os.O_RDWR | os.O_CREAT, 0o644)
                # Waits only for a `current_holder` that looks.
                fcntl.flock(self._file, fcntl.LOCK_EX)
            if os.pread(self._file, len(data), 0) != data:
                os.pwrite(self._file, data, 0)
                os.ftruncate(self._file, len(data))

    def close(self) -> None:
        """Release the lock; children that inherited it hold it until they end."""
        if self._file is not None:
            os.close(self._file)
        os.close(self.descriptor)


@contextmanager
def lock_data_directory(
    directory: Path, command: str, *, wait_s: float = LEFTOVERS_S
) -> Iterator[DataDirectoryLock]:
    """Hold the lock of a data directory, which is made if it is missing.

    Args:
        directory: The data directory.
        command: Our name in the messages of others, as `wherry restore`.
        wait_s: How long to wait for the children of a holder that was killed.

    Raises:
        ConfigError: the directory is in use (nothing in it was changed), or cannot be opened.
    """
    try:
        directory.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        raise ConfigError(
            f"cannot write {directory}: {error.strerror}; choose another --data-dir"
        ) from error
    lock = DataDirectoryLock(directory, descriptor)
    try:
        looks = round(wait_s / _LOOK_S)
        while not _try_flock(descriptor, fcntl.LOCK_EX):
            other = _live_holder(directory)
            if other is not None or looks <= 0:
                raise ConfigError(in_use_message(directory, other or LockHolder()))
            looks -= 1
            time.sleep(_LOOK_S)
        if _is_store_listening(directory):
            raise ConfigError(in_use_message(directory, LockHolder()))
        own, last = LockHolder(command, os.getpid()), last_holder(directory)
        if (last.command, last.ended) == (command, "refused"):
            # systemd repeats a refused start every few seconds. The reason holds for
            # `wherry status` until an attempt has passed its checks.
            own = replace(last, pid=own.pid)
        lock.write_holder(own)
        yield lock
    finally:
        lock.close()


def current_holder(directory: Path) -> LockHolder | None:
    """Return the process that holds a data directory, None if it is free; writes nothing."""
    if (found := _live_holder(directory)) is not None:
        return found
    return LockHolder() if _is_locked(directory) or _is_store_listening(directory) else None


def require_unused(directory: Path) -> None:
    """Raise `ConfigError` if a command runs on `directory`."""
    if (other := current_holder(directory)) is not None and other.pid:
        raise ConfigError(in_use_message(directory, other))


def in_use_message(directory: Path, other: LockHolder) -> str:
    """Return the error message of a command that needs a directory which `other` holds."""
    find = "" if other.pid else f" ('fuser -v {directory} {directory}/store.sock' lists it)"
    return f"{directory} is in use by {other}{find}: stop that first, or choose another --data-dir"


def _live_holder(directory: Path) -> LockHolder | None:
    return last_holder(directory) if _is_locked(directory / FILE_NAME) else None


def last_holder(directory: Path) -> LockHolder:
    """Read the last holder's record from DIR/lock; return an empty `LockHolder` if that fails.

    A record of an earlier release, which does not say how it ended, gets `ended="unknown"`.
    """
    path = directory / FILE_NAME
    try:
        # The first line: a longer text may stand behind it until the holder has cut the file.
        values = json.loads(path.read_bytes().partition(b"\n")[0])
        known = {key: values[key] for key in LockHolder.__dataclass_fields__ if key in values}
        return LockHolder(**{"ended": "unknown", **known, "roles": tuple(values["roles"])})
    except (OSError, ValueError, KeyError, TypeError):
        return LockHolder()


def _is_locked(path: Path) -> bool:
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except OSError:
        return False
    try:
        return not _try_flock(descriptor, fcntl.LOCK_SH)
    finally:
        os.close(descriptor)


def _try_flock(descriptor: int, kind: int) -> bool:
    """Try a non-blocking flock of `kind`; return False only if another process holds it.

    On a file system without locks, such as NFS for a directory, it always returns True.
    """
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except OSError as error:
        return not isinstance(error, BlockingIOError)
    return True


def _is_store_listening(directory: Path) -> bool:
    """Tell whether a store listens on `store.sock` in `directory`.

    One that was started by hand, or by an older release, runs without holding the lock.
    """
    with socket.socket(socket.AF_UNIX) as attempt:
        attempt.setblocking(False)  # noqa: FBT003  # the library's signature
        try:
            attempt.connect(str(directory / "store.sock"))
        except OSError as error:
            return isinstance(error, BlockingIOError)
    return True
