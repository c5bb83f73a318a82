"""Rewords advice about `wherry up` for a machine on which the installed service runs it."""

import re
from pathlib import Path
from typing import Final

from wherry.machine.directory import is_installed
from wherry.machine.install import paths

_PHRASES: Final = {
    r"restart 'wherry up' (on [^;]*? with --)": r"run 'sudo wherry install' \1",
    r"([Rr])estart 'wherry up'": r"\1un '{restart}'",
    r"stop 'wherry up'": "run '{stop}'",
    r"start 'wherry up' without that flag": (
        f"take that flag out of {paths.SETTINGS} and run 'sudo wherry install'"
    ),
    r"to 'wherry up' as --": "to 'sudo wherry install' as --",
    r"in the output of 'wherry up'": f"of 'journalctl -u {paths.SERVICE}'",
    r"start it: wherry up --data-dir .*": "start it: sudo wherry install",
    r"start it with the new --address": "run 'sudo wherry install' with the new --address",
    r"start it with (--[^;]*)": r"run 'sudo wherry install \1'",
}


def service_command(verb: str) -> str:
    """Return the shell command that does `verb` (start or restart) to the installed service."""
    return (
        f"sudo systemctl {verb} {paths.SERVICE}" if paths.UNIT.exists() else "sudo wherry install"
    )


def for_machine(text: str, directory: Path) -> str:
    """Return `text`, with its advice reworded if the installed service runs on `directory`."""
    return for_service(text) if is_installed(directory) else text


def for_service(text: str) -> str:
    """Replace advice about `wherry up` in `text` by `systemctl` and `wherry install` commands."""
    commands = {
        "restart": service_command("restart"),
        "stop": f"sudo systemctl stop {paths.SERVICE}",
    }
    for phrase, instead in _PHRASES.items():
        text = re.sub(phrase, instead.format_map(commands), text)
    return text
