"""`python -m testlib`: what scripts/test runs."""

import argparse
import os
import shlex
import signal
import sys
from collections import defaultdict
from collections.abc import Sequence

from testlib import changes, default_run, imports, layout, long_runs, stages, suites, summary
from testlib.default_run import Part
from testlib.layout import ROOT, UsageError, package_of, tier_of
from testlib.suites import Suite


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "scripts/test",
        description="Run the tests in one process, the main paths with real processes, and a lab. "
        "tests/README.md says which tests to run when.",
        allow_abbrev=False,  # scripts/test reads the flags too, to install what they need
    )
    size = parser.add_mutually_exclusive_group().add_argument
    size("--all", action="store_true", help="every test that CI runs; needs micromamba")
    size("--rest", action="store_true", help="the tests of --all that the default run leaves out")
    size("--release", action="store_true", help="the gate of a release; continues where it stopped")
    size("--weekly", action="store_true", help="the other long suites; continues likewise")
    add = parser.add_argument
    add("words", nargs="*", metavar="NAME", help="a package, tier, path below tests/, or suite")
    add("--changed", action="store_true", help="the tests that the uncommitted changes touch")
    add("--since", metavar="REVISION", help="like --changed, with the commits after REVISION")
    add("--list", action="store_true", help="run nothing; print the files, or the suites' states")
    add("-x", "--exitfirst", action="store_true", help="stop all stages at the first failure")
    options = parser.parse_intermixed_args()
    is_long = options.release or options.weekly
    if is_long and (options.changed or options.since or options.exitfirst):
        parser.error("--release and --weekly run whole suites: drop --changed, --since and -x")
    return options


def placed_files(long_suites: Sequence[Suite]) -> list[str]:
    """Return all test files, each of which belongs to a run."""
    files = layout.collectable(ROOT)
    packages = layout.packages(ROOT)
    strays = set(layout.strays(files, packages))
    strays.update(file for file in files if not suites.suite_of(file, long_suites))
    if strays:
        raise UsageError(
            f"these tests belong to no run: {', '.join(sorted(strays))}. Move each to "
            f"tests/TIER/PACKAGE/. The tiers are {', '.join(layout.TIERS)}, and the packages "
            f"{', '.join(sorted(packages))}"
        )
    return files


def touched_since(revision: str, files: Sequence[str]) -> list[str]:
    """Choose among `files`, and say what was left out."""
    changed = changes.since(ROOT, revision)
    if not changed:
        raise UsageError(f"nothing has changed since {revision}. Try --since {revision}~1")
    chosen = changes.touched(changed, files, imports.sources(ROOT))
    more = f" and {len(changed) - 5} more" if len(changed) > 5 else ""
    print(f"Changed since {revision}: {', '.join(changed[:5])}{more}")
    left_out = sorted(set(files) - set(chosen))
    for title, part in (("Chosen", chosen), ("Left out", left_out)):
        print(f"{title}: {len(part)} of {len(files)} test files", *_by_folder(part), sep="\n")
    if left_out:
        print("Tests with processes may reach the change all the same; scripts/test runs them all.")
    return chosen


def _by_folder(files: Sequence[str]) -> list[str]:
    tiers: dict[str, list[str]] = defaultdict(list)
    for file in files:
        tiers[tier_of(file)].append(package_of(file) or "files")
    return [
        f"  {tier}: " + ", ".join(f"{name} ({names.count(name)})" for name in sorted(set(names)))
        for tier, names in tiers.items()
    ]


def chosen_part(options: argparse.Namespace) -> Part:
    """A package or a change gets all its tests, also those that the default run leaves out."""
    if options.rest:
        return Part.REST
    if options.all or options.words or options.changed or options.since:
        return Part.ALL
    return Part.DEFAULT


def main() -> bool:
    options = parse()
    long_suites = suites.load(ROOT)
    files = placed_files(long_suites)
    if options.release or options.weekly:
        schedule: suites.Schedule = "release" if options.release else "weekly"
        return long_runs.main(schedule, options.words, long_suites, files, only_list=options.list)
    if options.words:
        for suite in long_suites:
            if suite.name in options.words:
                command = f"scripts/test --{suite.schedule} {suite.name}"
                raise UsageError(f"{suite.name} is a long suite. Run {command}")
        files = layout.named(options.words, files)
    files = stages.without_vms(files)
    if not files:
        raise UsageError("the tests on virtual machines need --release or --weekly")
    if options.changed or options.since:
        files = touched_since(options.since or "HEAD", files)
    part = chosen_part(options)
    if options.list:
        print(*default_run.files_with(part, files, default_run.load(ROOT)), sep="\n")
        return True
    results = stages.run_files(files, part, exit_first=options.exitfirst)
    if all(result.passed and not result.tally.done for result in results):
        raise UsageError(
            "no test has run: those of these files belong to another size of run. "
            f"This runs them all: scripts/test --weekly {shlex.join(options.words)}"
        )
    if os.environ.get("CI") and not summary.is_complete(results):
        print("scripts/test: CI is set, so a test that is left out fails the run", file=sys.stderr)
        return False
    return all(result.passed for result in results)


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # for `| head`; the reapers then stop the stages
    try:
        sys.exit(0 if main() else 1)
    except UsageError as error:
        print(f"scripts/test: {error}", file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        print("scripts/test: interrupted; the stopped stages have no result", file=sys.stderr)
        sys.exit(130)
