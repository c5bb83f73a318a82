"""The command line of scripts/lab."""

import math
import os
import re
import sys
from collections.abc import Callable
from functools import partial, wraps
from typing import Any, TextIO

import click
from click.core import ParameterSource

from lablib import access, bringup, mounts, network, saved, state, status, teardown, user_tools
from lablib import demo as demo_of
from lablib.addons import enable as addons
from lablib.addons.ingress import ingress_image
from lablib.chaos.cli import chaos
from lablib.errors import LabError
from lablib.etcdctl import etcdctl_command
from lablib.images import on_demand
from lablib.images.applications import APPLICATIONS
from lablib.layout import Layout
from lablib.names import Host, Role, Runtime, validate_lab
from lablib.processes import Processes
from lablib.shell import in_netns
from lablib.slow.link import FULL_MTU, LinkShape
from lablib.steps import Steps, consoles, explain
from wherry.api.errors import ConfigError
from wherry.machine.ranges import (
    CLUSTER_CIDR,
    CLUSTER_HELP,
    SERVICE_CIDR,
    SERVICE_HELP,
    ClusterRanges,
)

Function = Callable[..., None]


def _name(function: Function) -> Function:
    return click.option(
        "--name",
        "lab",
        default="lab",
        show_default=True,
        callback=lambda _context, _parameter, value: validate_lab(value),
        help="Which lab; several stand side by side.",
    )(function)


def _layout(function: Function) -> Function:
    """Give the command the layout of a lab that is up."""

    @_name
    @wraps(function)
    def call(*args: Any, lab: str, **kwargs: Any) -> None:
        function(*args, layout=state.running(lab), **kwargs)

    return call


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def cli() -> None:
    """A whole cluster on this machine: every host is a network namespace."""


cli.add_command(chaos)
cli.add_command(ingress_image)


@cli.command()
@_name
@click.option("--masters", type=int, default=3, show_default=True, help="1, 3 or 5.")
@click.option("--nodes", type=int, default=2, show_default=True)
@click.option("--masters-run-pods", is_flag=True, help="Make each master a node too.")
@click.option(
    "--runtime",
    type=click.Choice([str(r) for r in Runtime]),
    default=str(Runtime.CRI),
    show_default=True,
    help="cri: containers; hollow: pods that exist in the API only.",
)
@click.option("--demo/--no-demo", default=True, help="End with the proof that it works.")
@click.option(
    "--node-disk",
    type=click.IntRange(min=64),
    metavar="MIB",
    help="Give each node a file system of its own, of this size.",
)
@click.option(
    "--proxy-mode",
    type=click.Choice(["iptables", "nftables"]),
    default="iptables",
    show_default=True,
)
@click.option(
    "--kubelet",
    multiple=True,
    metavar="NODE",
    help="Run Kubernetes' kubelet and kube-proxy on this node, such as node-2.",
)
@click.option("--agent-arg", multiple=True, metavar="--FLAG=VALUE", help="A flag for every agent.")
@click.option(
    "--controller-manager-arg",
    multiple=True,
    metavar="--FLAG=VALUE",
    help="A flag for every controller-manager.",
)
@click.option(
    "--resolv-conf",
    type=click.File(errors="replace"),
    help="The name servers for names outside the cluster; default: none.",
)
@click.option("--cluster-cidr", default=CLUSTER_CIDR, show_default=True, help=CLUSTER_HELP)
@click.option("--service-cidr", default=SERVICE_CIDR, show_default=True, help=SERVICE_HELP)
@click.option("--enable", multiple=True, metavar="NAME", help="Add-ons, with commas or repeated.")
@click.option("--ingress", is_flag=True, help="The same as --enable ingress.")
def up(
    lab: str,
    masters: int,
    nodes: int,
    runtime: str,
    *,
    masters_run_pods: bool,
    demo: bool,
    enable: tuple[str, ...],
    ingress: bool,
    cluster_cidr: str,
    service_cidr: str,
    node_disk: int | None,
    agent_arg: tuple[str, ...],
    controller_manager_arg: tuple[str, ...],
    proxy_mode: str,
    kubelet: tuple[str, ...],
    resolv_conf: TextIO | None,
) -> None:
    """Make a lab, or start a dead or half-dead one again with its objects and volumes."""
    out, _ = consoles()
    steps = Steps(out)
    options = saved.NodeOptions(
        disk_bytes=(node_disk or 0) << 20,
        agent_args=agent_arg,
        proxy_mode=proxy_mode,
        controller_manager_args=controller_manager_arg,
        resolv_conf=resolv_conf.read() if resolv_conf else saved.LOOPBACK_RESOLVER,
    )
    try:
        cidrs = ClusterRanges.parse(cluster_cidr, service_cidr)
    except ConfigError as error:
        raise LabError(str(error)) from error
    wanted_addons = [*enable, "ingress" if ingress else ""]
    if (existing := saved.read(lab)) is not None:
        existing.check_flags(_given_flags(resolv_conf=options.resolv_conf))
        layout = _restart(existing, wanted_addons, steps)
    else:
        all_nodes = nodes + masters if masters_run_pods else nodes
        names = addons.choose(wanted_addons, all_nodes, Runtime(runtime))
        layout = bringup.up(
            lab,
            masters,
            nodes,
            Runtime(runtime),
            steps,
            options=options,
            cidrs=cidrs,
            kubelets=kubelet,
            masters_run_pods=masters_run_pods,
        )
        layout = addons.enable(layout, names, steps)
        steps.note(f"ready after {steps.elapsed_s:.1f} s")
        if demo and all_nodes and layout.runtime is Runtime.CRI:
            demo_of.run(layout, steps)
    with steps.step("kubectl of Debian 13, and kubectl why"):
        tools = user_tools.provide(layout, steps.note)
    steps.note(f"export PATH={tools}:$PATH")
    steps.note(f"export KUBECONFIG={layout.kubeconfig}")


