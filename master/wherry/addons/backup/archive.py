"""Saves a master's own archive, as `wherry backup` writes it, into the masters' repository."""

from pathlib import Path

from wherry.addons.backup.restic import Restic
from wherry.process.addon import Master


async def save_archive(restic: Restic, master: Master) -> None:
    """Write this master's backup archive, and save it in the restic repository.

    The archive passes through a file: from standard input, restic would save the half that a killed
    process has written, and that would be the newest archive.

    Raises:
        WherryError: it is not saved, or lacks something that a restore needs.
    """

    async def send(file: Path) -> str:
        await restic.run("backup", "--quiet", "--host=wherry", str(file))
        return "the backup location"

    await master.archive(send)
