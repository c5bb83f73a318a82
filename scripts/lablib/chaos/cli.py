"""The command lines of scripts/chaos/*: `scripts/lab chaos EXPERIMENT`."""

import asyncio
import importlib.util
import secrets
from collections.abc import Callable
from functools import partial, wraps
from pathlib import Path
from typing import Any

import click

from lablib import state
from lablib.chaos import (
    announcer,
    full_store,
    lost_directory,
    lost_host,
    lost_master,
    lost_node,
    node_soak,
    partition,
    scenarios,
    slow,
    timeline,
)
from lablib.chaos import database as database_of
from lablib.chaos import upgrade as upgrade_of
from lablib.chaos.contract import CONTRACT, PROMISES
from lablib.chaos.experiment import PATIENCE_S, Experiment, Scenario, run, unix_time
from lablib.chaos.lost_master import Loss
from lablib.chaos.sabotage import SABOTAGES
from lablib.chaos.upgrade import ROOT
from lablib.chaos.workloads import workloads as stories
from lablib.errors import LabError
from lablib.kubectl import Kubectl
from lablib.layout import Layout
from lablib.names import NODE_PROCESSES, Role, Runtime, validate_lab
from lablib.processes import Processes
from lablib.steps import Steps, consoles

Function = Callable[..., Scenario]


@click.group(hidden=True)
def chaos() -> None:
    """Break one thing of a running lab under load; fails if the failure contract is broken."""


def _experiment(
    name: str, *, masters: int = 1, nodes: int = 1
) -> Callable[[Function], click.Command]:
    """A command that runs the scenario which the function returns, on a lab of at least that
    size.
    """
    clauses = PROMISES[name].clauses

    def decorate(function: Function) -> click.Command:
        @click.option("--name", "lab", default="lab", show_default=True, help="Which lab.")
        @click.option(
            "--plot",
            type=click.Path(dir_okay=False, path_type=Path),
            callback=_check_plot,
            help="Draw requests and writes over time: a .png, .svg or .pdf file.",
        )
        @wraps(function)
        def call(
            lab: str,
            plot: Path | None,
            sabotage: tuple[str, ...] = (),
            timeout: float = PATIENCE_S,
            **flags: Any,
        ) -> None:
            layout = state.running(validate_lab(lab))
            if (
                layout.masters < masters
                or len(layout.of(Role.NODE)) < nodes
                or layout.runtime is not Runtime.CRI
            ):
                raise LabError(
                    (
                        f"{name} needs real containers, and at least --masters {masters} --nodes "
                        f"{nodes}"
                    ),
                    "start such a lab: scripts/lab up",
                )
            experiment = Experiment(
                layout=layout,
                kubectl=Kubectl.of(layout),
                processes=Processes(layout),
                steps=Steps(consoles()[0]),
                clauses=clauses,
                sabotages={each: SABOTAGES[each] for each in clauses if str(each) in sabotage},
                timeout_s=timeout,
            )
            if flags.get("node"):
                experiment.node_host(flags["node"])
            _conduct(name, experiment, function(layout, **flags), plot)

        command = chaos.command(name, context_settings={"show_default": True})(call)
        if any(name in failure.experiments for failure in CONTRACT):
            command.params += [
                click.Option(
                    ["--sabotage"],
                    type=click.Choice([str(clause) for clause in clauses]),
                    multiple=True,
                    help="Break this clause on purpose, to see the experiment fail; repeatable.",
                ),
                click.Option(
                    ["--timeout"],
                    type=click.FloatRange(1, 3600),
                    default=PATIENCE_S,
                    help="Seconds to wait for what a clause promises without a time.",
                ),
            ]
        return command

    return decorate


def _check_plot(
    _context: click.Context, _option: click.Parameter, file: Path | None
) -> Path | None:
    """Refuse before the experiment what would fail after it."""
    if file is None:
        return None
    if file.suffix.lower() not in (".png", ".svg", ".pdf"):
        raise click.BadParameter("the name must end in .png, .svg or .pdf")
    if not file.parent.is_dir():
        raise click.BadParameter(f"there is no directory {file.parent}")
    if importlib.util.find_spec("matplotlib") is None:
        raise click.BadParameter("matplotlib is missing; run scripts/env lab")
    return file


