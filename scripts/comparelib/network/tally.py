"""The common flags, and the report of known and unlisted differences."""

import argparse
import re
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from comparelib.known import Known


def add_common_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seed", type=int, default=0, help="the same seed gives the same Services")
    parser.add_argument("--start", type=int, default=0, help="the number of the first round")
    parser.add_argument(
        "--pods",
        type=int,
        choices=range(1, 1001),
        default=1000,
        metavar="N",
        help="in the largest Service; default 1000",
    )
    parser.add_argument("--source", type=Path, help="another checkout of Wherry to run")


class Tally:
    """Counts comparisons, and prints the first unlisted difference of each kind with its input."""

    def __init__(self, patterns: Path) -> None:
        self.compared = 0
        self._known = Known(patterns.read_text())
        self._listed = 0
        self._unlisted = 0
        self._kinds = Counter[str]()

    def add(self, lines: Iterable[str], *inputs: object) -> None:
        """Count one comparison, whose differences are `lines`."""
        found = list(lines)
        new = [line for line in found if not self._known.count(line)]
        self.compared += 1
        self._unlisted += bool(new)
        self._listed += bool(found and not new)
        for line in new:
            kind = re.sub(r"\d+", "N", line)
            self._kinds[kind] += 1
            if self._kinds[kind] == 1:
                print(line, *(str(each)[:1500] for each in inputs), sep="\n    ", flush=True)

    def finish(self, unit: str) -> int:
        """Print the report, and return the exit code."""
        print("", *self._known.report(unused=True), sep="\n")
        for kind, count in self._kinds.most_common():
            print(f"unlisted: {count:5} {kind}")
        print(
            f"{self.compared} {unit}: {self._listed} with known differences, "
            f"{self._unlisted} with unlisted ones"
        )
        return int(bool(self._unlisted))
