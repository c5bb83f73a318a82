"""Which release suite has passed on which code. The record lies outside the repository.

Each suite has a file of its own, which is replaced in one step, so a run may be killed at any time.
"""

import enum
import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from testlib import changes
from testlib.imports import Graph
from testlib.layout import UsageError, package_of
from testlib.suites import Suite, suite_of


@dataclass(frozen=True, slots=True)
class Run:
    """A suite's last run. `tree` is git's id of the files, the uncommitted ones included."""

    revision: str
    tree: str
    passed: bool
    wall_s: float
    verdict: str


class State(enum.Enum):
    PASSED = "passed"
    OLDER = "older"  # the code has changed since, but no change touches the suite
    TOUCHED = "touched"
    FAILED = "failed"
    MISSING = "missing"


def folder() -> Path:
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    return Path(state, "wherry", "release")


def save(suite: Suite, run: Run) -> None:
    folder().mkdir(parents=True, exist_ok=True)
    new = folder() / f"{suite.name}.{os.getpid()}.new"
    new.write_text(json.dumps(asdict(run)))
    new.replace(folder() / f"{suite.name}.json")


def load(suite: Suite) -> Run | None:
    """Return the suite's last run, or None if there is no readable record of one."""
    try:
        return Run(**json.loads((folder() / f"{suite.name}.json").read_text()))
    except (OSError, ValueError, TypeError):
        return None


class Judge:
    """Compares recorded runs with the code of the checkout, which is `tree`."""

    def __init__(
        self, root: Path, tree: str, files: Sequence[str], texts: Mapping[str, str]
    ) -> None:
        self._root, self._tree, self._files, self._texts = root, tree, files, texts
        self._since: dict[str, tuple[list[str], set[Suite | None]]] = {}

    def state(self, suite: Suite, run: Run | None) -> State:
        if run is None:
            return State.MISSING
        if not run.passed:
            return State.FAILED
        if run.tree == self._tree:
            return State.PASSED
        if run.tree not in self._since:
            try:
                changed = changes.between(self._root, run.tree, self._tree)
            except UsageError:  # the run was of code that this clone does not have
                return State.MISSING
            touched = changes.touched(changed, self._files, self._texts)
            self._since[run.tree] = changed, {suite_of(file) for file in touched}
        changed, suites = self._since[run.tree]
        if suite in suites or (suite.command and self._touches_soak(suite, changed)):
            return State.TOUCHED
        return State.OLDER

    def _touches_soak(self, suite: Suite, changed: Sequence[str]) -> bool:
        source = [path for path in changed if not path.startswith("tests/")]
        if any(package_of(path) in suite.packages for path in source):
            return True
        return f"tests/support/soak/{suite.command[1]}.py" in Graph(self._texts).reaching(changed)
