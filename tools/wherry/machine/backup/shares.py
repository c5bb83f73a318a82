"""Keeps a backup from going to the local disk while its share is not mounted.

An unmounted share leaves an ordinary folder behind. So a master remembers the mount points below
which it has saved archives, and refuses to save below one that is no mount point now.
"""

from contextlib import suppress
from pathlib import Path

import msgspec

from wherry.api.errors import ConfigError
from wherry.machine.data_directory import BACKUP_MOUNTS
from wherry.process.files import atomic_write


def require_share(file: Path, directory: Path, *, force: bool) -> None:
    """Remember the mount that holds `file`, a path without symbolic links.

    Raises:
        ConfigError: a mount on that path is missing; `force` forgets it instead.
    """
    known = set[str]()
    with suppress(OSError, msgspec.MsgspecError):
        known = msgspec.json.decode((directory / BACKUP_MOUNTS).read_bytes(), type=set[str])
    folders = {str(each) for each in file.parents[:-1]}
    mounted = {each for each in folders if Path(each).is_mount()}
    missing = known & folders - mounted
    if missing and not force:
        raise ConfigError(
            f"{min(missing)} is not mounted, as it was for earlier backups, so nothing was saved: "
            f"mount it. If that share is gone for good, run 'wherry backup {file} --force' once"
        )
    if (now := known - missing | mounted) != known:
        with suppress(OSError):  # a full or read-only disk must fail no backup
            atomic_write(directory / BACKUP_MOUNTS, msgspec.json.encode(sorted(now)))
