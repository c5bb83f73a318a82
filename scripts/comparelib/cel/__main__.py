"""Evaluate the same generated CEL expressions in Wherry and in Kubernetes, and compare the
outcomes.

The exit code is 1 if a difference is not in docs/differences.md.
"""

import argparse
import signal
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from random import Random

import orjson

from comparelib import servers
from comparelib.case import Object
from comparelib.cel import samples
from comparelib.cel.generate import Expression, Generator
from comparelib.cel.places import PLACES, Batch, Outcomes, Place, fields_in
from comparelib.known import Known
from comparelib.session import Connection
from wherry.testing.credentials import Pki

PATTERNS = Path(__file__).with_name("known.txt")
_OLD_OBJECTS = 16
_MAX_PARTS = 60
"""A policy has at most 64 match conditions."""
_marks = (f"batch-{number:06}" for number in count())

Side = dict[str, Place]
"""The places of one server, by name."""


@dataclass(frozen=True)
class Trial:
    """Expressions for one place, and the objects that they read."""

    expressions: Sequence[Expression]
    variables: dict[str, str]
    old: str
    specs: list[Object]


@dataclass(frozen=True)
class Result:
    """The outcomes of one expression in Kubernetes and in Wherry, for each object."""

    place: str
    expression: Expression
    theirs: list[str]
    ours: list[str]

    @property
    def is_evaluated(self) -> bool:
        return not any(each[0].startswith("refused") for each in (self.theirs, self.ours))

    def differences(self) -> list[str]:
        return [
            f"{self.place}: {self.expression.text} => {theirs} <> {ours}".replace("\n", r"\n")
            for theirs, ours in zip(self.theirs, self.ours, strict=False)  # a refusal is one
            if theirs != ours
        ]


@contextmanager
def started(names: list[str], olds: dict[str, Object], source: Path | None) -> Iterator[list[Side]]:
    """Run Kubernetes and Wherry, prepared for the places in `names`."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="wherry-compare-")))
        pki = Pki(directory)
        serving = pki.issue_tls_files("apiserver")
        admin = pki.issue_tls_files("admin")
        theirs = stack.enter_context(servers.kubernetes(directory, serving))
        ours = stack.enter_context(servers.wherry(directory, serving, source))

        def connect(server: servers.Server) -> Connection:
            return stack.enter_context(closing(Connection(server.port, admin)))

        print(f"Kubernetes {connect(theirs).get('/version')['gitVersion']} <> Wherry", flush=True)
        sides = [
            {name: PLACES[name](connect(server), server.etcd_port) for name in names}
            for server in (theirs, ours)
        ]
        places = [place for side in sides for place in side.values()]
        with ThreadPoolExecutor(len(places)) as pool:  # Kubernetes delays a new kind's first writes
            list(pool.map(lambda place: place.prepare(olds), places))
        for place in places:
            place.disconnect()
        if "selectors" in names:  # only now, so that their first lists have the devices
            stack.enter_context(servers.schedulers(directory, pki, theirs, ours, source))
        yield sides


def run(sides: list[Side], trials: dict[str, Trial]) -> list[Result]:
    """Run one trial for each place, in both servers."""
    batches = {
        name: Batch(next(_marks), [e.condition for e in t.expressions], t.variables, t.old, t.specs)
        for name, t in trials.items()
    }

    # All are stored first, because Kubernetes takes up to a second to load a policy.
    their_refusals = {name: sides[0][name].store(batch) for name, batch in batches.items()}
    our_refusals = {
        name: sides[1][name].store(replace(batch, doubtful=tuple(their_refusals[name])))
        for name, batch in batches.items()
    }

    def outcomes_of(side: Side, refused: dict[str, dict[int, str]]) -> dict[str, Outcomes]:
        found = {}
        for name, batch in reversed(batches.items()):
            side[name].disconnect()
            stored = [n for n in range(len(batch.conditions)) if n not in refused[name]]
            found[name] = side[name].evaluate(batch, stored)
            found[name] |= {index: [why] for index, why in refused[name].items()}
            side[name].disconnect()
        return found

    with ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(outcomes_of, sides, (their_refusals, our_refusals))
    return [
        Result(name, expression, theirs[name][index], ours[name][index])
        for name, trial in trials.items()
        for index, expression in enumerate(trial.expressions)
    ]


def random_trial(random: Random, place: type[Place], olds: Sequence[str]) -> Trial:
    generator = Generator(random, place.features, place.roots)
    trial = Trial(
        [generator.expression() for _ in range(place.batch_size)],
        {name: each.text for name, each in generator.variables.items()},
        random.choice(olds),
        [samples.random_spec(random) for _ in range(3)],
    )
    extra = Generator(Random(trial.specs[0]["serial"]), frozenset(), place.roots)  # noqa: S311
    return replace(trial, expressions=[*trial.expressions, *(extra.early_exit() for _ in range(3))])


class Findings:
    """Counts expressions by their place, by Kubernetes' first outcome, and by known difference."""

    def __init__(self) -> None:
        self._known = Known(PATTERNS.read_text("utf-8"))
        self._outcomes: Counter[str] = Counter()
        self.evaluated: Counter[str] = Counter()
        self.new = 0

    def unexplained(self, result: Result) -> list[str]:
        return [line for line in result.differences() if not self._known.pattern_of(line)]

    def add(self, result: Result) -> None:
        self.evaluated[result.place] += result.is_evaluated
        self._outcomes[result.theirs[0].partition(":")[0]] += 1
        self.new += bool(self.unexplained(result))
        for line in result.differences():
            self._known.count(line)

    def report(self) -> None:
        for title, counts in (("Evaluated", self.evaluated), ("In Kubernetes", self._outcomes)):
            print(f"{title}:", ", ".join(f"{n} {name}" for name, n in counts.most_common()))
        print(*self._known.report(), sep="\n")
        print(f"{self.evaluated.total()} expressions: {self.new} new differences")


