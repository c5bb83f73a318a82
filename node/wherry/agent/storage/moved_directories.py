"""Finds the directory of a volume that somebody has moved, so that it is not taken for lost.

A file handle, as NFS servers use, names a directory for as long as it exists, whatever its path.
The agent notes one at each mount. That finds every rename within a file system; a move to another
one is a copy and a removal, which nothing can follow.
"""

import ctypes
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from wherry.agent.storage.kept.directory import KEPT
from wherry.process.files import atomic_write

_libc: Final = ctypes.CDLL(None, use_errno=True)
_CURRENT_DIRECTORY: Final = -100
_MAX_HANDLES: Final = 1024
_HANDLE_BYTES: Final = 128


class _FileHandle(ctypes.Structure):
    _fields_ = (
        ("size", ctypes.c_uint),
        ("type", ctypes.c_int),
        ("data", ctypes.c_ubyte * _HANDLE_BYTES),
    )


class MovedDirectories:
    """Keeps the handles in `folder`, apart from the volumes in `root`. The methods block."""

    def __init__(self, folder: Path, root: Path) -> None:
        self._folder = folder
        self._root = root

    def remember(self, path: Path) -> None:
        """Note the handle of a volume's directory, if its file system has handles and room."""
        handle = _FileHandle(size=_HANDLE_BYTES)
        mount = ctypes.c_int()
        place = (_CURRENT_DIRECTORY, bytes(path))
        if _libc.name_to_handle_at(*place, ctypes.byref(handle), ctypes.byref(mount), 0):
            return
        file = self._folder / path.name
        with suppress(OSError):
            if file.exists() and file.read_bytes() == bytes(handle):
                return
            self._folder.mkdir(mode=0o700, exist_ok=True)
            atomic_write(file, bytes(handle), mode=0o600)
            by_age = sorted(self._folder.iterdir(), key=os.path.getmtime)
            for each in by_age[:-_MAX_HANDLES]:
                each.unlink()

    def find(self, path: Path) -> Path | None:
        """Return where the missing directory `path` seems to be now; None if it is gone."""
        if path.is_symlink():
            return path.parent / path.readlink()
        if (self._root / path.name).is_dir():  # the node has another --local-path-dir now
            return self._root / path.name
        with suppress(OSError, ValueError):
            handle = _FileHandle.from_buffer_copy((self._folder / path.name).read_bytes())
            found = _resolve(handle, next(filter(Path.is_dir, path.parents)))
            if found is not None and not found.is_relative_to(self._root / KEPT):
                return found
        return None


def _resolve(handle: _FileHandle, near: Path) -> Path | None:
    """Return the path of a directory on the file system of `near`; that needs root."""
    disk = os.open(near, os.O_RDONLY | os.O_DIRECTORY)
    try:
        found = _libc.open_by_handle_at(disk, ctypes.byref(handle), os.O_PATH | os.O_CLOEXEC)
    finally:
        os.close(disk)
    if found < 0:
        return None
    try:
        # A removed directory lives on, without links, for as long as a container has it mounted.
        return Path(f"/proc/self/fd/{found}").readlink() if os.fstat(found).st_nlink else None
    finally:
        os.close(found)
