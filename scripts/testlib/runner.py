"""Runs stages side by side, each below a reaper, and prints their progress."""

import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self

from testlib import reaper
from testlib.budgets import Cost, parse_costs
from testlib.layout import ROOT
from testlib.progress import Tally, clock, progress_line

PROGRESS_INTERVAL_S: Final = 20.0
_POLL_S: Final = 0.25
_NO_TESTS: Final = 5
"""pytest's exit code if every test of the files belongs to another size of run."""
_PYTEST_DOTS: Final = re.compile(r"^[.sFEx]+ +\[ *\d+%\]\n", re.MULTILINE)
_NOTABLE: Final = re.compile(r"^(?:FAILED|ERROR|REPEATED|MISSING) .*", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Stage:
    """A command. If it is pytest, the runner adds the plugins that report progress and costs.

    At a `nice` of -3, a worker weighs twice as much as one process of its cluster. `after` names
    the stage that must have ended first, if there is one.
    """

    name: str
    command: Sequence[str]
    is_pytest: bool = True
    nice: int = 0
    after: str = ""
    environment: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Result:
    """How a stage has ended; `verdict` is the last line of its output."""

    name: str
    passed: bool
    verdict: str
    notable: list[str]
    tally: Tally
    costs: list[Cost]
    wall_s: float
    cpu_s: float


class Runner:
    """Leaving its `with` block interrupts the stages that still run, and lets them clean up."""

    def __init__(self) -> None:
        self._running: list[_Running] = []
        self._began_s = time.perf_counter()
        self._printed_s = self._began_s

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for each in self._running:
            each.process.terminate()
        for each in self._running:
            self._say(f"{each.stage.name}: stopped; waiting for its clean-up")
            each.process.wait()
            each.close()  # its last output has failures that the interrupt has caused

    @property
    def is_busy(self) -> bool:
        return bool(self._running)

    def start(self, stage: Stage, cores: Sequence[int] = ()) -> None:
        """Start a stage; with `cores`, it and all its processes run only on these."""
        self._running.append(_Running(stage, cores))

    def wait(self) -> Result:
        """Wait until a stage ends. Print failures as they happen, and the progress now and then."""
        while True:
            for each in self._running:
                result = each.poll()
                if result is not None:
                    self._running.remove(each)
                    if not result.passed:
                        output = _PYTEST_DOTS.sub("", each.output())
                        print(f"\n== {result.name}\n{output}\n", flush=True)
                    each.close()
                    self._say(f"{result.name}: {result.verdict}")
                    return result
            now_s = time.perf_counter()
            if now_s - self._printed_s >= PROGRESS_INTERVAL_S:
                states = {each.stage.name: each.describe() for each in self._running}
                print(progress_line(now_s - self._began_s, states), flush=True)
                self._printed_s = now_s
            time.sleep(_POLL_S)

    def _say(self, text: str) -> None:
        print(f"{clock(time.perf_counter() - self._began_s)}  {text}", flush=True)


class _Running:
    """A stage's process. Its files are in a folder of its own, so two runs share none."""

    def __init__(self, stage: Stage, cores: Sequence[int]) -> None:
        self.stage = stage
        self._began_s = time.perf_counter()
        self._tally = Tally()
        self._folder = tempfile.TemporaryDirectory(prefix="wherry-stage-")
        self._log = Path(self._folder.name, "log")
        self._costs = Path(self._folder.name, "costs")
        self._events = Path(self._folder.name, "events")
        self._events_read_bytes = 0
        self._costs.touch()
        self._events.touch()
        argv = [sys.executable, "-IS", reaper.__file__, str(stage.nice), *stage.command]
        if stage.is_pytest:
            argv += ["-p", "testlib.costs", f"--costs={self._costs}", f"--nice={stage.nice}"]
            argv += ["-p", "testlib.stage_plugin", f"--events={self._events}"]
        if cores:
            argv = ["taskset", "--cpu-list", ",".join(map(str, cores)), *argv]
        with self._log.open("a") as log:
            self.process = subprocess.Popen(
                argv,
                cwd=ROOT,
                env=os.environ | dict(stage.environment),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def poll(self) -> Result | None:
        """Print new failures, and return the result if the stage has ended."""
        pid, status, used = os.wait4(self.process.pid, os.WNOHANG)
        self._read_events()
        if pid == 0:
            return None
        code = os.waitstatus_to_exitcode(status)
        self.process.returncode = code
        output = self.output()
        return Result(
            name=self.stage.name,
            passed=code == 0 or (self.stage.is_pytest and code == _NO_TESTS),
            verdict=output.rpartition("\n")[2],
            notable=_NOTABLE.findall(output),
            tally=self._tally,
            costs=parse_costs(self._costs.read_text()),
            wall_s=time.perf_counter() - self._began_s,
            cpu_s=used.ru_utime + used.ru_stime,
        )

    def _read_events(self) -> None:
        with self._events.open("rb") as file:
            file.seek(self._events_read_bytes)
            *lines, _unfinished = file.read().split(b"\n")
        for line in lines:
            self._events_read_bytes += len(line) + 1
            if failure := self._tally.add(line.decode()):
                print(failure, flush=True)

    def describe(self) -> str:
        if self.stage.is_pytest:
            return self._tally.describe()
        return self.output().rpartition("\n")[2][:60] or "running"

    def output(self) -> str:
        return self._log.read_text(errors="replace").rstrip()

    def close(self) -> None:
        self._folder.cleanup()
