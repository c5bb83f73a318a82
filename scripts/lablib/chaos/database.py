"""PostgreSQL on a claim keeps every committed row when its pod, agent, node and lab are killed."""

import signal
from functools import partial
from typing import Final

from lablib import cgroups, processes
from lablib.chaos.experiment import Experiment, aside, restore
from lablib.chaos.timeline import Kind
from lablib.chaos.upgrade import ROOT
from lablib.images import on_demand
from lablib.images.applications import APPLICATIONS
from lablib.layout import NETNS, Layout
from lablib.names import Host

MANIFEST: Final = ROOT / "examples/postgres.yaml"
POD: Final = "postgres-0"
ANSWER_S: Final = 300.0


async def database(experiment: Experiment) -> None:
    """Write a row before each fault, and read all rows after it."""
    layout = experiment.layout
    kubectl = partial(experiment.kubectl, "-n", experiment.namespace)
    sql = partial(kubectl, "exec", POD, "--", "psql", "-U", "postgres", "-At", "-c")
    answer = partial(experiment.wait, what="PostgreSQL's answer", timeout_s=ANSWER_S, interval_s=1)
    with experiment.steps.step("PostgreSQL runs on a claim"):
        await aside(on_demand.ensure, layout, APPLICATIONS["postgres"])
        await aside(kubectl, "apply", "-f", str(MANIFEST))
        await answer(partial(sql, "CREATE TABLE IF NOT EXISTS faults ()"))
    node = layout.host(await aside(kubectl, "get", "pod", POD, "-o=jsonpath={.spec.nodeName}"))
    faults = {
        "pod": lambda: kubectl("delete", "pod", POD, "--now"),
        "agent": lambda: experiment.processes.kill(node, "agent"),
        "node": lambda: _kill_hosts(layout, node),
        "lab": lambda: _kill_hosts(layout, *layout.hosts),
    }
    for written, (victim, kill) in enumerate(faults.items(), 1):
        with experiment.steps.step(f"the {victim} is killed and returns"):
            await aside(sql, "INSERT INTO faults DEFAULT VALUES")
            experiment.mark(Kind.FAULT, f"killed the {victim}")
            await aside(kill)
            await aside(restore, layout, experiment.processes, experiment.steps)
            rows = int(await answer(partial(sql, "SELECT count(*) FROM faults")))
        experiment.verdict.say(f"after the death of the {victim}: {rows} of {written} rows")
        experiment.verdict.demand(rows == written, f"rows were lost with the {victim}")


def _kill_hosts(layout: Layout, *hosts: Host) -> None:
    """SIGKILL every process of these hosts, those in containers too."""
    inodes = frozenset((NETNS / layout.netns(host)).stat().st_ino for host in hosts)
    victims = processes.in_namespaces(inodes)
    for victim in victims:
        processes.send(victim, signal.SIGKILL)
    for top in cgroups.tops(layout.lab):
        for host in hosts:
            cgroups.kill(top / host.name)
    processes.wait_for_end(victims, timeout_s=60)
