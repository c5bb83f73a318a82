"""Opens a member's directory for reading only; creates, changes and locks nothing."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from wherry.api.errors import ConfigError


class ReadOnlyDirectory:
    """Read-only access to the files of a member's data directory, without taking its lock."""

    def __init__(self, path: Path) -> None:
        if not path.is_dir():
            raise ConfigError(f"{path} is not a directory")
        self.path = path

    def file_names(self) -> list[str]:
        return sorted(each.name for each in self.path.iterdir() if each.name != "LOCK")

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        with (self.path / name).open("rb") as file:
            file.seek(offset)
            return file.read(size)

    def size(self, name: str) -> int:
        return (self.path / name).stat().st_size

    def changed_at(self, name: str) -> float:
        """Return when the file was last written, in seconds since 1970."""
        return (self.path / name).stat().st_mtime


def in_use(path: Path) -> bool:
    """Tell whether a running store process holds the lock of the data directory `path`."""
    try:
        fd = os.open(path / "LOCK", os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return False
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(fd)
    return False


@contextmanager
def lock_directory(path: Path) -> Iterator[None]:
    """Lock an existing directory against store processes for the duration of the block.

    Raises:
        ConfigError: a store process is using the directory.
    """
    fd = os.open(path / "LOCK", os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        raise ConfigError(f"{path} is in use by a store process: stop it first") from error
    else:
        yield
    finally:
        os.close(fd)
