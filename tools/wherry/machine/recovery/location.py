"""Lists the backups at a recovery file's location, and fetches the masters' archive from there."""

import asyncio
import tempfile
from collections.abc import Callable

from wherry.addons.backup.backup_runs import ResticSnapshot, sort_by_time
from wherry.addons.backup.restic import Restic, ResticError
from wherry.api.errors import ConfigError
from wherry.api.times import format_time
from wherry.client.clock import SystemClock
from wherry.machine.backup.archive import read_archive
from wherry.machine.backup.source import RestoreSource, source_of_archive
from wherry.machine.recovery.file import RecoveryFile, redact_location


async def list_snapshots(data: dict[str, bytes]) -> list[ResticSnapshot]:
    """List the snapshots, oldest first, of the restic repository that the Secret `data` names.

    Raises:
        ConfigError: it cannot be opened.
    """
    restic = Restic(data)
    try:
        return sort_by_time(await restic.list_snapshots(), SystemClock().now())
    except ResticError as error:
        raise ConfigError(f"cannot open {redact_location(restic.repository)}: {error}") from error


def require_location(recovery: RecoveryFile) -> None:
    """Raise `ConfigError` if the file was written without a location."""
    if not recovery.location:
        raise ConfigError(
            "this recovery file names no backup location, and only opens the archives of 'wherry "
            "backup': restore such an ARCHIVE, and name this file with --recovery-file"
        )


async def list_archives(recovery: RecoveryFile) -> list[ResticSnapshot]:
    """Return the masters' archives, oldest first; those dated in the future count as the oldest.

    Raises:
        ConfigError: there is none.
    """
    require_location(recovery)
    if found := await list_snapshots(recovery.masters_secret_data):
        return found
    raise ConfigError(
        f"{redact_location(recovery.location)} has no archive of the masters yet: "
        "while the cluster runs, 'wherry volume backup --all' saves one"
    )


def fetch_newest_archive(recovery: RecoveryFile, say: Callable[[str], None]) -> RestoreSource:
    """Fetch and load the masters' newest archive."""
    archives = asyncio.run(list_archives(recovery))
    newest = archives[-1]
    say(f"fetch the masters' archive {newest.id[:8]} from {redact_location(recovery.location)}")
    now = SystemClock().now()
    if ahead := [each for each in archives if each.is_future(now)]:
        say(
            f"warning: archive {ahead[-1].id[:8]} is dated {format_time(ahead[-1].at)}, in the "
            f"future, and counts as the oldest; this machine's clock says {format_time(now)}"
        )
    restic = Restic(recovery.masters_secret_data)
    try:
        with tempfile.TemporaryFile() as file:  # it has no name that could outlive us
            file.write(asyncio.run(restic.run("dump", "--no-lock", newest.id, newest.paths[0])))
            return source_of_archive(read_archive(file, f"archive {newest.id[:8]}"))
    except OSError as error:
        raise ConfigError(f"cannot write to {tempfile.gettempdir()}: {error.strerror}") from error
