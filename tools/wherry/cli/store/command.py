"""`wherry store`: without a subcommand, it runs a member."""

import click

from wherry.cli.store import inspection, member, snapshot
from wherry.store.command import command

__all__ = ["command"]

assert isinstance(command, click.Group)  # noqa: S101  # for the type checker
for _each in (
    inspection.verify,
    inspection.dump,
    member.member,
    snapshot.snapshot,
):
    command.add_command(_each)
