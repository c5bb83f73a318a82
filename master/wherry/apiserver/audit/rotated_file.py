"""A log file that several processes append to and rotate.

Whole lines go in one write to a file opened with O_APPEND, so those of workers do not mix. From
time to time each writer checks the path. A full file is renamed, under a lock; if another process
has renamed the file, the writer opens the new one.
"""

import fcntl
import glob
import os
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

_LOOK_S: Final = 1.0
_LOOK_BYTES: Final = 64 * 1024
_STAMPS: Final = "????-??-??T??-??-??.???"


@dataclass(frozen=True, slots=True)
class RotationLimits:
    """Audit log rotation: the file size, and the number and age of old files; 0 is no limit."""

    size_bytes: int
    backups: int
    age_s: float


class RotatedFile:
    """An append-only log file that is rotated to names like `audit-2026-01-31T12-00-00.000.log`.

    Methods raise OSError.
    """

    def __init__(self, path: Path, rotation: RotationLimits) -> None:
        self._path = path
        self._rotation = rotation
        self._fd = self._open()
        self._looked_at = 0.0
        self._unseen_bytes = 0
        self._torn = False

    def write(self, lines: bytes, now: float) -> None:
        """Append `lines`, rotating the file first if it is full.

        If the rotation fails, the lines still go to the file that is open.
        """
        try:
            if self._unseen_bytes >= _LOOK_BYTES or abs(now - self._looked_at) >= _LOOK_S:
                self._looked_at = now
                self._unseen_bytes = 0
                self._rotate_or_reopen(now)
        finally:
            self._append(b"\n" + lines if self._torn else lines)

    def close(self) -> None:
        os.close(self._fd)

    def _append(self, data: bytes) -> None:
        self._unseen_bytes += len(data)
        self._torn = os.write(self._fd, data) < len(data)
        if self._torn:
            raise OSError("partial write of a line")

    def _open(self) -> int:
        self._path.parent.mkdir(parents=True, exist_ok=True)
        return os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)

    def _is_open_file_current(self) -> bool:
        try:
            return os.path.samestat(os.fstat(self._fd), self._path.stat())
        except FileNotFoundError:
            return False

    def _rotate_or_reopen(self, now: float) -> None:
        if 0 < self._rotation.size_bytes <= os.fstat(self._fd).st_size:
            fcntl.flock(self._fd, fcntl.LOCK_EX)
            try:
                if self._is_open_file_current():
                    self._rotate(now)
            finally:
                fcntl.flock(self._fd, fcntl.LOCK_UN)
        if not self._is_open_file_current():
            old = self._fd
            self._fd = self._open()
            os.close(old)

    def _backup_path(self, at: float) -> Path:
        stamp = datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%dT%H-%M-%S.%f")[:-3]
        return self._path.with_stem(f"{self._path.stem}-{stamp}")

    def _rotate(self, now: float) -> None:
        path = self._path
        rotation = self._rotation
        if self._backup_path(now).exists():
            return  # rotated within this millisecond; the next look tries again
        path.rename(self._backup_path(now))
        pattern = f"{glob.escape(path.stem)}-{_STAMPS}{glob.escape(path.suffix)}"
        oldest = self._backup_path(max(0, now - rotation.age_s) if rotation.age_s else 0)
        for newer, backup in enumerate(sorted(path.parent.glob(pattern), reverse=True)):
            if 0 < rotation.backups <= newer or backup < oldest:
                backup.unlink(missing_ok=True)
