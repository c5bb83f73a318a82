"""`wherry status`: prints a report on this machine, and changes nothing."""

import asyncio
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import click

from wherry.client.clock import SystemClock
from wherry.machine.directory import default_directory
from wherry.machine.status.gather import gather
from wherry.machine.status.report import (
    Level,
    format_report,
    judge,
    worst,
)
from wherry.process.flags import DIRECTORY, with_flags


@dataclass(frozen=True, slots=True, kw_only=True)
class Flags:
    """Which machine."""

    data_dir: Annotated[
        Path | None,
        DIRECTORY,
        "That of 'wherry up' on this machine.  [default: ~/.wherry, /var/lib/wherry for root]",
    ] = None


@click.command("status")
@with_flags(Flags)
def command(flags: Flags) -> None:
    """Say what runs on this machine, what is wrong, and what helps.

    Exit code 0: all is well; 1: something needs attention; 2: something fails, or nothing runs;
    3: the data directory cannot be examined.
    """
    directory = (flags.data_dir or default_directory()).absolute()
    try:
        rows = judge(asyncio.run(gather(directory, SystemClock().now())))
    except OSError as error:
        click.echo(
            f"UNKNOWN: cannot read {error.filename}: {error.strerror}; run this as the user of "
            "'wherry up', and with its --data-dir"
        )
        sys.exit(Level.UNKNOWN)
    click.echo(format_report(str(directory), rows))
    sys.exit(worst(rows))
