"""Sets aside the directory of a member whose history is not its cluster's (`raft/divergence.py`).

The directory holds writes that clients were told had succeeded, so it is never deleted, and it is
reported as a problem until the administrator has moved it away.
"""

import itertools
import shlex
from contextlib import closing
from pathlib import Path
from typing import Final

from wherry.api.errors import ConfigError
from wherry.process.files import sync_directory
from wherry.store.raft.disk import DirectoryDisk
from wherry.store.raft.divergence import DivergedError
from wherry.store.raft.wal import Wal
from wherry.store.tools.data_directory_builder import SEGMENT_BYTES, remove_partial_directory

ASIDE: Final = "diverged"


def move_diverged_aside(path: Path, name: str, why: DivergedError) -> ConfigError:
    """Replace a stopped member's directory by an empty log; return the error that ends the process.

    Raises:
        ConfigError: the directory cannot be renamed.
    """
    building = path.with_name(f"{path.name}.rejoining")
    remove_partial_directory(building)
    with closing(DirectoryDisk(building)) as disk:
        wal = Wal(
            disk,
            cluster=why.cluster,
            member=name,
            fresh=True,
            base=why.members,
            segment_bytes=SEGMENT_BYTES,
        )
        wal.sync()
        wal.close()
    names = (path.with_name(f"{path.name}.{ASIDE}-{number}") for number in itertools.count(1))
    kept = next(each for each in names if not each.exists())
    try:
        path.rename(kept)
        building.rename(path)
        sync_directory(path.parent)
    except OSError as error:
        raise ConfigError(
            f"{why}, and its directory cannot be set aside: {error.strerror}; it must not be a "
            "mount point"
        ) from error
    return ConfigError(
        f"{why}, so it has stopped. Its data, with the writes that the cluster does not have, is "
        f"kept in {kept}. It rejoins with an empty log at its next start; "
        "the API servers that used it must be restarted too"
    )


def diverged_directory_warning(path: Path) -> str | None:
    """Return a message about the oldest diverged directory kept beside `path`; None if none."""
    path = path.absolute()
    prefix = f"{path.name}.{ASIDE}-"
    try:
        kept = min(one for one in path.parent.iterdir() if one.name.startswith(prefix))
    except (OSError, ValueError):
        return None
    quoted = shlex.quote(str(kept))
    return (
        f"{kept} holds writes that this member acknowledged and the cluster does not have, because "
        f"a master was rolled back; 'wherry store dump {quoted}' lists them. Apply again "
        "what is needed, then move that directory elsewhere"
    )
