"""The command lines of scripts/chaos/*: `scripts/lab chaos EXPERIMENT`."""

import asyncio
import secrets
from collections.abc import Callable
from functools import partial, wraps
from pathlib import Path
from typing import Any

import click

from lablib import state
from lablib.chaos import announcer, lost_master, node_soak, scenarios
from lablib.chaos import database as database_of
from lablib.chaos import upgrade as upgrade_of
from lablib.chaos.experiment import Scenario, run
from lablib.chaos.lost_master import Loss
from lablib.chaos.upgrade import ROOT
from lablib.chaos.workloads import workloads as stories
from lablib.errors import LabError
from lablib.layout import Layout
from lablib.names import Role, validate_lab
from lablib.steps import Steps, consoles

Function = Callable[..., Scenario]


@click.group(hidden=True)
def chaos() -> None:
    """Break one thing of a running lab under load; fails if the failure contract is broken."""


def _experiment(name: str, *, writers: bool = True) -> Callable[[Function], click.Command]:
    """A command that runs the scenario which the function returns."""

    def decorate(function: Function) -> click.Command:
        @click.option("--name", "lab", default="lab", show_default=True, help="Which lab.")
        @wraps(function)
        def call(lab: str, **flags: Any) -> None:
            layout = state.running(validate_lab(lab))
            _conduct(layout, function(layout, **flags), writers=writers)

        return chaos.command(name, context_settings={"show_default": True})(call)

    return decorate


def _conduct(layout: Layout, scenario: Scenario, *, writers: bool) -> None:
    out, _ = consoles()
    steps = Steps(out)
    verdict = asyncio.run(run(layout, steps, scenario, writers=writers))
    for line in verdict.lines:
        steps.note(line)
    if verdict.broken:
        raise LabError("the failure contract is broken", details="\n".join(verdict.broken))
    steps.note(f"the failure contract holds ({steps.elapsed_s:.0f} s)")


@_experiment("kill_leader")
@click.option("--kills", type=click.IntRange(1, 100), default=10, help="How often.")
@click.option("--whole", is_flag=True, help="Kill all processes of the leading master.")
def kill_leader(_layout: Layout, kills: int, *, whole: bool) -> Scenario:
    """SIGKILL the store that leads, again and again."""
    return partial(scenarios.kill_leader, kills=kills, whole=whole)


@_experiment("kill_all_masters")
@click.option("--seconds", type=click.FloatRange(1, 600), default=30, help="How long dead.")
def kill_all_masters(_layout: Layout, seconds: float) -> Scenario:
    """SIGKILL every process of every master; start them again."""
    return partial(scenarios.kill_all_masters, seconds=seconds)


@_experiment("kill_agent")
@click.option("--node", default="node-1", help="Whose agent.")
@click.option("--seconds", type=click.FloatRange(1, 600), default=10, help="How long dead.")
def kill_agent(_layout: Layout, node: str, seconds: float) -> Scenario:
    """SIGKILL a node's agent; start it again."""
    return partial(scenarios.kill_on_node, process="agent", node=node, seconds=seconds)


@_experiment("kill_containerd")
@click.option("--node", default="node-1", help="Whose containerd.")
@click.option("--seconds", type=click.FloatRange(1, 600), default=10, help="How long dead.")
def kill_containerd(_layout: Layout, node: str, seconds: float) -> Scenario:
    """SIGKILL a node's containerd; start it again."""
    return partial(scenarios.kill_on_node, process="containerd", node=node, seconds=seconds)


@_experiment("cut_node")
@click.option("--node", default=None, help="Which one.  [default: the last]", show_default=False)
def cut_node(layout: Layout, node: str | None) -> Scenario:
    """Pull a node's network cable until the cluster has noticed; plug it in again."""
    return partial(scenarios.cut_node, node=node or layout.of(Role.NODE)[-1].name)


@_experiment("kill_announcer")
def kill_announcer(_layout: Layout) -> Scenario:
    """Lose the node that announces a load balancer's address, with masters and without."""
    return announcer.kill_announcer


@_experiment("lose_master", writers=False)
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


@_experiment("stall_masters", writers=False)
@click.option("--seconds", type=click.FloatRange(1, 600), default=60, help="How long frozen.")
def stall_masters(_layout: Layout, seconds: float) -> Scenario:
    """Freeze all masters and thaw them, then restart them in turn: no proxy may end a watch."""
    return partial(lost_master.stall_masters, seconds=seconds)


@_experiment("workloads")
def workloads(_layout: Layout) -> Scenario:
    """Let every kind of workload lose the leading controller-manager in the middle of its work."""
    return stories


@_experiment("database", writers=False)
def database(_layout: Layout) -> Scenario:
    """Kill the pod, the agent, the node and the whole lab of a PostgreSQL on a claim."""
    return database_of.database


@_experiment("node", writers=False)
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
