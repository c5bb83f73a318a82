"""A pytest process that imports and collects once, and then forks for each run of some tests.

The command, the session and the fork of a run are three processes. The command never imports
the product, so it can start a session whose mutant is on from the first import.
"""

import contextlib
import os
import resource
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Final, Literal

import pytest

from mutatelib.mutants import Mutant
from mutatelib.switch import Switch, install_switch

_MAX_MEMORY_BYTES: Final = 4 << 30
"""A mutant may make a loop append for ever."""


class CollectionError(Exception):
    """pytest could not collect the tests; the message is the end of its output."""


@dataclass(frozen=True)
class Result:
    """The outcome of one test.

    Attributes:
        differed: The mutants whose condition would have had another value in this test.
    """

    test: str
    outcome: Literal["passed", "failed", "hung"]
    cpu_s: float = 0
    wall_s: float = 0
    differed: frozenset[int] = frozenset()


@dataclass(frozen=True)
class Session:
    """The command's end of a session.

    Attributes:
        tests: The ids of the collected tests.
        differed_at_import: The mutants that a fork cannot switch on in time.
        collection_s: How long the imports and the collection took.
    """

    tests: list[str]
    differed_at_import: frozenset[int]
    collection_s: float
    connection: Connection

    def run(self, limits_s: Mapping[str, float], active: int | None) -> Iterator[Result]:
        """Run these tests in one fork, each with its time limit, up to the first that fails."""
        self.connection.send((dict(limits_s), active))
        yield from iter(self.connection.recv, None)


@contextlib.contextmanager
def start_session(
    root: Path,
    paths: Sequence[str],
    mutants: Sequence[Mutant],
    *,
    active: int | None = None,
    limit_s: float = 600,
) -> Iterator[Session]:
    """Collect the tests below `paths`, with the mutant `active` switched on.

    Raises:
        CollectionError: the collection failed, took more than `limit_s` or found no test.
    """
    with tempfile.TemporaryDirectory(prefix="mutate-") as folder:
        log = Path(folder, "log")

        def serve(connection: Connection) -> None:
            _redirect_output(log)
            os.chdir(root)
            resource.setrlimit(resource.RLIMIT_DATA, (_MAX_MEMORY_BYTES, _MAX_MEMORY_BYTES))
            os.environ["HYPOTHESIS_STORAGE_DIRECTORY"] = f"{folder}/hypothesis"
            signal.signal(signal.SIGTERM, signal.default_int_handler)  # ends the running fork too
            options = ["-q", "-s", "--tb=native", "-pno:cacheprovider", f"--basetemp={folder}/t"]
            plugin = _Server(connection, install_switch(root, mutants, active))
            pytest.main([*options, *paths], plugins=[plugin])

        started = time.perf_counter()
        with _fork(serve, stop_with=signal.SIGTERM) as connection:
            try:
                if not connection.poll(limit_s):
                    raise CollectionError(f"no answer within {limit_s:.0f} s")
                tests, differed = connection.recv()
            except EOFError:
                raise CollectionError(log.read_text()[-3000:]) from None
            yield Session(tests, differed, time.perf_counter() - started, connection)


class _Server:
    """The pytest plugin that replaces the loop over the tests."""

    def __init__(self, connection: Connection, switch: Switch) -> None:
        self._connection = connection
        self._switch = switch
        self._has_failed = False

    def pytest_sessionstart(self) -> None:
        """Give each run the same examples, and spend no time on shrinking one that fails."""
        if "hypothesis" not in sys.modules:  # tests/conftest.py imports it, and sets it up
            return
        from hypothesis import Phase, settings

        phases = (Phase.explicit, Phase.generate)
        settings.register_profile("mutate", settings(), derandomize=True, phases=phases)
        settings.load_profile("mutate")

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed or not session.items:
            return True
        items = {item.nodeid: item for item in session.items}
        self._connection.send((list(items), frozenset(self._switch.differed)))
        while True:
            limits_s, self._switch.active = self._connection.recv()
            for result in self._supervise([items[test] for test in limits_s], limits_s):
                self._connection.send(result)
            self._connection.send(None)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._has_failed |= report.failed

    def _supervise(self, items: list[pytest.Item], limits_s: dict[str, float]) -> Iterator[Result]:
        with _fork(lambda pipe: self._run(items, pipe), stop_with=signal.SIGKILL) as connection:
            for test, limit_s in limits_s.items():
                try:
                    result = connection.recv() if connection.poll(limit_s) else Result(test, "hung")
                except EOFError:
                    result = Result(test, "failed")
                yield result
                if result.outcome != "passed":
                    return

    def _run(self, items: list[pytest.Item], connection: Connection) -> None:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        for item, following in zip(items, [*items[1:], None], strict=False):
            self._switch.differed.clear()
            cpu_start = time.process_time()
            wall_start = time.perf_counter()
            item.ihook.pytest_runtest_protocol(item=item, nextitem=following)
            result = Result(
                item.nodeid,
                "failed" if self._has_failed else "passed",
                cpu_s=time.process_time() - cpu_start,
                wall_s=time.perf_counter() - wall_start,
                differed=frozenset(self._switch.differed),
            )
            connection.send(result)
            if self._has_failed:
                return


@contextlib.contextmanager
def _fork(work: Callable[[Connection], None], stop_with: signal.Signals) -> Iterator[Connection]:
    """Run `work` in a process group of its own, which is signalled at the end of the block."""
    ours, theirs = Pipe()
    pid = os.fork()
    if pid == 0:
        try:
            os.setpgid(0, 0)
            ours.close()
            work(theirs)
        except Exception:  # noqa: BLE001  the parent only sees the pipe close
            traceback.print_exc()
        finally:
            os._exit(0)
    os.setpgid(pid, pid)  # in both processes, since either may run first
    theirs.close()
    try:
        yield ours
    finally:
        os.killpg(pid, stop_with)
        ours.close()
        os.waitpid(pid, 0)


def _redirect_output(log: Path) -> None:
    with Path(os.devnull).open() as nothing, log.open("a") as output:
        os.dup2(nothing.fileno(), 0)
        os.dup2(output.fileno(), 1)
        os.dup2(output.fileno(), 2)
