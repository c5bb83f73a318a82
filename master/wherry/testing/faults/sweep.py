"""The sweep as a pytest plugin: the runs of one test, and its verdict.

pytest sees one run of each test. The others are rehearsals before it, each with fresh fixtures:

    --wherry-sweep   clean, clean, one for each fault; then pytest's run, clean, fails for them all
    --wherry-fault   clean, clean;                     then pytest's run, with the fault

So reports, JUnit files and xdist need to know nothing, and a replay fails like any other test.
"""

import math
from collections.abc import Generator
from dataclasses import dataclass, field, replace
from typing import Any, Final

import pytest
from _pytest.runner import runtestprotocol

from wherry.api.errors import ConfigError
from wherry.client.clock import SystemClock
from wherry.testing.faults.controls import Channel, Injection, ask
from wherry.testing.faults.fault import Call, Effect, Fault, parse_effect, parse_fault
from wherry.testing.faults.plan import Outcome, plan, replay_line
from wherry.testing.faults.state import destroyed, differences, end_state, varying

_FIXTURE: Final = "wherry_cluster"
_SUMMARY: Final = "wherry_sweep"
_CLEAN_RUNS: Final = 2
_SHOWN_LINES: Final = 10


@dataclass(slots=True)
class _Run:
    """One run. `outcome` stays None, and `failure` says why, if the test itself has failed."""

    fault: Fault | None = None
    injection: Injection | None = None
    outcome: Outcome | None = None
    failure: str = ""


@dataclass(slots=True)
class _Test:
    """The runs of the test that is being swept; `current` is pytest's own unless `rehearsing`."""

    current: _Run = field(default_factory=_Run)
    rehearsing: bool = True
    clean: list[Outcome] = field(default_factory=list)
    faulty: list[_Run] = field(default_factory=list)
    unsteady: str = ""


class Sweep:
    """See the module."""

    def __init__(self, config: pytest.Config) -> None:
        only, replay = config.option.wherry_sweep_only, config.option.wherry_fault
        try:
            names = list(Effect) if only is None else only.split(",")
            self._effects = [parse_effect(name.strip()) for name in names]
            self._replay = None if replay is None else parse_fault(replay)
        except ConfigError as error:
            raise pytest.UsageError(str(error)) from error
        self._settle_s = _seconds(config, "wherry_sweep_settle")
        self._timeout_s = _seconds(config, "wherry_sweep_timeout")
        self._ignored: list[str] = config.getini("wherry_sweep_ignore")
        for line in self._ignored:
            if len(line.split()) < 2:
                raise pytest.UsageError(
                    f"wherry_sweep_ignore: {line!r} is not like 'configmaps data.started'"
                )
        self._test: _Test | None = None
        self._summaries: list[str] = []

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        """Rehearse a test before pytest runs it."""
        if _FIXTURE not in getattr(item, "fixturenames", ()):
            return (yield)
        self._test = test = _Test()
        try:
            self._rehearse_all(item, test)
            test.rehearsing, test.current = False, _Run(None if test.unsteady else self._replay)
            return (yield)
        finally:
            self._test = None

    def _rehearse_all(self, item: pytest.Item, test: _Test) -> None:
        for _ in range(_CLEAN_RUNS):
            run = _rehearse(item, test, None)
            if run.outcome is None or run.failure:
                test.unsteady = run.failure or "it was skipped"
                return
            test.clean.append(run.outcome)
        if self._replay is None:
            test.faulty = [_rehearse(item, test, f) for f in plan(test.clean, self._effects)]

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: Any) -> Generator[None, Any, Any]:
        """Arm the fault before any other fixture can start the operator."""
        cluster = yield
        if fixturedef.argname == _FIXTURE and self._test is not None:
            run = self._test.current
            restarts = run.fault is not None
            # A fixture that overrides this one has the same name and the same cluster.
            is_first = ask(cluster, "record", settle_s=self._settle_s, restarts=restarts)
            if is_first and run.fault is not None:
                run.injection = Injection(cluster, "", run.fault, 1)
        return cluster

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, None, None]:
        """Take the end state after the test's function, while the operator still runs."""
        yield
        if (test := self._test) is None or not isinstance(item, pytest.Function):
            return
        run = test.current
        run.outcome = self._finish(item.funcargs[_FIXTURE], run, test.clean)  # type: ignore[arg-type]
        if test.rehearsing:
            return
        if test.unsteady:
            pytest.fail(f"the test does not always pass without a fault: {test.unsteady}")
        if run.fault is None:
            test.clean.append(run.outcome)
        else:
            test.faulty.append(run)
        _judge(item, test)

    def _finish(self, cluster: Channel, run: _Run, clean: list[Outcome]) -> Outcome:
        """Wait until the end state is the expected one, or the time is over."""
        seen = ask(cluster, "settle", timeout_s=self._timeout_s)
        if run.fault is None or run.injection is None:
            return self._outcome(seen)
        before, reached = seen, run.injection.count > 0
        travels = run.fault.effect is Effect.STALE_READ
        if travels:
            reached = ask(cluster, "travel", number=run.injection.number, timeout_s=self._timeout_s)
            seen = ask(cluster, "settle", timeout_s=self._timeout_s)
        clock, states = SystemClock(), [each.state for each in clean]
        deadline = clock.monotonic() + self._timeout_s
        while differences(states, (outcome := self._outcome(seen)).state):
            if clock.monotonic() > deadline:
                break
            seen = ask(cluster, "settle", timeout_s=self._timeout_s)
        if not travels:
            return replace(outcome, reached=run.injection.count > 0)
        later = outcome.writes[len(before["writes"]) :]
        lost = destroyed(before["objects"], seen["objects"], later, self._ignored)
        return replace(outcome, reached=reached, destroyed=tuple(lost))

    def _outcome(self, seen: dict[str, Any]) -> Outcome:
        return Outcome(
            end_state(seen["objects"], self._ignored),
            tuple(Call(*fields) for fields in seen["writes"]),
            frozenset(seen["watched"]),
            seen["reads_cache"],
        )

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Collect the summaries, which reach xdist's controller inside the reports."""
        if report.when == "call":
            texts = (text for name, text in report.user_properties if name == _SUMMARY)
            self._summaries += [f"{report.nodeid}: {text}" for text in texts]

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        """Say what was tried: a sweep that tried nothing passes too."""
        terminalreporter.section("wherry sweep")
        for line in self._summaries or [f"no test that uses {_FIXTURE} ran to its end"]:
            terminalreporter.write_line(line)


