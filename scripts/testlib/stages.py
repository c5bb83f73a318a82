"""Runs test files in stages. A stage is one pytest, and all stages run side by side.

Tests with processes wait much and have deadlines. Too few at once leave the cores idle, and too
many starve each other, so their number is bounded by the cores. The tests in one process never
wait. They have the lowest weight, and use what the others leave.
"""

import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from testlib import reaper
from testlib.layout import ROOT, markers_of, tier_of

COSTS: Final = ROOT / "out" / "test-costs.tsv"
_MAX_CORES: Final = 8
_NO_TESTS: Final = 5
"""pytest's exit code if every test of the files is marked `release`."""
_NOTABLE: Final = re.compile(r"^(?:FAILED|ERROR|REPEATED|SKIPPED|MISSING) .*", re.MULTILINE)
_FIRST: Final = ("netns/machine/", "netns/", "clients/", "integration/testing/")
"""Folders with long files start first, or one worker would end long after the others."""


@dataclass(frozen=True, slots=True)
class Stage:
    """At a `nice` of -3, a worker weighs twice as much as one process of its cluster."""

    name: str
    workers: int
    nice: int
    files: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Result:
    """How a stage has ended; `verdict` is pytest's last line."""

    name: str
    passed: bool
    verdict: str
    notable: list[str]
    wall_s: float
    cpu_s: float


def plan(files: Sequence[str], cores: int) -> list[Stage]:
    """Give each file to exactly one stage."""
    cores = min(cores, _MAX_CORES)
    lab, containerd, processes, alone = [], [], [], []
    for file in sorted(files, key=_turn):
        if tier_of(file) in ("cluster", "vm"):
            lab.append(file)
        elif tier_of(file) in ("unit", "arch"):
            alone.append(file)
        elif "containerd" in markers_of(file):
            containerd.append(file)
        else:
            processes.append(file)
    free_cores = max(cores // 2, 1) if lab or len(processes) > cores else cores
    stages = [
        Stage("the lab", 1, 0, tuple(lab)),
        Stage("processes and hosts", 2 * cores, -3, tuple(processes)),
        Stage("one agent on containerd", 1, -3, tuple(containerd)),
        Stage("tests in one process", free_cores, 2, tuple(alone)),
    ]
    return [stage for stage in stages if stage.files]


def _turn(file: str) -> tuple[int, str]:
    ranks = [rank for rank, folder in enumerate(_FIRST) if file.startswith(f"tests/{folder}")]
    return min(ranks, default=len(_FIRST)), Path(file).name


def _command(stage: Stage, *, release: bool, exit_first: bool) -> list[str]:
    command = [sys.executable, "-m", "pytest", "-q", "-m", "" if release else "not release"]
    command += ["-p", "testlib.costs", f"--costs={COSTS}", f"--nice={stage.nice}"]
    if exit_first:
        command.append("-x")
    if (workers := min(stage.workers, len(stage.files))) > 1:
        # A file stays on one worker, so that its fixtures are made once.
        command += ["-n", str(workers), "--dist=loadfile", "--no-loadscope-reorder"]
    return [*command, *stage.files]


def run_files(files: Sequence[str], *, release: bool, exit_first: bool) -> list[Result]:
    """Run the tests of these files, and print each stage's output when the stage has ended."""
    stages = plan(files, len(os.sched_getaffinity(0)))
    jobs = [
        (stage.name, stage.nice, _command(stage, release=release, exit_first=exit_first))
        for stage in stages
    ]
    return run(jobs, exit_first=exit_first)


def run(jobs: Sequence[tuple[str, int, Sequence[str]]], *, exit_first: bool) -> list[Result]:
    """Run commands, each with its name and nice value. Ctrl-C lets them clean up."""
    began_s, results = time.perf_counter(), []
    with tempfile.TemporaryDirectory() as scratch:
        running = {}
        try:
            for name, nice, command in jobs:
                with Path(scratch, name).open("wb") as log:
                    argv = [sys.executable, "-IS", reaper.__file__, str(nice), *command]
                    process = subprocess.Popen(
                        argv, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=log, stderr=log
                    )
                running[process.pid] = name, process
            while running:
                pid, status, used = os.wait4(-1, 0)
                name, process = running.pop(pid)
                process.returncode = os.waitstatus_to_exitcode(status)
                output = Path(scratch, name).read_text(errors="replace").rstrip()
                print(f"\n== {name}\n{output}", flush=True)
                result = Result(
                    name=name,
                    passed=process.returncode in (0, _NO_TESTS),
                    verdict=output.rpartition("\n")[2],
                    notable=_NOTABLE.findall(output),
                    wall_s=time.perf_counter() - began_s,
                    cpu_s=used.ru_utime + used.ru_stime,
                )
                results.append(result)
                if exit_first and not result.passed:
                    break
        finally:
            for _, process in running.values():
                process.terminate()
            for name, process in running.values():
                process.wait()
                lines = Path(scratch, name).read_text(errors="replace").splitlines()
                print(f"\n== {name}: stopped", *lines[-30:], sep="\n", flush=True)
    return results


def summary(results: Sequence[Result]) -> str:
    lines = ["\n== summary"]
    for result in results:
        lines += [f"{result.name}: {result.verdict}", *result.notable]
    lines.append(f"\n{'wall':>7} {'CPU':>7}")
    lines += [f"{each.wall_s:5.0f} s {each.cpu_s:5.0f} s  {each.name}" for each in results]
    return "\n".join(lines)


def most_expensive(count: int) -> str:
    """Sort the file of costs by CPU time, and return its first lines."""
    rows = [line.split("\t", 2) for line in COSTS.read_text().splitlines()]
    rows.sort(key=lambda row: -float(row[0]))
    COSTS.write_text("".join("\t".join(row) + "\n" for row in rows))
    lines = [
        f"{float(wall):5.0f} s {float(cpu):5.0f} s  {name}" for cpu, wall, name in rows[:count]
    ]
    return "\n".join([f"\nThe most expensive tests ({COSTS.relative_to(ROOT)} has all):", *lines])