def _given_flags(**read: object) -> dict[str, object]:
    """The values of the flags that the user typed; `read` has the contents of files."""
    context = click.get_current_context()
    return {
        name: value
        for name, value in (context.params | read).items()
        if context.get_parameter_source(name) is not ParameterSource.DEFAULT
    }


def _restart(lab: saved.SavedLab, more_addons: list[str], steps: Steps) -> Layout:
    """Start a lab again. The demo is left out, because it would overwrite objects."""
    layout = lab.record.layout
    nodes = len(layout.of(Role.NODE))
    names = addons.choose([*layout.addons, *more_addons], nodes, layout.runtime)
    layout = addons.enable(bringup.restart(lab, steps), names, steps)
    steps.note(f"ready after {steps.elapsed_s:.1f} s")
    return layout


@cli.command()
@_name
def down(lab: str) -> None:
    """Stop a lab and remove everything of it."""
    out, _ = consoles()
    if not teardown.leftovers(lab):
        out.print(f"no lab {lab!r}; nothing to do", highlight=False)
        return
    with state.exclusive(f"lab-{lab}"), Steps(out).step(f"remove lab {lab!r}"):
        teardown.destroy(lab)


@cli.command("status")
@_layout
def show_status(layout: Layout) -> None:
    """Print HOST PROCESS PID STATE of every process; fails when no lab is up."""
    found = list(status.rows(layout))
    click.echo(status.render(found))
    if not status.is_running(found):
        raise LabError(
            f"lab {layout.lab!r} is dead: nothing of it runs",
            f"start it again: scripts/lab up --name {layout.lab}",
        )


@cli.command()
@_layout
def kubeconfig(layout: Layout) -> None:
    """Print the path of the administrator's kubeconfig."""
    access.follow(layout)
    click.echo(layout.kubeconfig)


@cli.command(context_settings={"ignore_unknown_options": True})
@_layout
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def kubectl(layout: Layout, arguments: tuple[str, ...]) -> None:
    """Run the lab's kubectl: scripts/lab kubectl -- get nodes."""
    access.follow(layout)
    # By variable, because kubectl finds no plug-in after a flag.
    environment = _user_environment(layout)
    _become([str(layout.data / "bin/kubectl"), *arguments], environment)


def _user_environment(layout: Layout) -> dict[str, str]:
    tools = user_tools.provide(layout, partial(click.echo, err=True))
    path = os.environ.get("PATH", os.defpath)
    return {"KUBECONFIG": str(layout.kubeconfig), "PATH": f"{tools}:{path}"}


@cli.command("exec", context_settings={"ignore_unknown_options": True})
@_layout
@click.argument("host")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
def exec_(layout: Layout, host: str, command: tuple[str, ...]) -> None:
    """Run a command on a host: scripts/lab exec node-1 -- ip route."""
    at = layout.host(host)
    environment = _user_environment(layout)
    if Role.NODE in at.roles:
        environment["CONTAINERD_ADDRESS"] = str(layout.containerd_socket(at))
    _become(in_netns(layout.netns(at), mounts.inside(layout, at, command)), environment)


@cli.command()
@_layout
@click.argument("host")
@click.argument("process")
def kill(layout: Layout, host: str, process: str) -> None:
    """SIGKILL a process; it stays dead until `start`."""
    at = _process_of(layout, host, process)
    pid = Processes(layout).kill(at, process)
    click.echo(f"killed {process} on {host} (pid {pid})")
    _follow(layout)


@cli.command()
@_layout
@click.argument("host")
@click.argument("process")
def stop(layout: Layout, host: str, process: str) -> None:
    """SIGTERM a process and wait for its end; it stays dead until `start`."""
    at = _process_of(layout, host, process)
    pid = Processes(layout).stop(at, process)
    click.echo(f"stopped {process} on {host} (pid {pid})")
    _follow(layout)


