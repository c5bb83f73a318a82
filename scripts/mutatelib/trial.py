"""Runs the tests once without a mutant, and then for each mutant those that can notice it.

A test can notice a mutant only if the condition had, in that test, another value than the mutant
gives it. Two things carry a value from one test to others: fixtures and caches, so the other tests
of the same files run afterwards; and imports, so a mutant that differs there gets a new session.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from mutatelib.mutants import Mutant
from mutatelib.session import CollectionError, Result, Session, start_session
from testlib.layout import package_of

_CONTROL_LIMIT_S: Final = 600
_BUDGET_CPU_S: Final = 10
"""For the tests of one mutant. Thousands of tests execute some conditions of `wherry.api`."""
_SLOWDOWN: Final = 10
"""A test hangs if it takes so many times as long as in the control run, plus the grace period."""


@dataclass(frozen=True)
class Verdict:
    """What became of a mutant. `detail` names the test that caught it, or says what was run."""

    mutant: Mutant
    is_caught: bool
    detail: str


def control_run(session: Session) -> Iterator[Result]:
    """Run all tests without a mutant. After a failure, a new fork runs the rest."""
    done = 0
    while done < len(session.tests):
        for result in session.run(dict.fromkeys(session.tests[done:], _CONTROL_LIMIT_S), None):
            done += 1
            yield result


class Trial:
    """Judges the mutants of a session with the tests that passed the control run."""

    def __init__(
        self,
        root: Path,
        session: Session,
        mutants: Sequence[Mutant],
        control: Iterable[Result],
        grace_s: float,
    ) -> None:
        self._root = root
        self._session = session
        self._mutants = mutants
        self._control = [result for result in control if result.outcome == "passed"]
        self._grace_s = grace_s

    def judge(self, number: int) -> Verdict:
        mutant = self._mutants[number]
        direct = [result for result in self._control if number in result.differed]
        files = {_file(result) for result in direct}
        beside = [r for r in self._control if _file(r) in files and number not in r.differed]
        tests = _within_budget([*_nearest_first(direct, mutant), *_nearest_first(beside, mutant)])
        catch = self._catch(self._session, tests, number)
        if not catch and number in self._session.differed_at_import:
            package = [r for r in self._control if _distance(_file(r), mutant) <= _SAME_PACKAGE]
            tests = _within_budget(_nearest_first([*direct, *package], mutant))
            catch = self._catch_from_import(tests, number)
        if catch:
            return Verdict(mutant, is_caught=True, detail=catch)
        if not tests:
            return Verdict(
                mutant, is_caught=False, detail="it changes no value in the tests that ran"
            )
        detail = f"tests that passed with it: {len(tests)}"
        if left_out := len(set(direct) - set(tests)):
            detail += f"; left out for their cost: {left_out}"
        return Verdict(mutant, is_caught=False, detail=detail)

    def _catch_from_import(self, tests: list[Result], number: int) -> str | None:
        if not tests:
            return None
        files = sorted({_file(result) for result in tests})
        limit_s = self._grace_s + _SLOWDOWN * self._session.collection_s
        try:
            with start_session(
                self._root, files, self._mutants, active=number, limit_s=limit_s
            ) as session:
                collected = set(session.tests)
                return self._catch(session, [r for r in tests if r.test in collected], number)
        except CollectionError:
            return "the tests cannot be imported"

    def _catch(self, session: Session, tests: list[Result], number: int) -> str | None:
        """Name the first test that fails or hangs with the mutant, and passes without it."""
        limits_s = {result.test: self._grace_s + _SLOWDOWN * result.wall_s for result in tests}
        while limits_s:
            results = list(session.run(limits_s, number))
            last = results[-1]
            if last.outcome == "passed":
                break
            # The test may depend on the order, which is not that of the control run.
            same_order = {result.test: limits_s[result.test] for result in results}
            *_, unmutated = self._session.run(same_order, None)
            if unmutated.outcome == "passed":
                return f"{last.test} {last.outcome}"
            del limits_s[unmutated.test]
        return None


_SAME_MODULE: Final = 0
_SAME_PACKAGE: Final = 1
_ELSEWHERE: Final = 2


def _distance(test_file: str, mutant: Mutant) -> int:
    if package_of(test_file) != package_of(mutant.file):
        return _ELSEWHERE
    return _SAME_MODULE if Path(mutant.file).stem in test_file else _SAME_PACKAGE


def _nearest_first(tests: Iterable[Result], mutant: Mutant) -> list[Result]:
    """Sort by distance, and then by cost. A file's tests stay together, for their fixtures."""
    by_file = defaultdict(list)
    for result in dict.fromkeys(tests):
        by_file[_file(result)].append(result)

    def rank(file: str) -> tuple[int, float]:
        return _distance(file, mutant), sum(result.cpu_s for result in by_file[file])

    return [result for file in sorted(by_file, key=rank) for result in by_file[file]]


def _within_budget(tests: Iterable[Result]) -> list[Result]:
    chosen = []
    spent_s = 0.0
    for result in tests:
        if spent_s + result.cpu_s <= _BUDGET_CPU_S:
            chosen.append(result)
            spent_s += result.cpu_s
    return chosen


def _file(result: Result) -> str:
    return result.test.partition("::")[0]
