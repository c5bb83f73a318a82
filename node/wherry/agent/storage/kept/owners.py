"""Whose files each volume's directory has: `.owners/DIRECTORY`, beside the directories.

A directory can outlast its PersistentVolume: the volume was moved, its finalizers were removed, or
the store was restored to an earlier time. The record then still names its PVC, and the earlier
volumes that had the same files. A directory without one, as from release 0.5.0, is known by its
name.
"""

import hashlib
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from wherry.api.volumes.kept import KeptVolume
from wherry.process.files import atomic_write

OWNERS: Final = ".owners"
_PREFIX: Final = "pvc-"


class DirectoryOwners:
    """The volumes' directories in `root`, and their records. The methods block."""

    def __init__(self, root: Path, node: str) -> None:
        self._root = root
        self._node = node

    def read(self, directory: Path) -> KeptVolume | None:
        with suppress(FileNotFoundError, msgspec.MsgspecError, UnicodeError):
            return msgspec.json.decode(self._file(directory).read_bytes(), type=KeptVolume)
        return None

    def write(self, directory: Path, owner: KeptVolume) -> None:
        self._file(directory).parent.mkdir(mode=0o700, exist_ok=True)
        atomic_write(self._file(directory), msgspec.json.encode(owner), mode=0o600)

    def forget(self, directory: Path) -> None:
        self._file(directory).unlink(missing_ok=True)

    def forget_missing(self) -> None:
        """Remove the records whose directories are gone."""
        for file in (self._root / OWNERS).glob("*"):
            if not (self._root / file.name).exists():
                file.unlink(missing_ok=True)

    def scan(self) -> list[KeptVolume]:
        """Return an entry for each directory, whether a volume uses it or not."""
        return list(filter(None, map(self._entry, sorted(self._root.glob(f"{_PREFIX}*")))))

    def _entry(self, directory: Path) -> KeptVolume | None:
        try:
            status = directory.lstat()
        except FileNotFoundError:
            return None
        if not stat.S_ISDIR(status.st_mode):
            return None
        place = f"{self._node}/{directory.name}/{status.st_ino}".encode(errors="replace")
        return replace(
            self.read(directory) or _known_by_name(directory),
            id=hashlib.sha256(place).hexdigest()[:10],
            node=self._node,
            deleted_at=status.st_mtime,
            expires_at=None,
            directory=str(directory),
            in_place=True,
        )

    def _file(self, directory: Path) -> Path:
        return self._root / OWNERS / directory.name


def _known_by_name(directory: Path) -> KeptVolume:
    """The provisioner names a volume `pvc-UID`, and a move adds `.SUFFIX` for its directory."""
    volume = directory.name.partition(".")[0]
    return KeptVolume(
        id="",
        node="",
        namespace="",
        namespace_uid="",
        claim="",
        claim_uid=volume.removeprefix(_PREFIX),
        volume=volume,
        deleted_at=0.0,
        expires_at=None,
    )
