"""Which tests plain `scripts/test` runs: the rows of `tests/default-run.txt`.

The rest is `--all`'s.

A row names a folder, a file, a test or one of its parameter sets, and `*` stands for any text.
A row that begins with `!` leaves its tests out. Of the rows that name a test, the last decides.
"""

import enum
import functools
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

TABLE: Final = "tests/default-run.txt"


class Part(enum.Enum):
    """A part of the tests that CI runs."""

    DEFAULT = "default"
    REST = "rest"
    ALL = "all"


@dataclass(frozen=True)
class Row:
    """`name` is the beginning of pytest's node ids, such as `tests/unit/dns/test_a.py::test_b`."""

    name: str
    is_included: bool

    @functools.cached_property
    def path(self) -> str:
        return self.name.partition("::")[0]

    @functools.cached_property
    def _pattern(self) -> re.Pattern[str]:
        pattern = ".*".join(map(re.escape, self.name.split("*")))
        return re.compile(pattern + r"(?:$|/|::|\[)")

    def names_test(self, node_id: str) -> bool:
        return self._pattern.match(node_id) is not None

    def concerns_file(self, file: str) -> bool:
        return file == self.path or file.startswith(f"{self.path}/")


def parse(text: str) -> list[Row]:
    rows = []
    for line in text.splitlines():
        name = line.partition(" #")[0].strip()
        if name and not name.startswith("#"):
            below_tests = name.removeprefix("!").rstrip("/")
            rows.append(Row(f"tests/{below_tests}", is_included=not name.startswith("!")))
    return rows


def load(root: Path) -> list[Row]:
    return parse((root / TABLE).read_text(encoding="utf-8-sig"))


def part_of(node_id: str, rows: Sequence[Row]) -> Part:
    for row in reversed(rows):
        if row.names_test(node_id):
            return Part.DEFAULT if row.is_included else Part.REST
    return Part.REST


def files_with(part: Part, files: Sequence[str], rows: Sequence[Row]) -> list[str]:
    """Return the files that may have a test of this part, so that pytest imports no others."""
    if part is Part.ALL:
        return list(files)
    singled_out = {
        row.path for row in rows if "::" in row.name and row.is_included == (part is Part.DEFAULT)
    }
    return [file for file in files if file in singled_out or part_of(file, rows) is part]
