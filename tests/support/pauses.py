"""A pytest plugin: a check is repeated only after a measured pause of the machine.

Some promises are about time: writes resume within two seconds, no election happens. A machine
that stops for a second breaks them too, but "one of three tries" would also pass a product that
is broken in every second run. So a thread measures the machine during each attempt:

    for attempt in attempts(pause_s=1):
        took_s = measure()
        attempt.expect(took_s < 2, f"the answer took {took_s:.1f} s")

An unmet expectation fails the test, unless the machine paused for `pause_s` or more during that
attempt. Choose the shortest pause that could explain the failure. An exception or a plain
`assert` always fails. pytest's last lines list every repeat.
"""

import contextlib
import os
import tempfile
import threading
import time
from collections.abc import Generator, Iterator
from dataclasses import dataclass, field
from typing import Final

import pytest

MOST_ATTEMPTS: Final = 3
_TICK_S: Final = 0.1
_PROPERTY: Final = "repeated"
_repeats: list[str] = []
"""The repeats since pytest's last report."""


@dataclass(slots=True)
class Attempt:
    """One run of a check: its unmet expectations, and the machine's longest pause meanwhile."""

    unmet: list[str] = field(default_factory=list)
    pause_s: float = 0.0

    def expect(self, holds: bool, otherwise: str) -> None:
        """Like `assert`, for a condition that a pause of the machine could break."""
        if not holds:
            self.unmet.append(otherwise)


def attempts(*, pause_s: float) -> Iterator[Attempt]:
    """Yield one attempt, and another after each failure that a pause explains."""
    for number in range(1, MOST_ATTEMPTS + 1):
        with _measured() as attempt:
            yield attempt
        if not attempt.unmet:
            return
        told = f"{'; '.join(attempt.unmet)} (the machine's longest pause: {attempt.pause_s:.2f} s)"
        if attempt.pause_s < pause_s or number == MOST_ATTEMPTS:
            raise AssertionError(f"attempt {number}: {told}")
        _repeats.append(told)


@contextlib.contextmanager
def _measured() -> Iterator[Attempt]:
    """Measure how late a thread is that sleeps and syncs a file, as a member of the store does."""
    attempt = Attempt()
    over = threading.Event()

    def watch(file: int, woke: float) -> None:
        while True:
            ended = over.wait(_TICK_S)
            if not ended:
                os.pwrite(file, b".", 0)
                os.fdatasync(file)
            before = woke
            woke = time.perf_counter()
            attempt.pause_s = max(attempt.pause_s, woke - before - _TICK_S)
            if ended:
                return

    with tempfile.TemporaryFile() as file:
        arguments = (file.fileno(), time.perf_counter())
        watcher = threading.Thread(target=watch, args=arguments, daemon=True)
        watcher.start()
        try:
            yield attempt
        finally:
            over.set()
            watcher.join()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Put the repeats into the report, which xdist's workers send to their controller."""
    report = yield
    report.user_properties.extend((_PROPERTY, told) for told in _repeats)
    _repeats.clear()
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    for reports in terminalreporter.stats.values():
        for report in reports:
            for name, told in getattr(report, "user_properties", ()):
                if name == _PROPERTY:
                    terminalreporter.write_line(f"REPEATED {report.nodeid}: {told}", yellow=True)