def _seconds(config: pytest.Config, name: str) -> float:
    text = config.getini(name)
    try:
        seconds = float(text)
    except (TypeError, ValueError):
        seconds = 0.0
    if not 0 < seconds < math.inf:
        raise pytest.UsageError(f"{name} must be a positive number of seconds, not {text!r}")
    return seconds


def _rehearse(item: pytest.Item, test: _Test, fault: Fault | None) -> _Run:
    """Run the test unseen. With its parent as the next item, only its own fixtures are torn down."""
    test.current = run = _Run(fault)
    properties = list(item.user_properties)
    for report in runtestprotocol(item, log=False, nextitem=item.parent):  # type: ignore[arg-type]
        if report.failed and not run.failure:
            crash = getattr(report.longrepr, "reprcrash", None)
            run.failure = crash.message if crash else report.longreprtext
    item.user_properties[:] = properties
    item._report_sections.clear()  # noqa: SLF001  # or the output of every run is shown
    return run


def _judge(item: pytest.Item, test: _Test) -> None:
    """Note the summary, and fail if any run with a fault has."""
    states = [outcome.state for outcome in test.clean]
    name = item.config.cwd_relative_nodeid(item.nodeid)
    failures = []
    for run in test.faulty:
        lines = [f"the test failed: {line}" for line in run.failure.splitlines()[:1]]
        if run.outcome is not None:
            lines += [f"the operator deleted {key}" for key in run.outcome.destroyed]
            lines += differences(states, run.outcome.state)
        if len(lines) > _SHOWN_LINES:
            lines[_SHOWN_LINES:] = [f"and {len(lines) - _SHOWN_LINES} more differences"]
        if lines and run.fault is not None:
            replay = f"replay: {replay_line(name, run.fault)}"
            failures.append("\n  ".join([str(run.fault), *lines, replay]))
    missed = [run.fault for run in test.faulty if run.outcome and not run.outcome.reached]
    summary = [
        f"writes: {len(test.clean[0].writes)}, runs with a fault: {len(test.faulty)}, "
        f"failed: {len(failures)}",
        *(f"did not happen: {fault}" for fault in missed),
        *(f"differs between clean runs: {each}" for each in varying(states)),
    ]
    item.user_properties.append((_SUMMARY, "\n  ".join(summary)))
    if failures:
        head = f"{len(failures)} of {len(test.faulty)} runs with a fault ended differently"
        pytest.fail("\n\n".join([head, *failures]), pytrace=False)
