# ruff: noqa: PTH208 - pathlib cannot list a file descriptor
"""Removes, measures and chowns directory trees that pods have written.

The agent is root, and a container may change the tree meanwhile. The walk therefore goes by file
descriptors, follows no symbolic link and enters no mount point. It compares mount ids, because a
bind mount of the same disk has the same device number. It neither recurses nor keeps a descriptor
for each level, so that no tree is too deep for it.
"""

import contextlib
import errno
import logging
import os
import stat
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, NamedTuple

from wherry.agent.storage.interface import VolumeUsage
from wherry.agent.storage.volume_io_threads import report_progress
from wherry.process.files import sync_directory

log = logging.getLogger(__name__)
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_BLOCK_BYTES: Final = 512
_GROUP_FILE: Final = 0o660
_GROUP_DIRECTORY: Final = 0o2770


@contextlib.contextmanager
def open_path_fd(name: str | Path, parent: int | None = None) -> Iterator[int]:
    """Yield an `O_PATH` descriptor of a file of any type, without following a final symlink."""
    fd = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=parent)
    try:
        yield fd
    finally:
        os.close(fd)


def proc_fd_path(fd: int) -> Path:
    """Return the /proc/self/fd path of `fd`, which stays valid when the file is renamed."""
    return Path(f"/proc/self/fd/{fd}")


def _mount_id(fd: int) -> bytes:
    return Path(f"/proc/self/fdinfo/{fd}").read_bytes().partition(b"mnt_id:")[2].split()[0]


def is_mount(path: Path) -> bool:
    """Tell whether something is mounted on `path`; `Path.is_mount` misses bind mounts."""
    try:
        with open_path_fd(f"{path.parent}/") as parent, open_path_fd(path.name, parent) as fd:
            return _mount_id(fd) != _mount_id(parent)
    except FileNotFoundError:
        return False


class _TreeEntry(NamedTuple):
    parent: int
    name: str
    status: os.stat_result


@dataclass(slots=True)
class _WalkFrame:
    name: str
    status: os.stat_result
    unvisited: list[str]


def _walk(directory: Path, only: str = "") -> Iterator[_TreeEntry]:
    """Yield the entries of `directory` at any depth, children before their parent.

    With `only`, just the subtree of that name is walked.
    """
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        mount = _mount_id(fd)
        levels = [_WalkFrame("", os.fstat(fd), [only] if only else os.listdir(fd))]
        while levels[-1].unvisited or len(levels) > 1:
            report_progress()
            if not levels[-1].unvisited:
                done = levels.pop()
                fd = _replace_fd(fd, os.open("..", _DIRECTORY, dir_fd=fd))
                if not os.path.samestat(os.fstat(fd), levels[-1].status):
                    raise OSError(errno.EAGAIN, "a directory in it was moved", str(directory))
                yield _TreeEntry(fd, done.name, done.status)
                continue
            name = levels[-1].unvisited.pop()
            try:
                status = os.lstat(name, dir_fd=fd)
                child = os.open(name, _DIRECTORY, dir_fd=fd) if _is_directory(status) else None
            except (FileNotFoundError, NotADirectoryError):
                continue
            if child is None:
                yield _TreeEntry(fd, name, status)
            elif _mount_id(child) != mount:
                os.close(child)
            else:
                fd = _replace_fd(fd, child)
                levels.append(_WalkFrame(name, os.fstat(fd), os.listdir(fd)))
    finally:
        os.close(fd)


def _replace_fd(old: int, new: int) -> int:
    os.close(old)
    return new


def _is_directory(status: os.stat_result) -> bool:
    return stat.S_ISDIR(status.st_mode)


def remove_tree(path: Path) -> None:
    """Remove `path` with all that is below it, as `rm -rf --one-file-system` does.

    Raises:
        OSError: an entry cannot be removed, for example a mount point.
    """
    with contextlib.suppress(FileNotFoundError):
        for entry in _walk(path.parent, path.name):
            remove = os.rmdir if _is_directory(entry.status) else os.unlink
            remove(entry.name, dir_fd=entry.parent)
    if os.path.lexists(path):
        raise OSError(errno.EBUSY, os.strerror(errno.EBUSY), str(path))


def make_world_writable_dir(path: Path, group: int | None = None, *, durable: bool = False) -> None:
    """Atomically create a directory with mode 0777, or 2777 if it is to belong to `group`.

    An existing directory is left as it is. With `durable`, the parent is synced to disk.
    """
    if path.is_dir():
        return
    fresh = path.with_name(f".{path.name}")
    fresh.mkdir(parents=True, exist_ok=True)
    if group is not None:
        os.chown(fresh, -1, group)
    fresh.chmod(0o777 if group is None else 0o2777)
    fresh.rename(path)
    if durable:
        sync_directory(path.parent)


def measure_tree(path: Path) -> tuple[int, int]:
    """Return (bytes, inodes) below `path`, as `du -x` counts; after an error, the sum so far."""
    used_bytes = inodes = 0
    linked: set[int] = set()
    with contextlib.suppress(OSError):
        for _, _, status in _walk(path):
            if status.st_nlink > 1 and not _is_directory(status):
                if status.st_ino in linked:
                    continue
                linked.add(status.st_ino)
            used_bytes += status.st_blocks * _BLOCK_BYTES
            inodes += 1
    return used_bytes, inodes


def file_system_usage(path: Path) -> VolumeUsage:
    """Return the bytes and inodes of the whole file system that holds `path`."""
    fs = os.statvfs(path)
    return VolumeUsage(
        used_bytes=(fs.f_blocks - fs.f_bfree) * fs.f_frsize,
        inodes_used=fs.f_files - fs.f_ffree,
        capacity_bytes=fs.f_blocks * fs.f_frsize,
        available_bytes=fs.f_bavail * fs.f_frsize,
        inodes=fs.f_files,
        inodes_free=fs.f_ffree,
    )


def directory_usage(path: Path) -> VolumeUsage:
    """Return the usage of the files in `path`, marked as ephemeral storage.

    Capacity and free space are those of the file system.
    """
    used, inodes = measure_tree(path)
    return replace(file_system_usage(path), used_bytes=used, inodes_used=inodes, ephemeral=True)


def apply_fs_group(path: Path, group: int, policy: str) -> None:
    """Apply `fsGroup`: the group owns all files, and may read and write them.

    The top directory comes last, so that the policy OnRootMismatch repeats an interrupted walk.
    A file that cannot be changed stays as it is, as with the kubelet: the volume may be read-only,
    or an NFS export with root_squash.
    """
    top = path.stat()
    matches = top.st_gid == group and top.st_mode & _GROUP_DIRECTORY == _GROUP_DIRECTORY
    if matches and policy == "OnRootMismatch":
        return
    refusal = None
    for entry in _walk(path):
        with contextlib.suppress(FileNotFoundError), open_path_fd(entry.name, entry.parent) as fd:
            refusal = _grant_group_access(proc_fd_path(fd), os.fstat(fd), group) or refusal
    if refusal := _grant_group_access(path, top, group) or refusal:
        log.warning("fsGroup %d is not applied to all of %s: %s", group, path, refusal)


def _grant_group_access(path: Path, status: os.stat_result, group: int) -> str | None:
    """Give one file to `group` with read and write access; return the error text or None."""
    if stat.S_ISLNK(status.st_mode):
        return None
    added = _GROUP_DIRECTORY if _is_directory(status) else _GROUP_FILE
    try:
        os.chown(path, -1, group)
        path.chmod(stat.S_IMODE(status.st_mode) | added)
    except OSError as error:
        return error.strerror
    return None
