"""The long suites: the rows of `tests/suites.toml`, which also explains their fields."""

import json
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

TABLE: Final = "tests/suites.toml"
Schedule = Literal["release", "weekly"]


@dataclass(frozen=True, slots=True)
class Suite:
    name: str
    schedule: Schedule
    minutes: int
    guards: str
    is_estimate: bool = False
    files: Sequence[str] = ()
    repeats: Sequence[str] = ()
    command: Sequence[str] = ()


def load(root: Path) -> list[Suite]:
    table = tomllib.loads((root / TABLE).read_text(encoding="utf-8-sig"))
    schedules: tuple[Schedule, ...] = ("release", "weekly")
    return [
        Suite(name, schedule, **fields)
        for schedule in schedules
        for name, fields in table[schedule].items()
    ]


def suite_of(file: str, suites: Sequence[Suite]) -> Suite | None:
    """Return the suite with the longest prefix of the file's path."""
    matches = [
        (len(prefix), suite)
        for suite in suites
        for prefix in suite.files
        if file.startswith(f"tests/{prefix}")
    ]
    return max(matches, key=lambda match: match[0])[1] if matches else None


def files_by_suite(files: Sequence[str], suites: Sequence[Suite]) -> dict[str, list[str]]:
    owners = {file: suite_of(file, suites) for file in files}
    found = {}
    for suite in suites:
        repeated = tuple(f"tests/{prefix}" for prefix in suite.repeats)
        found[suite.name] = [f for f in files if owners[f] is suite or f.startswith(repeated)]
    return found


if __name__ == "__main__":  # for .github/workflows/long-suites.yml
    print(json.dumps([suite.name for suite in load(Path(__file__).parents[2])]))
