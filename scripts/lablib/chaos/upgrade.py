"""A rolling upgrade: every process of a lab is stopped, and started from another checkout.

The checkout's own `scripts/lab start` starts it, with that version's code, environment and
flags, on the data directory that is there. Masters go first, one process at a time, so for
most of the experiment old and new processes talk to each other. The same experiment takes a
lab back to an older version.
"""

from functools import partial
from pathlib import Path
from typing import Final

from lablib import bringup
from lablib.chaos.contract import WORST_S
from lablib.chaos.experiment import Experiment, aside, pods_on
from lablib.chaos.scenarios import new_deployment
from lablib.chaos.timeline import Kind
from lablib.chaos.verdict import Window, judge_gap, longest_gap
from lablib.names import Host, Role
from lablib.shell import run
from lablib.waiting import CLOCK

ROOT: Final = Path(__file__).parents[3]
FOREIGN: Final = ("registry", "containerd")
"""Programs of the machine, which are the same for every checkout."""
READY_S: Final = 120.0


async def upgrade(experiment: Experiment, checkout: Path) -> None:
    """Restart every process from another checkout, masters first; pods and traffic go on."""
    layout = experiment.layout
    verdict = experiment.verdict
    nodes = [host.name for host in layout.of(Role.NODE)]
    before = {node: await aside(pods_on, experiment.kubectl, node) for node in nodes}
    for host in (*layout.of(Role.MASTER), *layout.of(Role.NODE)):
        for process in host.processes(layout.runtime):
            if process not in FOREIGN:
                window = await _replace(experiment, host, process, checkout)
                if process == "dns":
                    experiment.dns_down.append(window)
    await aside(bringup.wait_for_nodes, layout, experiment.processes)
    after = {node: await aside(pods_on, experiment.kubectl, node) for node in nodes}
    await new_deployment(experiment)
    verdict.say(f"pods: {sum(map(len, before.values()))} before, all the same: {before == after}")
    verdict.demand(after == before, f"the pods are not the same: {before} became {after}")
    judge_gap(verdict, longest_gap(experiment.ledger.acks), worst_s=WORST_S)


async def _replace(experiment: Experiment, host: Host, process: str, checkout: Path) -> Window:
    """Stop one process, start it from the checkout, wait until it is ready; return both times."""
    layout = experiment.layout
    began_s = CLOCK.now()
    began = CLOCK.monotonic()
    await aside(experiment.processes.stop, host, process)
    stopped = CLOCK.monotonic()
    lab = str(checkout / "scripts" / "lab")
    await aside(run, [lab, "start", "--name", layout.lab, host.name, process])
    await experiment.wait(
        partial(bringup.ready, layout, host, process),
        f"{process} on {host.name} being ready",
        timeout_s=READY_S,
    )
    ended = CLOCK.monotonic()
    experiment.mark(
        Kind.FAULT,
        f"{process} on {host.name}: ended after {stopped - began:.1f} s, ready after "
        f"{ended - stopped:.1f} s more",
        began,
    )
    return Window(host.name, began_s, CLOCK.now())