def shrink(
    sides: list[Side], trials: dict[str, Trial], differing: list[Result], findings: Findings
) -> list[Result]:
    """Return for each result that of its shortest subexpression which differs too."""
    parts: dict[str, list[Expression]] = {}
    for result in differing:
        parts.setdefault(result.place, []).extend(result.expression.subexpressions())
    smaller = {
        name: replace(trials[name], expressions=[e for e in found if e.parts][:_MAX_PARTS])
        for name, found in parts.items()
    }
    also = [each for each in run(sides, smaller) if findings.unexplained(each)]
    also.sort(key=lambda each: len(each.expression.text))
    return [
        next((each for each in also if each.expression in r.expression.subexpressions()), r)
        for r in differing
    ]


def _print_inputs(result: Result, trial: Trial, old: Object) -> None:
    text = result.expression.text
    for name, definition in reversed(trial.variables.items()):
        if f"variables.{name}" in text:
            print(f"    variables.{name}: {definition}")
            text += definition
    stored, *sent = (fields_in(text, spec) for spec in (old, *trial.specs))
    print("    stored:", orjson.dumps(stored).decode(), "sent:", orjson.dumps(sent).decode())


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/compare cel", description=__doc__)
    parser.add_argument(
        "--expressions", type=int, default=2000, help="how many both must evaluate; default 2000"
    )
    parser.add_argument("--seed", type=int, default=0, help="the same seed gives the same ones")
    parser.add_argument("--only", choices=PLACES, action="append", help="only in such places")
    parser.add_argument(
        "--limit", type=int, default=20, help="stop after so many new differences; default 20"
    )
    parser.add_argument("--source", type=Path, help="another checkout of Wherry to run")
    options = parser.parse_args()
    if options.source and not (options.source / "master" / "wherry").is_dir():
        parser.error(f"{options.source} is no checkout of Wherry")
    if min(options.expressions, options.limit) < 1:
        parser.error("--expressions and --limit must be at least 1")
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))  # stops the servers
    random = Random(options.seed)  # noqa: S311
    findings = Findings()
    names = options.only or list(PLACES)
    olds = {f"old-{number}": samples.random_spec(random) for number in range(_OLD_OBJECTS)}
    with started(names, olds, options.source and options.source.resolve()) as sides:
        while findings.evaluated.total() < options.expressions and findings.new < options.limit:
            trials = {name: random_trial(random, PLACES[name], list(olds)) for name in names}
            results = run(sides, trials)
            for result in results:
                findings.add(result)
            differing = list(filter(findings.unexplained, results))
            for result in shrink(sides, trials, differing, findings):
                print(findings.unexplained(result)[0], flush=True)
                _print_inputs(result, trials[result.place], olds[trials[result.place].old])
    findings.report()
    return int(bool(findings.new))


if __name__ == "__main__":
    sys.exit(main())
