"""One master of Wherry beside one of Kubernetes: CPU, memory and time, as ratios.

Both get the same objects from the same client, once in JSON and once with the protobuf and the
headers of client-go. The goals are for JSON. etcd, kube-apiserver, kube-controller-manager and
kube-scheduler are each looked for in $KUBEBUILDER_ASSETS, on PATH, and where `scripts/programs`
installs. Take etcd 3.5.13 or later: with an older one, Kubernetes cannot list from its cache.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import uvloop
from _report import Report
from versus import masters
from versus.client import JSON, PROTOBUF, Codec
from versus.loads import SMALL, WHOLE, EventsMissingError, Loads, Size, admit_user
from versus.masters import Master

SETTLE_S = 5.0
"""A start's CPU time is read so long after the controllers' first work; others start later."""
LONGEST_S = 1800.0
WRITE_GOALS = {1: 0.33, 64: 0.25}
"""By the number of clients."""


class Table:
    """Reports both figures of a row and their ratio, and keeps the ratio for the plot."""

    def __init__(self, report: Report) -> None:
        self._report = report
        self.ratios: defaultdict[str, dict[str, float]] = defaultdict(dict)
        self.goals: dict[str, float] = {}

    def add(
        self, row: str, figures: Sequence[float], unit: str, goal: float, codec: Codec = JSON
    ) -> None:
        """`figures` are ours and theirs; in seconds if `unit` is ms."""
        ours, theirs = (figure * (1000 if unit == "ms" else 1) for figure in figures)
        line = row if codec is JSON else f"{row}, {codec.name}"
        self._report.add(f"{line}: Wherry", ours, unit)
        self._report.add(f"{line}: Kubernetes", theirs, unit)
        if min(ours, theirs) <= 0:
            self.not_measured(line, "the load was too small")
            return
        self.ratios[row][codec.name] = ours / theirs
        self.goals[row] = goal
        wanted = f"<= {goal}" if codec is JSON else ""
        self._report.add(f"{line}: ratio", ours / theirs, "x", wanted)

    def not_measured(self, line: str, why: str) -> None:
        """Count a row as missed; the run goes on."""
        self._report.add(f"{line}: not measured, {why}", 1, "row", "<= 0")


async def measure(table: Table, both: list[Master], size: Size) -> None:
    loads, codecs = Loads(both, size), (JSON, PROTOBUF)
    table.add("CPU of an idle second", await loads.idle(), "ms", 1)
    table.add("memory when idle", [master.pss_mb() for master in both], "MB", 0.25)
    for clients, write_goal in WRITE_GOALS.items():
        for codec in codecs:
            for verb in ("create", "get", "update", "delete"):
                row = f"{verb}, {clients} client{'s' * (clients > 1)}"
                goal = 0.12 if verb == "get" else write_goal
                table.add(row, await loads.verb(verb, clients, codec), "ms", goal, codec)
    for codec in codecs:
        row = f"watch event, {size.watchers} watchers"
        try:
            costs, delays = await loads.watch(codec)
        except* EventsMissingError as group:
            table.not_measured(f"{row}, {codec.name}", str(group.exceptions[0]))
        else:
            table.add(row, costs, "ms", 0.40, codec)
            table.add("delay of a watch event, p99", delays, "ms", 1, codec)
    if not size.lists:
        return
    for pods in size.lists:
        costs = await loads.add_pods(pods)
        if pods == max(size.lists):
            table.add("create a Pod, 64 clients", costs, "ms", WRITE_GOALS[64])
        for codec in codecs:
            table.add(f"list of {pods:,} pods", await loads.list_pods(codec), "ms", 0.06, codec)
    table.add(f"time to bind {max(size.lists):,} pods", await loads.backlog(), "s", 0.5)
    table.add(
        f"time to create a Deployment of {size.replicas:,}", await loads.deployment(), "s", 0.5
    )
    table.add("memory after the load", [master.pss_mb() for master in both], "MB", 0.25)


def run(table: Table, size: Size, *, administrator: bool) -> None:
    with ExitStack() as stack:
        both, used, took = [], [], []
        for start in (masters.wherry, masters.kubernetes):
            directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="wherry-bench-"))
            began = time.perf_counter()
            both.append(stack.enter_context(start(Path(directory))))
            uvloop.run(asyncio.wait_for(admit_user(both[-1]), LONGEST_S))
            took.append(time.perf_counter() - began)
            time.sleep(SETTLE_S)
            used.append(both[-1].cpu_s())
        if administrator:
            both = [replace(master, user=master.admin) for master in both]
        table.add("CPU of a start", used, "s", 0.5)
        table.add("time of a start", took, "s", 1)
        uvloop.run(asyncio.wait_for(measure(table, both, size), LONGEST_S))


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/bench versus", description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--plot", type=Path, help="draw the ratios into this PNG or SVG file")
    parser.add_argument(
        "--small", action="store_true", help="see that it works; no missed goal fails the run"
    )
    parser.add_argument(
        "--administrator", action="store_true", help="the client is a member of system:masters"
    )
    parser.add_argument(
        "--no-pods", action="store_true", help="only requests for ConfigMaps, and watches"
    )
    options = parser.parse_args()
    peer = masters.versions()
    print(f"Wherry beside {peer}", flush=True)
    masters.compile_wherry()
    report = Report("versus")
    table = Table(report)
    size = SMALL if options.small else WHOLE
    if options.no_pods:
        size = replace(size, lists={})
    run(table, size, administrator=options.administrator)
    if options.plot:
        from versus.plot import draw  # half a second, only if asked

        draw(table.ratios, table.goals, peer, options.plot)
    report.lines = [line | {"peer": peer} for line in report.lines]
    missed = report.finish(options.json)
    return 0 if options.small else missed


if __name__ == "__main__":
    sys.exit(main())