def _conduct(name: str, experiment: Experiment, scenario: Scenario, plot: Path | None) -> None:
    steps = experiment.steps
    verdict = experiment.verdict
    steps.note("\n".join([*PROMISES[name].render(), ""]))
    asyncio.run(run(experiment, scenario))
    steps.note("\n".join(["", *timeline.render(experiment.moments, experiment.began), ""]))
    steps.note("\n".join(verdict.render(experiment.clauses)))
    outcome = f"the failure contract {'is broken' if verdict.broken else 'holds'}"
    if plot is not None:
        _draw(plot, f"{name}: {outcome}", experiment)
    if verdict.broken:
        raise LabError(outcome, details="\n".join(verdict.broken))
    steps.note(f"{outcome} ({steps.elapsed_s:.0f} s)")


def _draw(file: Path, title: str, experiment: Experiment) -> None:
    from lablib.chaos.plot import draw  # matplotlib would slow every command of the lab

    span = (experiment.began, experiment.ended)
    reports = list(experiment.reports.values())
    writes = [unix_time(ack.acked_s) for ack in experiment.ledger.acks]
    try:
        draw(file, title, span, experiment.moments, reports, writes, experiment.warm_up_s)
    except OSError as error:
        raise LabError(f"cannot write {file}: {error.strerror}", details=title) from error


@_experiment("kill_leader", masters=3)
@click.option("--kills", type=click.IntRange(1, 100), default=10, help="How often.")
@click.option("--whole", is_flag=True, help="Kill all processes of the leading master.")
@click.option("--freeze", is_flag=True, help="SIGSTOP instead, as when it hangs.")
@click.option(
    "--seconds", type=click.FloatRange(0, 600), default=0, help="How long dead after the failover."
)
def kill_leader(
    _layout: Layout, kills: int, seconds: float, *, whole: bool, freeze: bool
) -> Scenario:
    """SIGKILL the store that leads, again and again."""
    return partial(scenarios.kill_leader, kills=kills, seconds=seconds, whole=whole, freeze=freeze)


@_experiment("kill_all_masters")
@click.option("--seconds", type=click.FloatRange(1, 600), default=30, help="How long dead.")
def kill_all_masters(_layout: Layout, seconds: float) -> Scenario:
    """SIGKILL every process of every master; start them again."""
    return partial(scenarios.kill_all_masters, seconds=seconds)


def _add_kill_on_node(process: str) -> None:
    @_experiment(f"kill_{process}")
    @click.option("--node", default="node-1", help=f"Whose {process}.")
    @click.option("--seconds", type=click.FloatRange(1, 600), default=10, help="How long dead.")
    def kill(_layout: Layout, node: str, seconds: float) -> Scenario:
        return partial(scenarios.kill_on_node, process=process, node=node, seconds=seconds)

    kill.help = f"SIGKILL a node's {process}; start it again."


for _process in NODE_PROCESSES:
    _add_kill_on_node(_process)


@_experiment("reset_master", masters=3)
def reset_master(_layout: Layout) -> Scenario:
    """Give one store an older copy of its directory, a restored one, and an empty one."""
    return lost_directory.reset_master


@_experiment("slow_link", masters=3)
def slow_link(_layout: Layout) -> Scenario:
    """Give every host 10 Mbit/s with delay and loss, and write a large object."""
    return slow.slow_link


@_experiment("slow_disk", masters=3)
def slow_disk(_layout: Layout) -> Scenario:
    """Make every store's fsync slow; then let the leader's stall, and hang."""
    return slow.slow_disk


@_experiment("fill_store")
@click.option("--disk", is_flag=True, help="Fill the masters' disks instead of the quota.")
def fill_store(_layout: Layout, *, disk: bool) -> Scenario:
    """Leave the stores no room; make room again."""
    return partial(full_store.fill_store, disk=disk)


