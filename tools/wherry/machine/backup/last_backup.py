"""`last-backup.json`: when `wherry backup` last saved this master, for `wherry status`."""

from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from wherry.process.files import atomic_write

FILE_NAME: Final = "last-backup.json"


class LastBackup(msgspec.Struct, frozen=True, rename="camel"):
    """The path of the last backup file, and when it was saved, in seconds since 1970.

    `remedy` is set if it is plain only because the cluster had no recovery file.
    """

    file: str
    saved_at: int
    remedy: str = ""


def write_last_backup(directory: Path, backup: LastBackup) -> None:
    """Write `last-backup.json`, ignoring errors: a full or read-only disk must fail no backup."""
    with suppress(OSError):
        atomic_write(directory / FILE_NAME, msgspec.json.encode(backup))


def read_last_backup(directory: Path) -> LastBackup | None:
    """Read `last-backup.json` in `directory`; return None if it is missing or damaged."""
    try:
        return msgspec.json.decode((directory / FILE_NAME).read_bytes(), type=LastBackup)
    except (OSError, msgspec.MsgspecError):
        return None
