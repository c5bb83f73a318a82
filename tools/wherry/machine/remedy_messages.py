"""Remedies that concern `wherry up` on a machine; `str` puts one into words. Pure.

The words depend on who starts `wherry up` there. To remove the add-on helm from master m2:

    the owner        restart 'wherry up' on m2 with --enable=ingress
    an installation  run 'sudo wherry install --disable=helm' on m2
"""

import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from wherry.machine.data_directory import CREDENTIALS
from wherry.machine.install import paths


class StartedBy(StrEnum):
    """The owner or program that starts `wherry up` on a machine."""

    OWNER = "owner"
    SYSTEMD = "systemd"
    INSTALLER = "installer"
    """An installation on a machine without systemd."""


@dataclass(frozen=True, slots=True)
class MachineService:
    """`wherry up` on the machine `name`, which is "" for the reader's own."""

    manager: StartedBy = StartedBy.OWNER
    directory: str = ""
    name: str = ""

    @property
    def is_installed(self) -> bool:
        """Tell whether `wherry install` changes its flags."""
        return self.manager is not StartedBy.OWNER

    @property
    def on_machine_phrase(self) -> str:
        """Return the words that name another machine."""
        return f" on {self.name}" if self.name else ""

    def command(self, verb: str) -> str:
        """Return the command that starts or restarts an installed service."""
        systemctl = f"sudo systemctl {verb} {paths.SERVICE}"
        return systemctl if self.manager is StartedBy.SYSTEMD else "sudo wherry install"


@dataclass(frozen=True, slots=True)
class RestartMachine:
    """Restart all processes; pods keep running."""

    service: MachineService

    def __str__(self) -> str:
        if self.service.is_installed:
            return f"run '{self.service.command('restart')}'{self.service.on_machine_phrase}"
        return f"restart 'wherry up'{self.service.on_machine_phrase}"


@dataclass(frozen=True, slots=True)
class StopMachine:
    """Stop all processes."""

    service: MachineService

    def __str__(self) -> str:
        if self.service.manager is StartedBy.SYSTEMD:
            return f"run '{self.service.command('stop')}'{self.service.on_machine_phrase}"
        return f"stop 'wherry up'{self.service.on_machine_phrase}"


@dataclass(frozen=True, slots=True)
class StartMachine:
    """Start a machine whose settings have just been written."""

    service: MachineService

    def __str__(self) -> str:
        if self.service.is_installed:
            return "sudo wherry install"
        return shlex.join(["wherry", "up", "--data-dir", self.service.directory])


@dataclass(frozen=True, slots=True)
class SetFlags:
    """Run with other values of some flags; a list of names has commas between them.

    A flag with a tuple of values is repeated. `enabled` are the add-ons that the machine has now.
    """

    service: MachineService
    flags: Mapping[str, str | tuple[str, ...]]
    enabled: tuple[str, ...] = ()

    def __str__(self) -> str:
        pairs = [
            (flag, value)
            for flag, values in self.flags.items()
            for value in ((values,) if isinstance(values, str) else values)
        ]
        if self.service.is_installed:
            words = [word for flag in pairs for word in self._installer_flags(*flag)]
            return f"run 'sudo wherry install {' '.join(words)}'{self.service.on_machine_phrase}"
        words = [f"--{flag}={shlex.quote(value)}" for flag, value in pairs]
        wanted = [name for flag, value in pairs if flag == "enable" for name in value.split(",")]
        if wanted and "backup" in self.enabled and "backup" not in wanted:
            words.append("--disable=backup")
        verb = "restart" if self.service.name else "start"
        return f"{verb} 'wherry up'{self.service.on_machine_phrase} with {' '.join(words)}"

    def _installer_flags(self, flag: str, value: str) -> list[str]:
        """Return the installer's flags, which add to a list where `wherry up` replaces it."""
        if flag == "enable":
            wanted = set(value.split(",")) - {""}
            have = set(self.enabled)
            changes = {"enable": wanted - have, "disable": have - wanted}
            return [
                f"--{verb}={','.join(sorted(names))}" for verb, names in changes.items() if names
            ]
        cleared = ["--disable="] if flag == "disable" and value else []
        return [*cleared, f"--{flag}={value and shlex.quote(value)}"]


@dataclass(frozen=True, slots=True)
class DropFlag:
    """Run without the flag that the message has just named."""

    service: MachineService

    def __str__(self) -> str:
        if self.service.is_installed:
            return f"take that flag out of {paths.SETTINGS} and run 'sudo wherry install'"
        return "start 'wherry up' without that flag"


@dataclass(frozen=True, slots=True)
class RunOnMaster:
    """Run a command on the master `name`."""

    name: str
    command: tuple[str, ...]

    def __str__(self) -> str:
        return f"run on {self.name}: {shlex.join(self.command)}"


@dataclass(frozen=True, slots=True)
class CopyToMasters:
    """Copy a file from the master `source` to the `targets`; `files` has its path on each."""

    files: dict[str, str]
    source: str
    targets: tuple[str, ...]

    def __str__(self) -> str:
        places = [f"{name}:{self.files[name]}" for name in (self.source, *self.targets)]
        return f"copy {places[0]} to {' and '.join(places[1:])}"


@dataclass(frozen=True, slots=True)
class RenewCredentials:
    """Take the files of some credentials from `source`, which has their newest version."""

    service: MachineService
    source: str
    names: tuple[str, ...] = tuple(CREDENTIALS)

    def __str__(self) -> str:
        files = ", ".join(file for name in self.names for file in CREDENTIALS[name])
        into = self.service.directory
        return f"copy {files} from {self.source} into {into}, and {RestartMachine(self.service)}"


Remedy = (
    RenewCredentials
    | RestartMachine
    | StopMachine
    | StartMachine
    | SetFlags
    | DropFlag
    | RunOnMaster
    | CopyToMasters
)
