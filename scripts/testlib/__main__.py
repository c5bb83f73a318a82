"""`python -m testlib`: what scripts/test runs."""

import argparse
import signal
import sys
import time
from collections import defaultdict
from collections.abc import Sequence

from testlib import changes, imports, layout, release, stages
from testlib.layout import ROOT, UsageError, package_of, tier_of
from testlib.suites import suite_of


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "scripts/test", description="Run the tests. tests/README.md says which ones to run when."
    )
    add = parser.add_argument
    add("words", nargs="*", metavar="NAME", help="a package, tier, path below tests/, or suite")
    add("--changed", action="store_true", help="the tests that the uncommitted changes touch")
    add("--since", metavar="REVISION", help="like --changed, with the commits after REVISION")
    add("--release", action="store_true", help="the release suites that are due, at full size")
    add("--again", action="store_true", help="with --release: also the suites in state 'older'")
    add("--list", action="store_true", help="run nothing; print the files, or the suites' states")
    add("-x", "--exitfirst", action="store_true", help="stop all stages at the first failure")
    options = parser.parse_intermixed_args()
    if options.release and (options.changed or options.since or options.exitfirst):
        parser.error("--release finds the changes itself, and runs each suite to its end")
    if options.again and not options.release:
        parser.error("--again needs --release")
    return options


def placed_files() -> list[str]:
    """Return all test files, each of which belongs to a run."""
    files, packages = layout.collectable(ROOT), layout.packages(ROOT)
    strays = {*layout.strays(files, packages), *(file for file in files if not suite_of(file))}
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


def main() -> bool:
    options, files = parse(), placed_files()
    if not options.list:
        stages.COSTS.parent.mkdir(exist_ok=True)
        stages.COSTS.write_text("")
    if options.release:
        return release.main(options.words, files, again=options.again, only_list=options.list)
    if options.words:
        files = layout.named(options.words, files)
    if all(tier_of(file) == "vm" for file in files):
        raise UsageError("the tests on virtual machines need --release")
    files = [file for file in files if tier_of(file) != "vm"]
    if options.changed or options.since:
        files = touched_since(options.since or "HEAD", files)
    if options.list:
        print(*files, sep="\n")
        return True
    sys.stdout.flush()
    began_s = time.perf_counter()
    results = stages.run_files(files, release=False, exit_first=options.exitfirst)
    print(stages.most_expensive(10), stages.summary(results), sep="\n")
    wall_s, cpu_s = time.perf_counter() - began_s, sum(result.cpu_s for result in results)
    print(f"{wall_s:5.0f} s {cpu_s:5.0f} s  in all")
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
