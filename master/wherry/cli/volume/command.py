"""`wherry volume`: the command group for the files in PersistentVolumeClaims."""

import click

from wherry.cli.volume import backup, files


@click.group("volume")
def command() -> None:
    """List, copy, move, back up and restore the files of PersistentVolumeClaims."""


for _each in (*files.COMMANDS, *backup.COMMANDS):
    command.add_command(_each)
