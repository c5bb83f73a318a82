"""Walks a volume without reading its files, and tells when each directory last changed.

The kernel sets a file's ctime at every change, and no program can set it back. There is one gap:
a write through a shared mapping sets it only at the first write to a clean page. So a file that is
mapped in that way counts as changing, for as long as it is mapped.

The walk goes by file descriptors and follows no link, because pods change the tree meanwhile.
"""

import contextlib
import errno
import math
import os
import stat
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path
from typing import Final

from wherry.agent.moment.plan import MIN_BYTES, DirectorySummary
from wherry.api.volumes.backup import WORK
from wherry.system.file_tree import DIRECTORY_FLAGS, MAX_DEPTH

REPLACED: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENXIO)
"""The errors of opening an entry that a pod has just removed, or replaced by another type."""
_BLOCK_BYTES: Final = 512


def signature(status: os.stat_result) -> int:
    """Return a hash of what differs after any change of a file, except one through mmap."""
    times = (status.st_mtime_ns, status.st_ctime_ns)
    return hash((status.st_dev, status.st_ino, status.st_mode, status.st_size, times))


def mapped_inodes(pids: Iterable[int]) -> set[int]:
    """Return the inode numbers of the files that these processes have mapped shared and writable.

    The device is left out, because btrfs and overlayfs report another one there than to `stat`.
    """
    found = set()
    for pid in pids:
        with (
            contextlib.suppress(FileNotFoundError, ProcessLookupError),
            Path(f"/proc/{pid}/maps").open("rb") as mappings,
        ):
            for line in mappings:
                _, permissions, _, _, inode, *_ = line.split(maxsplit=5)
                if b"w" in permissions and permissions.endswith(b"s"):
                    found.add(int(inode))
    return found


def entries(directory: int, depth: int) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the names in an open directory with their `lstat`; `depth` is 0 at a volume's top.

    What a restore has left in the volume is no part of it.
    """
    if depth > MAX_DEPTH:
        raise OSError(errno.EMLINK, f"it has more than {MAX_DEPTH} levels of directories")
    for name in os.listdir(directory):
        if depth or name != WORK:
            try:
                yield name, os.lstat(name, dir_fd=directory)
            except FileNotFoundError:
                continue


def survey(
    volume: Path, below: str, mapped: Collection[int], tick: Callable[[], None]
) -> DirectorySummary:
    """Summarize the directory at the relative path `below` of a volume; raises `OSError`.

    `mapped` is from `mapped_inodes`. `tick` is called for each entry, and may raise.
    """
    names = below.split("/") if below else []
    with contextlib.ExitStack() as opened:
        fd = os.open(volume, os.O_RDONLY | os.O_DIRECTORY)
        opened.callback(os.close, fd)
        for name in names:
            fd = os.open(name, DIRECTORY_FLAGS, dir_fd=fd)
            opened.callback(os.close, fd)
        return _summarize_directory(fd, len(names), mapped, tick)


def _summarize_directory(
    fd: int, depth: int, mapped: Collection[int], tick: Callable[[], None]
) -> DirectorySummary:
    total = _summarize_inode(os.fstat(fd), mapped)
    for name, status in entries(fd, depth):
        tick()
        found = _summarize_inode(status, mapped)
        if stat.S_ISDIR(status.st_mode):
            try:
                child = os.open(name, DIRECTORY_FLAGS, dir_fd=fd)
            except OSError as error:
                if error.errno not in REPLACED:
                    raise
                total.changed_ns = math.inf
                continue
            try:
                found = _summarize_directory(child, depth + 1, mapped, tick)
            finally:
                os.close(child)
            if found.size_bytes >= MIN_BYTES:
                total.large[name] = found
        total.size_bytes += found.size_bytes
        total.inodes += found.inodes
        total.changed_ns = max(total.changed_ns, found.changed_ns)
        total.digest += hash((name, found.digest))
    return total


def _summarize_inode(status: os.stat_result, mapped: Collection[int]) -> DirectorySummary:
    is_mapped = status.st_ino in mapped and stat.S_ISREG(status.st_mode)
    changed_ns = math.inf if is_mapped else status.st_ctime_ns
    return DirectorySummary(status.st_blocks * _BLOCK_BYTES, 1, changed_ns, signature(status))
