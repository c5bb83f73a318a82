"""`wherry backup`: one archive with the store and every key, token and setting of a master."""

from pathlib import Path
from typing import Annotated

import click

from wherry.api.quantity import format_size
from wherry.cli.cluster_access_flags import DataDir
from wherry.client.clock import SystemClock
from wherry.machine.backup.archive_key import how_to_take_recovery_file, key_for_backup
from wherry.machine.backup.last_backup import LastBackup, write_last_backup
from wherry.machine.backup.save import check_master, save_backup
from wherry.machine.backup.shares import require_share
from wherry.machine.default_directory import default_directory
from wherry.machine.recovery.file import refuse_to_replace_recovery_file
from wherry.process.flags import FILE, Command, File, Flag


@click.command("backup", cls=Command)
def command(
    *,
    file: File,
    data_dir: DataDir = None,
    include: Annotated[
        tuple[Path, ...],
        FILE,
        "An additional file to save; repeat for several.",
        Flag(metavar="FILE"),
    ] = (),
    plain: Annotated[
        bool, "Do not encrypt FILE: whoever reads it has every key and Secret."
    ] = False,
    force: Annotated[
        bool, "Even if FILE's folder was on a mounted share before, and is not now."
    ] = False,
) -> None:
    """Save the store and every key, token and setting of this master to FILE.

    The master may be running or stopped. FILE holds no volumes. It is encrypted with the key of the
    recovery file, which 'wherry recovery setup' writes.
    """
    file = file.resolve()
    directory = (data_dir or default_directory()).absolute()
    check_master(directory)
    refuse_to_replace_recovery_file(file)
    require_share(file, directory, force=force)
    key = "" if plain else key_for_backup(directory)
    now_s = int(SystemClock().now())
    contents = save_backup(file, directory, include, now_s, _warn, key=key)
    remedy = "" if key or plain else how_to_take_recovery_file(directory)
    write_last_backup(directory, LastBackup(str(file), now_s, remedy))
    click.echo(f"Saved master {contents.name} to {file} ({format_size(file.stat().st_size)}).")
    for path in contents.named:
        click.echo(f"It includes {path}.")
    if key:
        click.echo("It is encrypted, and the cluster's recovery file opens it.")
    else:
        click.echo("It holds all keys, tokens and Secrets of the cluster: keep it safe, elsewhere.")
    click.echo("It holds no volumes: --enable backup saves those (see 'wherry docs backup').")
    if remedy:
        _warn(f"{file} is not encrypted: {remedy}")


def _warn(text: str) -> None:
    click.echo(f"warning: {text}", err=True)
