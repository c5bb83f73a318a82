"""The command line of `scripts/mutate`. It works on the checkout in the current directory."""

import argparse
import resource
import secrets
import signal
import sys
import time
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final

from mutatelib import report
from mutatelib.mutants import Mutant, find_mutants, pure_files
from mutatelib.sample import sample
from mutatelib.session import CollectionError, Result, Session, start_session
from mutatelib.trial import Trial, Verdict, control_run
from testlib.layout import UsageError

_DEFAULT_COUNT: Final = 200
_PROGRESS_EVERY_S: Final = 15


def main() -> int:
    options = _parser().parse_args()
    root = Path.cwd()
    started = time.perf_counter()
    equivalent = report.read_equivalent(root)
    _warn_of_stale_entries(root, equivalent)
    mutants = _chosen_mutants(root, options)
    with start_session(root, options.tests or ["tests/unit"], mutants) as session:
        control = _run_control(session)
        trial = Trial(root, session, mutants, control, options.grace)
        verdicts = []
        for number in range(len(mutants)):
            verdicts.append(trial.judge(number))
            progress = _format_progress(root, verdicts[-1], equivalent)
            _say(f"[{number + 1}/{len(mutants)}] {progress}")
    _say(f"\n{report.format_scores(verdicts, equivalent)}\n")
    _say(f"{(time.perf_counter() - started) / 60:.1f} minutes, {_cpu_s():.0f} CPU seconds")
    failures = report.failures(verdicts, equivalent)
    for failure in failures:
        _say(failure)
    if broken := [result.test for result in control if result.outcome != "passed"]:
        _say("The control run failed. These tests fail without a mutant, and were not used:")
        _say("\n".join(f"    {test}" for test in broken))
        return 2
    return 1 if failures else 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="scripts/mutate",
        description="Change one condition of a pure module at a time, and run the unit tests.",
        epilog=f"Exit code 1: a mutant of a critical area survived, or the score is below "
        f"{report.FLOOR_PERCENT} %. Exit code 2: the tests fail without a mutant, or an argument "
        "is wrong. See tests/mutations.md.",
    )
    add = parser.add_argument
    add("paths", nargs="*", metavar="PATH", help="a folder, a file or FILE:LINE of the checkout")
    add("--seed", type=int, metavar="N", help="picks the sample (default: a new one)")
    add("--count", type=int, metavar="N", help=f"default: {_DEFAULT_COUNT}, or all of PATH")
    add("--tests", action="append", metavar="PATH", help="default: tests/unit; can be repeated")
    add(
        "--grace",
        type=float,
        default=15,
        metavar="SECONDS",
        help="a test hangs after ten times its usual time, plus this (default: %(default)s)",
    )
    return parser


def _chosen_mutants(root: Path, options: argparse.Namespace) -> list[Mutant]:
    if options.count is not None and options.count < 1:
        raise UsageError("--count must be at least 1")
    files = pure_files(root)
    found = [mutant for path in options.paths or ["."] for mutant in _mutants_at(root, files, path)]
    mutants = list(dict.fromkeys(found))
    count = options.count or (len(mutants) if options.paths else _DEFAULT_COUNT)
    if count >= len(mutants):
        _say(f"All {len(mutants)} mutants")
        return mutants
    seed = secrets.randbelow(1_000_000) if options.seed is None else options.seed
    _say(f"Seed {seed}: {count} of {len(mutants)} mutants")
    return sample(mutants, seed, count)


def _mutants_at(root: Path, files: Sequence[str], place: str) -> list[Mutant]:
    path, _, line = place.partition(":")
    wanted = (root / path).resolve()
    mutants = [
        mutant
        for file in files
        if (root / file).is_relative_to(wanted)
        for mutant in find_mutants(file, (root / file).read_text())
        if not line or str(mutant.line) == line
    ]
    if not mutants:
        raise UsageError(f"{place} has no condition in a module whose docstring says `Pure.`")
    return mutants


def _warn_of_stale_entries(root: Path, equivalent: set[report.Key]) -> None:
    files = {file for file, _ in equivalent if (root / file).exists()}
    existing = {
        report.key_of(mutant)
        for file in files
        for mutant in find_mutants(file, (root / file).read_text())
    }
    for file, name in sorted(equivalent - existing):
        _say(f"{report.EQUIVALENT_FILE} lists a mutant that no longer exists: {file} {name}")


def _run_control(session: Session) -> list[Result]:
    total = len(session.tests)
    _say(f"Control run: {total} tests without a mutant")
    results = []
    last_said = time.perf_counter()
    for result in control_run(session):
        results.append(result)
        if result.outcome != "passed":
            _say(f"Control run: {result.test} {result.outcome}")
        if time.perf_counter() - last_said > _PROGRESS_EVERY_S:
            _say(f"Control run: {len(results)} of {total}")
            last_said = time.perf_counter()
    return results


def _format_progress(root: Path, verdict: Verdict, equivalent: Collection[report.Key]) -> str:
    mutant = verdict.mutant
    is_listed = report.key_of(mutant) in equivalent
    if verdict.is_caught:
        note = ", although it is listed as equivalent" if is_listed else ""
        return f"caught {mutant.file}:{mutant.line}{note}: {verdict.detail}"
    if is_listed:
        return f"equivalent {mutant.file}:{mutant.line} {mutant.name}"
    return report.format_survivor(verdict, root)


def _cpu_s() -> float:
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


def _say(text: str) -> None:
    print(text, flush=True)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the session is ended
    try:
        sys.exit(main())
    except UsageError as error:
        print(f"scripts/mutate: {error}", file=sys.stderr)
        sys.exit(2)
    except CollectionError as error:
        print(f"scripts/mutate: pytest collected no tests to run:\n{error}", file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)
