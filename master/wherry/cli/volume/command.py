"""`wherry volume`: the command group for the files in PersistentVolumeClaims."""

import click

from wherry.cli.volume import backup, files


@click.group("volume")
def command() -> None:
    """List claims, copy their files in and out, and move them between nodes."""


for _each in (*files.COMMANDS, *backup.COMMANDS):
    command.add_command(_each)
