"""Which mutants `scripts/mutate` finds and samples, and when a run has failed."""

from collections import Counter

import pytest

from mutatelib import report
from mutatelib.mutants import find_mutants
from mutatelib.sample import CRITICAL_AREAS, critical_area, sample
from mutatelib.trial import Verdict
from support import ROOT


def names(source):
    return [each.name.removeprefix("module: ") for each in find_mutants("a.py", source)]


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("if not a: pass", ["`not a` is always true", "`not a` is always false"]),
        ("[a for a in b if c]", ["`c` is always true", "`c` is always false"]),
        ("x = a and b", ["`a` is always true", "`b` is always true"]),
        (
            "x = a < 1",
            ["`a < 1` is always true", "`a < 1` is always false", "`a < 1` has its boundary moved"],
        ),
        ("x = labels or {}", []),
        ("while True: assert a < 1", []),
        ("if sys.version_info >= (3, 14): pass", []),
    ],
)
def test_conditions_are_forced_and_boundaries_are_moved(source, expected):
    assert names(source) == expected


def test_names_are_unique_and_survive_moved_lines():
    source = "def f():\n    if a: pass\n    if a: pass\n"
    assert len(set(names(source))) == 4
    assert names("\n\n" + source) == names(source)


def mutants_in(file, count):
    return find_mutants(file, "".join(f"if a{n}: pass\n" for n in range(count // 2)))


def test_sample_is_repeatable_and_has_ten_mutants_of_each_critical_area():
    mutants = mutants_in("master/wherry/dns/a.py", 1000)
    for paths in CRITICAL_AREAS.values():
        mutants += mutants_in(f"{paths[0]}a.py", 12)
    chosen = sample(mutants, seed=1, count=60)
    areas = Counter(critical_area(each.file) for each in chosen)

    assert len(chosen) == 60
    assert min(areas[area] for area in CRITICAL_AREAS) >= 10
    assert chosen == sample(mutants, seed=1, count=60) != sample(mutants, seed=2, count=60)


def test_paths_of_the_critical_areas_exist():
    paths = [path for area in CRITICAL_AREAS.values() for path in area]
    assert [path for path in paths if not (ROOT / path).exists()] == []


@pytest.mark.parametrize(
    ("caught", "fails"), [(report.FLOOR_PERCENT, False), (report.FLOOR_PERCENT - 1, True)]
)
def test_run_fails_below_the_floor(caught, fails):
    mutants = mutants_in("master/wherry/dns/a.py", 100)
    verdicts = [Verdict(each, index < caught, "") for index, each in enumerate(mutants)]
    assert bool(report.failures(verdicts, equivalent=())) == fails
