"""Mounts and unmounts; the one place that calls mount(2), mount(8) and mkfs."""

import asyncio
import contextlib
import ctypes
import errno
import logging
import os
import re
import shutil
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Protocol

from wherry.agent.storage.projection import MountError

log = logging.getLogger(__name__)
MOUNT_TIMEOUT_S: Final = 120.0
FORMAT_TIMEOUT_S: Final = 1800.0
_NOSUID: Final = 2
_NODEV: Final = 4
_BIND: Final = 1 << 12
_RECURSIVE: Final = 1 << 14
_SLAVE: Final = 1 << 19
_DETACH: Final = 2
_NOFOLLOW: Final = 8
_NO_SIGNATURE: Final = 2
"""Exit code of blkid for a blank device."""


class Mounter(Protocol):
    """The interface for mounting, formatting and growing file systems on the node.

    A call that fails raises `MountError`.
    """

    def mount_tmpfs(self, path: Path, size_bytes: int = 0, *options: str) -> None:
        """Mount a tmpfs on `path` unless one is there; size 0 is the kernel's default."""
        ...

    def mount_hugetlbfs(self, path: Path, page_bytes: int, *options: str) -> None:
        """Mount a hugetlbfs with pages of `page_bytes` on `path`, unless it is mounted."""
        ...

    def bind(self, source: Path, path: Path) -> None:
        """Bind-mount the file or directory `source` on `path`, which must exist."""
        ...

    async def mount(self, source: str, path: Path, fs_type: str, options: Sequence[str]) -> None:
        """Mount `source` on `path` as a file system of `fs_type`, which may take long."""
        ...

    async def format(self, device: Path, fs_type: str) -> None:
        """Make a file system on a device, unless it has one or a partition table."""
        ...

    async def grow(self, device: Path, path: Path) -> None:
        """Make the file system that is mounted on `path` fill its device."""
        ...

    def unmount(self, path: Path) -> None:
        """Unmount `path` if something is mounted there."""
        ...

    def mount_points_under(self, path: Path) -> list[Path]:
        """Return the mount points in a directory, outer ones first."""
        ...