@_experiment("cut_master", masters=3)
def cut_master(_layout: Layout) -> Scenario:
    """Pull the leading master's network cable, and ask both sides; plug it in again."""
    return partition.cut_master


@_experiment("cut_node", nodes=2)
@click.option("--node", default=None, help="Which one.  [default: the last]", show_default=False)
def cut_node(layout: Layout, node: str | None) -> Scenario:
    """Pull a node's network cable until the cluster has noticed; plug it in again."""
    return partial(lost_node.cut_node, node=node or layout.of(Role.NODE)[-1].name)


@_experiment("kill_host", nodes=2)
@click.option(
    "--node",
    default=None,
    help="Which one; a master must run pods.  [default: the first that runs pods]",
    show_default=False,
)
@click.option("--seconds", type=click.FloatRange(10, 240), default=20, help="How long dead.")
def kill_host(layout: Layout, node: str | None, seconds: float) -> Scenario:
    """Pull a host's cable, and kill its processes and containers; start it again."""
    chosen = node or layout.of(Role.NODE)[0].name
    return partial(lost_host.kill_host, node=chosen, seconds=seconds)


@_experiment("kill_announcer", nodes=2)
def kill_announcer(_layout: Layout) -> Scenario:
    """Lose the node that announces a load balancer's address, with masters and without."""
    return announcer.kill_announcer


@_experiment("lose_master", masters=3)
@click.option(
    "--loss",
    "losses",
    type=click.Choice([str(loss) for loss in Loss]),
    multiple=True,
    help="How; repeat for several.  [default: each in turn]",
    show_default=False,
)
@click.option("--rounds", type=click.IntRange(1, 100), default=1, help="How often in each way.")
@click.option("--watchers-only", is_flag=True, help="Without Traefik and Patroni.")
def lose_master(
    _layout: Layout, losses: tuple[str, ...], rounds: int, *, watchers_only: bool
) -> Scenario:
    """Kill, freeze or cut off a master under Traefik, Patroni, and watchers in Go and Python."""
    chosen = [Loss(each) for each in losses] or list(Loss)
    return partial(
        lost_master.lose_master, losses=chosen, rounds=rounds, watchers_only=watchers_only
    )


@_experiment("stall_masters", masters=3)
@click.option("--seconds", type=click.FloatRange(1, 600), default=60, help="How long frozen.")
def stall_masters(_layout: Layout, seconds: float) -> Scenario:
    """Freeze all masters and thaw them, then restart them in turn: no proxy may end a watch."""
    return partial(lost_master.stall_masters, seconds=seconds)


@_experiment("workloads")
def workloads(_layout: Layout) -> Scenario:
    """Let every kind of workload lose the leading controller-manager in the middle of its work."""
    return stories


@_experiment("database")
def database(_layout: Layout) -> Scenario:
    """Kill the pod, the agent, the node and the whole lab of a PostgreSQL on a claim."""
    return database_of.database


@_experiment("node")
@click.option(
    "--seconds",
    type=click.FloatRange(0),
    default=3600,
    help="How long; 0: one round of kills alone.",
)
@click.option("--seed", type=int, help="Repeats the order of the kills and of the load.")
def node(_layout: Layout, seconds: float, seed: int | None) -> Scenario:
    """Kill agents, containerd, shims and pause processes, delete pods by force, fail CSI calls."""
    chosen = secrets.randbits(24) if seed is None else seed
    return partial(node_soak.soak, seconds=seconds, seed=chosen)


@_experiment("upgrade")
@click.option(
    "--to",
    "checkout",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    default=ROOT,
    help="The checkout whose processes take over.  [default: this one]",
    show_default=False,
)
def upgrade(_layout: Layout, checkout: Path) -> Scenario:
    """Stop each process and start it from a checkout, of another version perhaps."""
    return partial(upgrade_of.upgrade, checkout=checkout)
