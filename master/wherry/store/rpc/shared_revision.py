"""The store's newest revision in shared memory, for API servers of the same machine.

A store that is the only voter of its cluster knows every acknowledged write. It stores its revision
in a memory-mapped file beside its socket *before* it acknowledges a write, and API servers on the
same machine read it there instead of asking.

      0    8    process id of the store
      8    8    the revision; 0: ask the store

That is linearizable (ADR 9): a reader looks at the page after its request arrived, and only while
its connection to that very process is open and silent. The connection of a dead store is closed
before another store can take its place.
"""

import contextlib
import errno
import mmap
import os
import select
import socket
import struct
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.system.linux_file_syscalls import preallocate

_SIZE: Final = mmap.PAGESIZE
# Words of eight bytes, each read and written at once.
_WRITER = 0
_REVISION = 1
_PEER: Final = struct.Struct("3i")  # ucred of socket(7): pid, uid, gid


def revision_file(path: str | Path) -> Path:
    """Return the path `SOCKET.revision` of the store's shared revision file."""
    return Path(f"{path}.revision")


class SharedRevision:
    """Publishes the store's revision in a memory-mapped file; it starts as 0, unknown.

    On a full disk there is no file, and readers ask the store.

    Raises:
        ConfigError: there cannot be such a file for another reason.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        try:
            path.unlink(missing_ok=True)  # who has mapped an old one keeps it
            fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
            try:
                preallocate(fd, _SIZE)  # or a full disk would kill the process later
                self._map = mmap.mmap(fd, _SIZE)
            finally:
                os.close(fd)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise ConfigError(f"cannot create {path}: {error.strerror}") from error
            self._map = mmap.mmap(-1, _SIZE)
        self._words = memoryview(self._map).cast("Q")
        self._words[_WRITER] = os.getpid()

    def publish(self, revision: int) -> None:
        """Publish the newest acknowledged revision; 0: readers must ask the store."""
        self._words[_REVISION] = revision

    def close(self) -> None:
        """Publish 0, so that readers ask the store, and remove the file."""
        self.publish(0)
        self._words.release()
        self._map.close()
        with contextlib.suppress(OSError):  # the disk may have turned read-only
            self._path.unlink()


class RevisionView:
    """Reads the revision that a store publishes in shared memory, while its connection lasts."""

    def __init__(self, mapped: mmap.mmap, fd: int) -> None:
        self._map = mapped
        self._words = memoryview(mapped).cast("Q")
        self._fd = fd
        self._poll = select.poll()
        self._poll.register(fd, select.POLLIN | select.POLLRDHUP)

    def revision(self) -> int:
        """Return the published revision; 0 if the store has to be asked instead.

        That is also the case while the connection has unread data, or has been closed.
        """
        if self._poll.poll(0):
            return 0
        return self._words[_REVISION]

    def close(self) -> None:
        """Unmap the shared revision file, and close our copy of the socket's descriptor."""
        self._words.release()
        self._map.close()
        os.close(self._fd)


def map_revision(path: Path, fd: int) -> RevisionView | None:
    """Map the shared revision of the store behind a connected Unix socket; None if it has none."""
    if not hasattr(socket, "SO_PEERCRED") or not hasattr(select, "POLLRDHUP"):
        return None  # only Linux says who the peer is and that it is gone; others ask the store
    with contextlib.ExitStack() as stack:
        try:
            file = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            stack.callback(os.close, file)
            mapped = mmap.mmap(file, _SIZE, access=mmap.ACCESS_READ)
        except (OSError, ValueError):  # none, or an empty file
            return None
        with socket.socket(fileno=os.dup(fd)) as peer:
            told = peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size)
        if int.from_bytes(mapped[:8], "little") != _PEER.unpack(told)[0]:
            mapped.close()
            return None
        # A descriptor of our own: the number of one that was closed may be another connection's.
        return RevisionView(mapped, os.dup(fd))
