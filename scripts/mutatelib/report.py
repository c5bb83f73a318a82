"""Formats survivors and scores, and decides whether a run has failed."""

import tomllib
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from mutatelib.mutants import Mutant
from mutatelib.sample import CRITICAL_AREAS, critical_area
from mutatelib.trial import Verdict
from testlib.layout import package_of

EQUIVALENT_FILE: Final = "tests/equivalent-mutants.toml"
FLOOR_PERCENT: Final = 60
_MIN_SAMPLE: Final = 50
"""The score of fewer mutants says little, so the floor does not apply to it."""

Key = tuple[str, str]
"""The file and the name of a mutant."""


@dataclass(frozen=True)
class Score:
    """Counts of mutants. Equivalent ones are no part of the percentage."""

    caught: int
    survived: int
    equivalent: int

    @property
    def percent(self) -> float:
        judged = self.caught + self.survived
        return 100 * self.caught / judged if judged else 100


def read_equivalent(root: Path) -> set[Key]:
    """Return the mutants that are listed, with a reason, as changing nothing."""
    path = root / EQUIVALENT_FILE
    listed = tomllib.loads(path.read_text()) if path.exists() else {}
    return {(file, name) for file in listed for name, reason in listed[file].items() if reason}


def key_of(mutant: Mutant) -> Key:
    return (mutant.file, mutant.name)


def survivors(verdicts: Sequence[Verdict], equivalent: Collection[Key]) -> list[Verdict]:
    return [v for v in verdicts if not v.is_caught and key_of(v.mutant) not in equivalent]


def score(verdicts: Sequence[Verdict], equivalent: Collection[Key]) -> Score:
    caught = sum(verdict.is_caught for verdict in verdicts)
    survived = len(survivors(verdicts, equivalent))
    return Score(caught, survived, equivalent=len(verdicts) - caught - survived)


def format_survivor(verdict: Verdict, root: Path) -> str:
    mutant = verdict.mutant
    place = f"{mutant.file}:{mutant.line}"
    tests = f"tests/unit/{package_of(mutant.file)}"
    option = f" --tests {tests}" if (root / tests).is_dir() else ""
    return (
        f"SURVIVED {place} {mutant.name}\n"
        f"    {verdict.detail}\n"
        f"    replay: scripts/mutate {place}{option}"
    )


def format_scores(verdicts: Sequence[Verdict], equivalent: Collection[Key]) -> str:
    rows = {
        area or "other": [v for v in verdicts if critical_area(v.mutant.file) == area]
        for area in (*CRITICAL_AREAS, None)
    }
    rows["all"] = list(verdicts)
    lines = [f"{'AREA':<15}{'CAUGHT':>7}{'SURVIVED':>10}{'EQUIVALENT':>12}{'SCORE':>8}"]
    for area, of_area in rows.items():
        if of_area:
            row = score(of_area, equivalent)
            counts = f"{row.caught:>7}{row.survived:>10}{row.equivalent:>12}"
            lines.append(f"{area:<15}{counts}{row.percent:>6.1f} %")
    return "\n".join(lines)


def failures(verdicts: Sequence[Verdict], equivalent: Collection[Key]) -> list[str]:
    """Return a sentence for each reason why the run has failed."""
    found = []
    critical = [v for v in survivors(verdicts, equivalent) if critical_area(v.mutant.file)]
    if critical:
        places = dict.fromkeys(f"{v.mutant.file}:{v.mutant.line}" for v in critical)
        found.append(
            "Mutants of critical areas survived. Add a test for each, or list it with a reason "
            f"in {EQUIVALENT_FILE}:\n    " + "\n    ".join(places)
        )
    percent = score(verdicts, equivalent).percent
    if percent < FLOOR_PERCENT and len(verdicts) >= _MIN_SAMPLE:
        found.append(f"The score of {percent:.1f} % is below the floor of {FLOOR_PERCENT} %.")
    return found
