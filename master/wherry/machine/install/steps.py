"""The changes that a plan consists of; each can be repeated, and says what it does. Pure."""

import shlex
from dataclasses import dataclass, field
from pathlib import Path

from wherry.machine.install import paths
from wherry.machine.install.facts import Software, Trial
from wherry.machine.install.firewall import Rule
from wherry.machine.install.packages import Manager
from wherry.machine.install.record import Node, Record


@dataclass(frozen=True, slots=True)
class Note:
    """Changes nothing."""

    text: str


@dataclass(frozen=True, slots=True)
class Remember:
    """Save the record."""

    record: Record


@dataclass(frozen=True, slots=True)
class RememberPrevious:
    """Record the copy that `wherry install --rollback` goes back to; "" for none."""

    directory: str


@dataclass(frozen=True, slots=True)
class SaveSnapshot:
    """Save the store and the keys, as `wherry backup` does."""

    file: Path


@dataclass(frozen=True, slots=True)
class StandbyDns:
    """Run a second DNS server with these arguments, until the processes are ready."""

    arguments: tuple[str, ...] = field(repr=False)


@dataclass(frozen=True, slots=True)
class Run:
    """Run a command; unless it is `needed`, its failure is a warning."""

    command: tuple[str, ...]
    needed: bool = True


@dataclass(frozen=True, slots=True)
class Write:
    """Create or replace a file."""

    path: Path
    text: str = field(repr=False)
    mode: int = 0o644


@dataclass(frozen=True, slots=True)
class InstallPackages:
    """Install packages of the distribution."""

    manager: Manager
    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class CopySoftware:
    """Make root's virtual environment."""

    software: Software


@dataclass(frozen=True, slots=True)
class FetchExtras:
    """Add requirements to it."""

    directory: Path
    requirements: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class CopyPlugins:
    """Fill /opt/cni/bin: containerd 1 looks in one directory, and add-ons install into that one."""


@dataclass(frozen=True, slots=True)
class ChangeFirewall:
    """Add or remove a rule."""

    rule: Rule
    add: bool


@dataclass(frozen=True, slots=True)
class Restart:
    """Enable a service and start it anew; `command` is for a machine without systemd."""

    service: str
    command: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Stop:
    """Stop and disable a service."""

    service: str


@dataclass(frozen=True, slots=True)
class WaitReady:
    """Wait for the processes of `wherry up`.

    Attributes:
        otherwise: The way back, if it ends or one of them keeps failing; not after a time-out.
        undone: Says in the error message what the way back has done.
        advice: Says how to go back by hand, while the new version is the installed one.
        trial: Is run when they are ready; its failure counts like theirs.
    """

    otherwise: "tuple[Step, ...]" = ()
    undone: str = ""
    advice: str = ""
    trial: Trial | None = None


@dataclass(frozen=True, slots=True)
class EndPods:
    """Stop and remove the pods, and then whatever is left in their cgroups."""

    node: Node
    cgroups: bool = True


@dataclass(frozen=True, slots=True)
class Unmount:
    """Detach the mounts in these directories."""

    directories: tuple[Path, ...]


@dataclass(frozen=True, slots=True)
class RemoveNetwork:
    """Remove rules, devices, routes and addresses."""

    record: Record
    node: Node


@dataclass(frozen=True, slots=True)
class Remove:
    """Remove a file or a tree, but nothing on a file system that is mounted in it."""

    path: Path


@dataclass(frozen=True, slots=True)
class RemoveEmpty:
    """Remove these directories where they are empty."""

    directories: tuple[Path, ...]


Step = (
    Note
    | Remember
    | RememberPrevious
    | SaveSnapshot
    | StandbyDns
    | Run
    | Write
    | InstallPackages
    | CopySoftware
    | FetchExtras
    | CopyPlugins
    | ChangeFirewall
    | Restart
    | Stop
    | WaitReady
    | EndPods
    | Unmount
    | RemoveNetwork
    | Remove
    | RemoveEmpty
)


def describe(step: Step) -> str:
    """Return the line that the user sees."""
    match step:
        case Note(text):
            return text
        case Remember():
            return f"record the changes in {paths.RECORD}"
        case RememberPrevious(directory):
            return f"keep {directory or 'no copy'} for 'wherry install --rollback'"
        case SaveSnapshot(file):
            return f"save a snapshot to {file}"
        case StandbyDns():
            return "run a second DNS server during the restart"
        case Run(command):
            return f"run {shlex.join(command)}"
        case Write(path):
            return f"write {path}"
        case InstallPackages(_, names):
            return f"install the packages {' '.join(names)}"
        case CopySoftware(software):
            fetch = f", and fetch {len(software.required)} with pip" if software.required else ""
            what = f"Wherry {software.release} and {len(software.distributions)} Python packages"
            return f"copy {what} to {software.directory}{fetch}"
        case FetchExtras(_, requirements):
            return f"fetch the extras with pip: {' '.join(requirements)}"
        case CopyPlugins():
            return (
                f"copy the distribution's CNI plug-ins to {paths.CNI_BIN}, but over none of yours"
            )
        case ChangeFirewall(rule, add):
            return f"{'add to' if add else 'remove from'} {rule}"
        case Restart(service):
            return f"enable and restart {service}"
        case Stop(service):
            return f"stop and disable {service}"
        case WaitReady(trial=Trial()):
            return "wait until the processes are ready, and then try a pod and DNS"
        case WaitReady():
            return "wait until the processes are ready"
        case EndPods(node, cgroups):
            return f"end the pods in {node.endpoint}" + ", and remove their cgroups" * cgroups
        case Unmount(directories):
            return f"unmount what is in {', '.join(map(str, directories))}"
        case RemoveNetwork():
            return (
                "remove the packet filter rules, devices, routes and addresses of the pod network"
            )
        case Remove(path):
            return f"remove {path}"
        case RemoveEmpty(directories):
            return f"remove if empty: {' '.join(map(str, directories))}"
