"""`last-start.json`: the flags with which `wherry up` ran last in a data directory.

`wherry backup` saves them and the files that they name; `wherry status` reads them while nothing
runs. `wherry up` itself never reads them.
"""

import logging
from pathlib import Path
from typing import Final

import click
import msgspec
from click.core import ParameterSource

from wherry.cli.layout import Host
from wherry.process.files import atomic_write

log = logging.getLogger(__name__)
FILE_NAME: Final = "last-start.json"
Flags = dict[str, str | bool | list[str]]
"""Flags of `wherry up` as the keys and values of its `--config`."""


class LastStart(msgspec.Struct, frozen=True, rename="camel"):
    """A start of `wherry up`.

    Attributes:
        flags: Those that were given, in any way, and always `name` and `address`.
        directory: Where the data directory was.
        working_directory: What relative paths in the flags refer to.
    """

    flags: Flags
    directory: str
    working_directory: str


def write_last_start(directory: Path, host: Host, *, ready: bool) -> None:
    """Record the flags of the running command.

    A start that is not ready yet replaces no record: it may lack the flag that names the
    encryption configuration, and fail for that reason.
    """
    path = directory / FILE_NAME
    flags = {**_given(click.get_current_context()), "name": host.name, "address": host.address}
    try:
        if ready or not path.exists():
            start = LastStart(flags, str(directory), str(Path.cwd()))
            atomic_write(path, msgspec.json.encode(start), mode=0o600)
    except OSError as error:
        log.warning("backups will lack the flags of this start: %s: %s", path, error.strerror)


def read_last_start(directory: Path) -> LastStart | None:
    """Return the record; None if there is no readable one, as after an earlier release."""
    try:
        return msgspec.json.decode((directory / FILE_NAME).read_bytes(), type=LastStart)
    except (OSError, msgspec.MsgspecError):
        return None


def _given(context: click.Context) -> Flags:
    flags: Flags = {}
    for option in context.command.params:
        name = option.name or ""
        value = context.params.get(name)
        if value is None or context.get_parameter_source(name) is ParameterSource.DEFAULT:
            continue
        flag = option.opts[0].lstrip("-")
        if isinstance(value, tuple):
            flags[flag] = [str(each) for each in value]
        elif isinstance(value, Path):
            flags[flag] = str(value.absolute())
        elif option.metavar == "DURATION" and isinstance(value, int | float):
            flags[flag] = f"{value}s"  # its callback has turned the text into seconds
        else:
            flags[flag] = value if isinstance(value, bool) else str(value)
    return flags
