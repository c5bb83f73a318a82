"""The sweep as a pytest plugin: the runs of one test, and its verdict.

pytest sees one run of each test. The others are rehearsals before it, each with fresh fixtures:

    --wherry-sweep   clean, clean, one for each fault; then pytest's run, clean, fails for them all
    --wherry-fault   clean, clean;                     then pytest's run, with the fault

So reports, JUnit files and xdist need to know nothing, and a replay fails like any other test.
"""

import math
import os
from collections.abc import Generator
from dataclasses import dataclass, field, replace
from typing import Any, Final

import pytest
from _pytest.runner import runtestprotocol

from wherry.api.errors import ConfigError
from wherry.client.clock import SystemClock
from wherry.testing.faults.controls import Channel, Injection, ask
from wherry.testing.faults.fault import Call, Effect, Fault, parse_effect, parse_fault
from wherry.testing.faults.plan import Outcome, complaints, plan, replay_line
from wherry.testing.faults.state import destroyed, end_state, varying

_FIXTURE: Final = "wherry_cluster"
_SUMMARY: Final = "wherry_sweep"
_CLEAN_RUNS: Final = 2
_SHOWN_LINES: Final = 10


@dataclass(slots=True)
class _Run:
    """One run. `outcome` stays None, and `failure` says why, if the test itself has failed."""

    fault: Fault | None = None
    cluster: Channel | None = None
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
                test.unsteady = run.failure
                return
            test.clean.append(run.outcome)
        faults = [] if self._replay else plan(test.clean, self._effects)
        terminal = item.config.pluginmanager.get_plugin("terminalreporter")
        for number, fault in enumerate(faults, 1):
            if terminal is not None and item.config.option.verbose > 0:
                terminal.write_line(f"{item.name} [{number}/{len(faults)}] {fault}")
                terminal.flush()
            test.faulty.append(_rehearse(item, test, fault))

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: Any) -> Generator[None, Any, Any]:
        """Arm the fault before any other fixture can start the operator."""
        cluster = yield
        run = self._test.current if self._test else None
        # Of fixtures that override each other, the innermost has the cluster itself.
        if fixturedef.argname == _FIXTURE and run is not None and run.cluster is None:
            run.cluster = cluster
            ask(cluster, "record", settle_s=self._settle_s, restarts=run.fault is not None)
            if run.fault is not None:
                run.injection = Injection(cluster, "", run.fault, 1)
        return cluster

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, None, None]:
        """Take the end state after the test's function, while the operator still runs."""
        yield
        if (test := self._test) is None:
            return
        run = test.current
        if run.cluster is None:
            pytest.fail(f"the sweep needs a new {_FIXTURE} for each run: give it no wider scope")
        run.outcome = self._finish(run.cluster, run, test.clean)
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
        clock = SystemClock()
        deadline = clock.monotonic() + self._timeout_s
        while complaints(clean, outcome := self._outcome(seen)):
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
            seen["rests"],
        )

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Leave the clean run's requests out of a report that is about the other runs."""
        report = yield
        run = self._test.current if self._test else None
        if run is not None and run.fault is None and run.outcome is not None:
            report.sections = [s for s in report.sections if not s[0].startswith("wherry: ")]
        return report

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
        if not report.passed and not run.failure:
            crash = getattr(report.longrepr, "reprcrash", None)
            run.failure = crash.message if crash else report.longreprtext
    item.user_properties[:] = properties
    item._report_sections.clear()  # noqa: SLF001  # or the output of every run is shown
    return run


def _judge(item: pytest.Item, test: _Test) -> None:
    """Note the summary, and fail if any run with a fault has."""
    states = [outcome.state for outcome in test.clean]
    file = os.path.relpath(item.path, item.config.invocation_params.dir)
    name = f"{file}::{item.nodeid.partition('::')[2]}"
    failures = []
    for run in test.faulty:
        lines = [f"the test failed: {line}" for line in run.failure.splitlines()[:1]]
        if run.outcome is not None:
            lines += complaints(test.clean, run.outcome)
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
    if not all(outcome.rests for outcome in test.clean):
        summary.append("the cluster never became quiet, so each run took wherry_sweep_timeout")
    item.user_properties.append((_SUMMARY, "\n  ".join(summary)))
    if failures:
        head = f"{len(failures)} of {len(test.faulty)} runs with a fault ended differently"
        pytest.fail("\n\n".join([head, *failures]), pytrace=False)
