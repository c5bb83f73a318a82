"""Runs test files in stages. A stage is one pytest, and they run side by side:

    lab ----------------------> busy processes ------------------------>
    clients --------------->
    processes ---------------------------------->
    unit, a part for each core ---------------------------------------->

The lab needs a core, and its load and heartbeats go on while it waits for one. Beside four busy
clusters it took three times as long and a third more CPU time, so those start when it has ended.
"processes" has the tests that mostly wait, and the few of the default run. The tests in one
process never wait: they have the lowest weight, and use what the others leave. Their parts are
equal and start together, so that no core is idle at the end.
"""

import os
import re
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from testlib import default_run, summary
from testlib.default_run import Part
from testlib.layout import ROOT, tier_of
from testlib.runner import Result, Runner, Stage

PYTEST: Final = (sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider")
"""Stages and runs would overwrite each other's cache, and a user cannot write root's."""
_MAX_CORES: Final = 8
_LAB: Final = "lab"
_WAITING: Final = re.compile(
    r"/containerd/|integration/.*/test_(rotation|testing_sweep|grpc_failover|acme|out_of_space"
    r"|testkit_any_language|apiserver_(command|certificates))\.py"
)
"""Files that wait for timers, and use less than a fifth of a core."""
_LONG: Final = re.compile(
    r"test_(masters|testing_sweep|rotation|dashboard\w*|agent_containerd_\w*faults|store_links"
    r"|why_questions|world|without_linux|up_accidents|testkit_\w+|testing_faults)\.py"
)
"""Files that take long start first, or one worker would end long after the others."""


def without_vms(files: Sequence[str]) -> list[str]:
    return [file for file in files if tier_of(file) != "vm"]


def plan(files: Sequence[str], cores: int, part: Part, *, exit_first: bool) -> list[Stage]:
    """Give each file to exactly one stage."""
    cores = min(cores, _MAX_CORES)
    flags = ["-m", "not release", f"--part={part.value}", "--continue-on-collection-errors"]
    if exit_first:
        flags.append("-x")
    lab = []
    clients = []
    waiting = []
    processes = []
    alone = []
    for file in sorted(files, key=lambda each: (not _LONG.search(each), Path(each).name)):
        if tier_of(file) == "cluster":
            lab.append(file)
        elif tier_of(file) in ("unit", "arch"):
            alone.append(file)
        elif tier_of(file) == "clients":
            clients.append(file)
        elif part is Part.DEFAULT or _WAITING.search(file):
            waiting.append(file)
        else:
            processes.append(file)
    after_lab = _LAB if lab else ""
    rows = [
        (_LAB, lab, 1, -3, ""),
        ("clients", clients, 1, 0, ""),
        ("processes", waiting, cores, -3, ""),
        ("busy processes", processes, 2 * cores, -3, after_lab),
    ]
    # Workers of xdist would each collect all of these 13,000 tests, which takes 15 s.
    for number in range(cores):
        rows.append((f"unit {number + 1}", alone[number::cores], 1, 10, ""))
    return [
        Stage(name, _pytest(its_files, workers, flags), nice=nice, after=after)
        for name, its_files, workers, nice, after in rows
        if its_files
    ]


def _pytest(files: Sequence[str], workers: int, flags: Sequence[str]) -> list[str]:
    command = [*PYTEST, *flags]
    workers = min(workers, len(files))
    if workers > 1:  # a file stays on one worker, so that its fixtures are made once
        command += ["-n", str(workers), "--dist=loadfile", "--no-loadscope-reorder"]
    return [*command, *files]


def run_files(files: Sequence[str], part: Part, *, exit_first: bool) -> list[Result]:
    """Run a part of these files' tests, and print the summary."""
    files = default_run.files_with(part, files, default_run.load(ROOT))
    stages = plan(files, len(os.sched_getaffinity(0)), part, exit_first=exit_first)
    print(f"Running {len(files)} test files in stages: {', '.join(each.name for each in stages)}")
    sys.stdout.flush()
    began_s = time.perf_counter()
    results: list[Result] = []
    with Runner() as runner:
        for stage in stages:
            if not stage.after:
                runner.start(stage)
        while runner.is_busy:
            results.append(runner.wait())
            if exit_first and not results[-1].passed:
                break
            for stage in stages:
                if stage.after == results[-1].name:
                    runner.start(stage)
    summary.print_summary(results, time.perf_counter() - began_s)
    return results
