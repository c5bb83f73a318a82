"""A pytest plugin for the stages of `scripts/test`: it picks a part, and reports each result.

The reports are lines of JSON in a file, which the runner reads while the stage goes on.
"""

import json
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import pytest

from testlib import default_run
from testlib.default_run import Part, Row

_MAX_MESSAGE_LINES: Final = 10


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", type=Part, default=Part.ALL, help="default, rest or all")
    parser.addoption("--events", type=Path, help="append the number of tests and each result")


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Reporter(config.option.events))


@pytest.hookimpl(tryfirst=True)  # before -m has removed tests that a row names
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    part = config.option.part
    if part is Part.ALL:
        return
    rows = default_run.load(config.rootpath)
    by_file = defaultdict(list)
    for item in items:
        by_file[item.nodeid.partition("::")[0]].append(item)
    kept: list[pytest.Item] = []
    for file, its_items in by_file.items():
        its_rows = [row for row in rows if row.concerns_file(file)]
        _check_rows(file, its_rows, its_items)
        kept += [item for item in its_items if default_run.part_of(item.nodeid, its_rows) is part]
    items[:] = kept


def _check_rows(file: str, rows: Sequence[Row], items: Sequence[pytest.Item]) -> None:
    """Fail for a row whose test was renamed, which would otherwise leave its part unnoticed."""
    runnable = [item.nodeid for item in items if not item.get_closest_marker("release")]
    for row in rows:
        if row.path == file and not any(map(row.names_test, runnable)):
            problem = f"{default_run.TABLE} names {row.name}, but CI runs no such test"
            report = pytest.CollectReport(file, "failed", problem, None)
            items[0].ihook.pytest_collectreport(report=report)


class _Reporter:
    def __init__(self, file: Path) -> None:
        self._file = file.open("a", buffering=1)

    def pytest_unconfigure(self) -> None:
        self._file.close()

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._write(event="collected", count=len(session.items))

    def pytest_xdist_node_collection_finished(self, ids: Sequence[str]) -> None:
        self._write(event="collected", count=len(ids))

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._write(event="failed", test=report.nodeid, text=_message(report))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Report a failure before the test's clean-up, which takes a lab half a minute."""
        if report.failed:
            self._write(event="failed", test=report.nodeid, text=_message(report))
        elif report.skipped and isinstance(report.longrepr, tuple):
            reason = report.longrepr[2].removeprefix("Skipped: ")
            self._write(event="skipped", test=report.nodeid, text=reason)
        elif report.when == "call":
            self._write(event="passed", test=report.nodeid)

    def _write(self, **fields: object) -> None:
        self._file.write(json.dumps(fields) + "\n")


def _message(report: pytest.TestReport | pytest.CollectReport) -> str:
    crash = getattr(report.longrepr, "reprcrash", None)
    if crash is None:
        return "\n".join(report.longreprtext.splitlines()[-_MAX_MESSAGE_LINES:])
    return "\n".join(crash.message.splitlines()[:_MAX_MESSAGE_LINES])
