"""A pytest plugin: records each test's CPU time, with that of the processes that it starts.

Every process that runs tests is the child of a `reaper.py` of its own. What that reaper's
descendants use during a test is the test's cost. A shared cluster therefore costs its start to the
first test that asks for it, and its idling to the tests that follow.
"""

import os
import shlex
import sys
from collections.abc import Generator, Sequence
from contextlib import suppress
from pathlib import Path
from time import perf_counter, process_time
from typing import Any, Final

import pytest

from testlib import reaper

_TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")
_MAX_COUNTS: Final = 3  # what the last count misses is charged to a later test
_QUICK_S: Final = 0.1
"""After a test that was quicker, only this process is counted: to read `/proc` would cost more."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--costs", type=Path, help="append CPU and wall seconds of each test to a file"
    )
    parser.addoption("--nice", default="0", help="the weight of the workers' sessions")


def pytest_configure(config: pytest.Config) -> None:
    if hasattr(config, "workerinput") or not config.option.numprocesses:
        config.pluginmanager.register(_Meter(config.option.costs))


def pytest_xdist_setupnodes(config: pytest.Config, specs: Sequence[Any]) -> None:
    python = sys.executable
    for spec in specs:
        spec.python = shlex.join([python, "-IS", reaper.__file__, config.option.nice, python])


class _Meter:
    def __init__(self, file: Path) -> None:
        self._file = file
        self._reaper = os.getppid()
        self._began_s = perf_counter()
        self._counted_s = 0.0

    def pytest_collection_finish(self) -> None:
        self._record(
            "(start and collection)", _used_s(self._reaper), perf_counter() - self._began_s
        )

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        began_s = perf_counter()
        own_s = process_time()
        result = yield
        wall_s = perf_counter() - began_s
        cpu_s = process_time() - own_s
        if wall_s > _QUICK_S:
            cpu_s = max(cpu_s, _used_s(self._reaper) - self._counted_s)
        self._record(item.nodeid, cpu_s, wall_s)
        return result

    def _record(self, name: str, cpu_s: float, wall_s: float) -> None:
        self._counted_s += cpu_s
        with self._file.open("a") as file:
            file.write(f"{cpu_s:.3f}\t{wall_s:.3f}\t{name}\n")


def _used_s(ancestor: int) -> float:
    """Return the CPU time of a process and of its descendants, the ended ones included."""
    return _tree_ticks(str(ancestor)) / _TICKS_PER_S


def _tree_ticks(pid: str) -> int:
    """Return the clock ticks of a process tree, or 0 if the process has ended.

    A child that is reaped meanwhile moves its time to the parent, so the count is repeated.
    """
    with suppress(OSError):
        ticks = 0
        for _ in range(_MAX_COUNTS):
            own, reaped = _own_and_reaped_ticks(pid)
            ticks = own + reaped + sum(map(_tree_ticks, _children(pid)))
            if _own_and_reaped_ticks(pid)[1] == reaped:
                break
        return ticks
    return 0


def _own_and_reaped_ticks(pid: str) -> tuple[int, int]:
    fields = _read(f"/proc/{pid}/stat").rpartition(")")[2].split()  # `man 5 proc`
    utime, stime, cutime, cstime = map(int, fields[11:15])
    return utime + stime, cutime + cstime


def _children(pid: str) -> list[str]:
    children = []
    for thread in os.listdir(f"/proc/{pid}/task"):  # noqa: PTH208
        with suppress(OSError):  # the thread has ended
            children += _read(f"/proc/{pid}/task/{thread}/children").split()
    return children


def _read(path: str) -> str:
    """Read a small file. pathlib would take five times as long, after each of 13,000 tests."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return os.read(descriptor, 1 << 16).decode(errors="replace")
    finally:
        os.close(descriptor)