@cli.command()
@_layout
@click.argument("host")
@click.argument("process")
def start(layout: Layout, host: str, process: str) -> None:
    """Start a process that is dead."""
    at = _process_of(layout, host, process)
    processes = Processes(layout)
    bringup.launch(layout, processes, [at], process)
    click.echo(f"started {process} on {host} (pid {processes.state(at, process)[0]})")
    _follow(layout)


@cli.command()
@_layout
@click.argument("host")
def cut(layout: Layout, host: str) -> None:
    """Pull a host's network cable."""
    network.cut(layout, layout.host(host))
    click.echo(f"cut {host}: nobody reaches {layout.address(layout.host(host))}")
    _follow(layout)


@cli.command()
@_layout
@click.argument("host")
@click.option("--rate", default="", metavar="RATE", help="Such as 500kbit or 10mbit.")
@click.option(
    "--queue",
    type=click.IntRange(1, 60_000),
    metavar="MS",
    help="The longest wait for --rate; default: 100.",
)
@click.option("--delay", type=click.IntRange(0, 10_000), default=0, metavar="MS", help="Each way.")
@click.option(
    "--loss", type=click.FloatRange(0, 100), default=0, metavar="PERCENT", help="Each way."
)
@click.option(
    "--mtu", type=click.IntRange(576, FULL_MTU), default=FULL_MTU, help="Larger packets vanish."
)
def slow(
    layout: Layout, host: str, rate: str, queue: int | None, delay: int, loss: float, mtu: int
) -> None:
    """Make a host's link slow in both directions, until `heal`."""
    if rate and not re.fullmatch(r"[1-9]\d{0,5}(\.\d+)?[kmg]bit", rate, re.IGNORECASE):
        raise LabError(f"cannot read --rate {rate}", "write it like 500kbit or 10mbit")
    if math.isnan(loss):
        raise LabError("--loss is not a number")
    if queue and not rate:
        raise LabError("--queue has no effect without --rate")
    shape = LinkShape(rate, delay, loss, queue or 100, mtu)
    if shape == LinkShape():
        raise LabError("nothing would be slow", "give --rate, --delay, --loss or --mtu")
    network.bridge_port(layout, layout.host(host)).slow_down(shape)
    click.echo(f"slowed {host}: {shape}")


@cli.command()
@_layout
@click.argument("host")
def heal(layout: Layout, host: str) -> None:
    """Plug a host's network cable in again, and make its link fast."""
    network.heal(layout, layout.host(host))
    click.echo(f"healed {host}")
    _follow(layout)


@cli.command()
@_layout
@click.argument("other", callback=lambda _context, _parameter, value: validate_lab(value))
@click.option("--mtu", type=click.IntRange(576, 1500), default=1500, show_default=True)
def connect(layout: Layout, other: str, mtu: int) -> None:
    """Let this lab's hosts dial those of lab OTHER, through a router with NAT."""
    if other == layout.lab:
        raise LabError("a lab cannot be connected to itself", "name the other lab")
    network.connect(layout, state.running(other), mtu)
    click.echo(f"{layout.lab} can dial {other}; {other} cannot dial {layout.lab}")


@cli.command(context_settings={"ignore_unknown_options": True})
@_layout
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def etcdctl(layout: Layout, arguments: tuple[str, ...]) -> None:
    """Run etcdctl against the stores: scripts/lab etcdctl -- get --prefix --keys-only /."""
    _become(etcdctl_command(layout, arguments), {"ETCDCTL_API": "3"})


@cli.command()
@_layout
@click.argument("names", nargs=-1, required=True, type=click.Choice(list(APPLICATIONS)))
def image(layout: Layout, names: tuple[str, ...]) -> None:
    """Build larger images from Debian packages and put them into the lab's registry."""
    if layout.runtime is not Runtime.CRI:
        raise LabError("a lab of hollow nodes has no registry, and needs no images")
    for name in names:
        tags = on_demand.ensure(layout, APPLICATIONS[name])
        click.echo(" ".join(f"{name}:{tag}" for tag in tags))


def _follow(layout: Layout) -> None:
    if (host := access.follow(layout)) is not None:
        click.echo(f"the kubeconfig now names the API server on {host.name}")


def _process_of(layout: Layout, host: str, process: str) -> Host:
    found = layout.host(host)
    layout.check_process(found, process)
    return found


def _become(command: list[str], environment: dict[str, str] | None = None) -> None:
    sys.stdout.flush()
    try:
        os.execvpe(command[0], command, {**os.environ, **(environment or {})})  # noqa: S606
    except FileNotFoundError as missing:
        raise LabError(
            f"the program {command[0]!r} is missing", "run scripts/packages lab"
        ) from missing


def main() -> None:
    """Run the command; a failure is explained and exits 1."""
    _, errors = consoles()
    try:
        cli(prog_name="scripts/lab")
    except LabError as error:
        explain(error, errors)
        sys.exit(1)
    except KeyboardInterrupt:
        errors.print("\nlab: interrupted; `scripts/lab down` removes what there is")
        sys.exit(130)
