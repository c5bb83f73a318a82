"""The command line of scripts/vm."""

import os
import sys
from collections.abc import Callable

import click

from lablib.errors import LabError
from lablib.steps import Steps, consoles, explain
from vmlib import box, bringup, release, teardown
from vmlib.cluster import Kubectl
from vmlib.layout import GUESTS, Layout, guest
from vmlib.programs import Programs

Function = Callable[..., None]


def _named(function: Function) -> Function:
    return click.option(
        "--name",
        "layout",
        default="vm",
        show_default=True,
        callback=lambda _context, _parameter, value: Layout(value),
        help="Which set of machines; several stand side by side.",
    )(function)


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def cli() -> None:
    """A cluster on virtual machines: the Vagrantfile's, without Vagrant."""


@cli.command()
@_named
@click.option(
    "--nodes", type=int, default=1, show_default=True, help="Machines that are nodes only."
)
@click.option(
    "--master-outside",
    is_flag=True,
    help="Run the master on this machine: minutes instead of an hour where machines are emulated.",
)
@click.option("--demo/--no-demo", default=True, help="End with the proof that it works.")
def up(layout: Layout, nodes: int, *, master_outside: bool, demo: bool) -> None:
    """Make the image, boot the machines, provision them, show that the cluster works."""
    steps = Steps(consoles()[0])
    bringup.up(layout, nodes, steps, outside=master_outside, proof=demo)
    steps.note(f"ready after {steps.elapsed_s:.0f} s; look around:")
    steps.note(f"  scripts/vm kubectl --name {layout.name} -- get pods -A -o wide")
    steps.note(f"  scripts/vm ssh --name {layout.name} node")


@cli.command("box")
def make_box() -> None:
    """Make out/libvirt.box, with which `vagrant up` needs no registry of boxes."""
    steps = Steps(consoles()[0])
    box.hand_over(box.cached(steps))
    steps.note(f"`vagrant up` now finds {box.FILE}")


@cli.command()
@_named
def check(layout: Layout) -> None:
    """Try on two machines what must hold before a release; removes them if all of it does.

    An hour or two where machines are emulated.
    """
    steps = Steps(consoles()[0])
    release.check(layout, steps)
    with steps.step("remove the machines"):
        teardown.destroy(layout)
    steps.note(f"all of it holds, after {steps.elapsed_s / 60:.0f} minutes")


@cli.command()
@_named
def down(layout: Layout) -> None:
    """Switch the machines off and remove everything of them; the image stays in the cache."""
    out, _ = consoles()
    if not teardown.leftovers(layout):
        out.print(f"no machines {layout.name!r}; nothing to do", highlight=False)
        return
    with Steps(out).step(f"remove machines {layout.name!r}"):
        teardown.destroy(layout)


@cli.command()
@_named
def status(layout: Layout) -> None:
    """Print NAME ADDRESS STATE of every machine."""
    _check_there(layout)
    programs = Programs(layout)
    for one in GUESTS:
        if layout.disk(one).exists():
            running = "running" if programs.running(one.name) else "off"
            click.echo(f"{one.name:8} {one.address}  {running}")


@cli.command(context_settings={"ignore_unknown_options": True})
@_named
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def kubectl(layout: Layout, arguments: tuple[str, ...]) -> None:
    """Run Debian's kubectl against the machines: scripts/vm kubectl -- get nodes."""
    _check_there(layout)
    _become(Kubectl.on(layout).command(*arguments))


@cli.command(context_settings={"ignore_unknown_options": True})
@_named
@click.argument("machine")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
def ssh(layout: Layout, machine: str, command: tuple[str, ...]) -> None:
    """Run a command on a machine as root; without one, a shell."""
    _check_there(layout)
    _become(bringup.machine(layout, guest(machine)).ssh(*command))


def _check_there(layout: Layout) -> None:
    if not layout.data.exists():
        raise LabError(
            f"no machines {layout.name!r} are there",
            f"start them: scripts/vm up --name {layout.name}",
        )


def _become(command: list[str]) -> None:
    sys.stdout.flush()
    os.execvp(command[0], command)  # noqa: S606


def main() -> None:
    """Run the command; a failure is explained and exits 1."""
    _, errors = consoles()
    try:
        cli(prog_name="scripts/vm")
    except LabError as error:
        explain(error, errors, "vm")
        sys.exit(1)
    except KeyboardInterrupt:
        errors.print("\nvm: interrupted; `scripts/vm down` removes what there is")
        sys.exit(130)
