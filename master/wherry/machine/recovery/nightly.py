"""Writes a master's archive for the add-on `backup`, which may not import this package."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

from wherry.api.clock import Clock
from wherry.api.errors import ConfigError
from wherry.machine.backup.last_backup import LastBackup, write_last_backup
from wherry.machine.backup.save import check_master, write_backup
from wherry.machine.install import paths
from wherry.machine.last_start import known_start
from wherry.machine.recovery.file import ARCHIVE

_RUNTIME_SETTINGS: Final = (paths.CERTS, paths.CONTAINERD_CONFIG, paths.DROP_INS)
"""Without its registry mirror, a restored cluster may be unable to start any pod."""


async def archive(directory: Path, clock: Clock, send: Callable[[Path], Awaitable[str]]) -> None:
    """See `Master.archive`.

    Raises:
        ConfigError: nothing was sent, or what was sent lacks something that a restore needs.
        UnavailableError: the store does not answer.
    """
    check_master(directory)
    file, now_s = await asyncio.to_thread(directory.resolve) / ARCHIVE, int(clock.now())
    if file.parent.is_symlink():
        raise ConfigError(f"{file.parent} is a link, but each backup empties it: remove the link")
    lacks: list[str] = []
    installed = known_start(directory).flags.get("runtime-endpoint") == paths.OWN_ENDPOINT
    include = [path for path in _RUNTIME_SETTINGS if installed and path.exists()]
    try:
        file.parent.mkdir(mode=0o700, exist_ok=True)
        await asyncio.to_thread(write_backup, file, directory, include, now_s, lacks.append)
        where = await send(file)
    except OSError as error:
        raise ConfigError(f"cannot write {file}: {error.strerror}") from error
    finally:
        shutil.rmtree(file.parent, ignore_errors=True)
    if lacks:
        raise ConfigError(f"the masters' archive is saved, but {'; '.join(lacks)}")
    write_last_backup(directory, LastBackup(where, now_s))