class LinuxMounter:
    """The `Mounter` of a real node, which uses mount(2) and the system's mount and mkfs tools."""

    def __init__(self) -> None:
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._noswap = True

    def mount_tmpfs(self, path: Path, size_bytes: int = 0, *options: str) -> None:
        """Mount a tmpfs that is never swapped out, where the kernel has that option (Linux 6.4)."""
        options = (f"size={size_bytes}", *options) if size_bytes else options
        if self._noswap:
            with contextlib.suppress(MountError):
                self._mount_memory_fs("tmpfs", path, ("noswap", *options))
                return
        self._mount_memory_fs("tmpfs", path, options)
        if self._noswap and _has_swap():
            log.warning(
                "Secrets can reach the disk: this machine has swap, and its kernel refuses the "
                "tmpfs option noswap; turn swap off, encrypt it, or use Linux 6.4 or newer"
            )
        self._noswap = False

    def mount_hugetlbfs(self, path: Path, page_bytes: int, *options: str) -> None:
        """Mount a hugetlbfs with pages of `page_bytes` on `path`, unless it is mounted."""
        self._mount_memory_fs("hugetlbfs", path, (f"pagesize={page_bytes}", *options))

    def _mount_memory_fs(self, fs_type: str, path: Path, options: Sequence[str]) -> None:
        path.mkdir(parents=True, exist_ok=True)
        if path.is_mount():
            return
        name = fs_type.encode()
        data = ",".join(options).encode()
        if self._libc.mount(name, bytes(path), name, _NOSUID | _NODEV, data):
            raise _mount_error(f"mount of {fs_type} on {path}")

    def bind(self, source: Path, path: Path) -> None:
        """Bind-mount `source` on `path`."""
        if self._libc.mount(bytes(source), bytes(path), None, _BIND, None):
            raise _mount_error(f"bind mount on {path}")

    async def mount(self, source: str, path: Path, fs_type: str, options: Sequence[str]) -> None:
        """Run the command `mount`, which knows the options and the helper of each file system."""
        if fs_type == "nfs" and shutil.which("mount.nfs", path="/sbin:/usr/sbin") is None:
            raise MountError("the node has no mount.nfs: install nfs-common or nfs-utils")
        flags = ("-t", fs_type, "-o", ",".join(options) or "defaults")
        code, output = await _run(MOUNT_TIMEOUT_S, "mount", *flags, "--", source, str(path))
        if code:
            raise MountError(f"mount failed: exit status {code}: {output}")

    async def format(self, device: Path, fs_type: str) -> None:
        """Create a file system on `device` if blkid finds it blank.

        A device that blkid cannot read, which makes it print a message, is left alone.
        """
        if await _run(MOUNT_TIMEOUT_S, "blkid", "-p", str(device)) != (_NO_SIGNATURE, ""):
            return
        if not fs_type.isalnum():
            raise MountError(f'"{fs_type}" is not a type of file system')
        code, output = await _run(FORMAT_TIMEOUT_S, f"mkfs.{fs_type}", str(device))
        if code:
            raise MountError(f'format of disk "{device}" failed: {output}')

    async def grow(self, device: Path, path: Path) -> None:
        """Grow the ext3, ext4, xfs or btrfs file system mounted on `path` to fill `device`."""
        _, found = await _run(MOUNT_TIMEOUT_S, "blkid", "-p", "-ovalue", "-sTYPE", str(device))
        match found:
            case "ext3" | "ext4":
                command = ["resize2fs", str(device)]
            case "xfs":
                command = ["xfs_growfs", "-d", str(path)]
            case "btrfs":
                command = ["btrfs", "filesystem", "resize", "max", str(path)]
            case _:
                raise MountError(f'a file system of the type "{found}" cannot be resized')
        code, output = await _run(FORMAT_TIMEOUT_S, *command)
        if code:
            raise MountError(f"resize of device {device} failed: {output}")

    def unmount(self, path: Path) -> None:
        """Lazily unmount every mount on `path`, without waiting for users or a dead NFS server."""
        # As a slave first: else the mounts below a bind mount would vanish at its source too.
        while not self._libc.mount(None, bytes(path), None, _RECURSIVE | _SLAVE, None):
            if self._libc.umount2(bytes(path), _DETACH | _NOFOLLOW):
                raise _mount_error(f"umount of {path}")
        if ctypes.get_errno() not in (errno.EINVAL, errno.ENOENT):
            # A stale NFS handle fails every call but this one.
            self._libc.umount2(bytes(path), _DETACH | _NOFOLLOW)

    def mount_points_under(self, path: Path) -> list[Path]:
        """Return the mount points at or below `path` from the mount table, outer ones first."""
        lines = Path("/proc/thread-self/mounts").read_bytes().split(b"\n")[:-1]
        points = (Path(_unescape_octal(line.split(b" ")[1])) for line in lines)
        real = path.resolve()
        return sorted(point for point in points if point.is_relative_to(real))


def _has_swap() -> bool:
    table = Path("/proc/swaps")
    return table.exists() and len(table.read_text().splitlines()) > 1


def _unescape_octal(field: bytes) -> str:
    return os.fsdecode(re.sub(rb"\\([0-7]{3})", lambda found: bytes([int(found[1], 8)]), field))


def _mount_error(what: str) -> MountError:
    return MountError(f"{what}: {os.strerror(ctypes.get_errno())}")


async def _run(timeout_s: float, *command: str) -> tuple[int, str]:
    """Run `command` and return its exit code and output.

    On a timeout or cancellation, its whole process group is killed.
    """
    try:
        process = await asyncio.create_subprocess_exec(
            *command,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            start_new_session=True,
        )
    except FileNotFoundError as error:
        raise MountError(f"the node has no command {command[0]}") from error
    try:
        async with asyncio.timeout(timeout_s):
            output, _ = await process.communicate()
    except TimeoutError as error:
        raise MountError(f"{command[0]} did not finish within {timeout_s:.0f} s") from error
    finally:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    return await process.wait(), output.decode(errors="replace").strip()
