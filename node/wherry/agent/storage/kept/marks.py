"""The marks of superseded directories on a node's disk: `.superseded/DIRECTORY`.

A mark stays when its directory is erased, because a restored store may still point there.
`wherry.api.volumes.superseded` has the protocol.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from wherry.api.volumes.superseded import Mark
from wherry.process.files import atomic_write, sync_directory

SUPERSEDED: Final = ".superseded"
MAX_ORPHANS: Final = 256
"""How many marks are kept whose directories are gone."""


class DirectoryMarks:
    """The marks beside the volumes in `root`. The methods block, and raise `OSError`."""

    def __init__(self, root: Path) -> None:
        self._folder = root / SUPERSEDED

    def has(self, directory: Path) -> bool:
        """Tell whether `directory` is superseded, even if its mark cannot be parsed."""
        return (self._folder / directory.name).is_file()

    def read(self, directory: Path) -> Mark | None:
        with suppress(FileNotFoundError, msgspec.MsgspecError, UnicodeError):
            return msgspec.json.decode((self._folder / directory.name).read_bytes(), type=Mark)
        return None

    def written_at(self, directory: Path) -> float | None:
        """Return when `directory` got its mark, in Unix time."""
        with suppress(FileNotFoundError):
            return (self._folder / directory.name).stat().st_mtime
        return None

    def scan(self) -> list[Mark]:
        return list(filter(None, map(self.read, sorted(self._folder.glob("[!.]*")))))

    def write(self, mark: Mark) -> None:
        self._folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._folder.mkdir(mode=0o700, exist_ok=True)
        sync_directory(self._folder.parent)
        file = self._folder / Path(mark.directory).name
        atomic_write(file, msgspec.json.encode(mark), mode=0o600)
        orphans = [each for each in self.scan() if not Path(each.directory).exists()]
        for each in sorted(orphans, key=lambda each: each.revision)[:-MAX_ORPHANS]:
            self.remove(Path(each.directory))

    def remove(self, directory: Path) -> None:
        with suppress(FileNotFoundError):
            (self._folder / directory.name).unlink()
            sync_directory(self._folder)
