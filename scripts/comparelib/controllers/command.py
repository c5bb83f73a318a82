"""Play the same generated stories on Wherry's controllers and scheduler, and on Kubernetes' own.

The exit code is 1 if a difference is in neither docs/differences.md nor tests/compare.md.
"""

import argparse
import asyncio
import signal
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

from comparelib.controllers import control_planes, known
from comparelib.controllers.player import Outcome, Player, connected
from comparelib.controllers.stories import FAMILIES, Story, generate_stories, generate_story

_REPEATS = 3
_SHOWN_LINES = 12


@dataclass
class Report:
    stories: int = 0
    steps: int = 0
    refused: int = 0
    differing: int = 0
    unrepeated: int = 0
    matches: Counter[known.Pattern | None] = field(default_factory=Counter)

    def add(self, story: Story, first: Outcome, last: Outcome) -> None:
        """Count a story by its first and last run, and print what is not listed."""
        self.stories += 1
        self.steps += last.steps
        self.refused += last.refused
        self.matches.update(map(known.pattern_of, last.listed))
        if last.unlisted:
            self.differing += 1
            print(f"\n{story.name} differs:")
            for step in story.steps[: last.steps]:
                print(f"    {step.text}")
            for line in last.unlisted[:_SHOWN_LINES]:
                print(f"  ! {line}"[:600], flush=True)
        elif first.unlisted:
            self.unrepeated += 1
            print(f"\n{story.name} did not repeat, step {first.steps}: {first.unlisted[0]}"[:300])
        if self.stories % 20 == 0:
            print(f"\n{self.steps} steps so far", flush=True)

    def print_summary(self) -> None:
        print("\nMatches of each known difference:")
        for each in known.PATTERNS:
            print(f"{self.matches[each]:6}  {each.pattern}")
        print(
            f"\n{self.steps} steps ({self.refused} refused) in {self.stories} stories: "
            f"{self.differing} with new differences; {self.unrepeated} more did not repeat"
        )


async def _judge(player: Player, story: Story, report: Report, *, shrink: bool) -> None:
    """Play a story, and again more slowly while it differs: both sides choose and race at
    random.
    """
    first = last = await player.play(story)
    for _ in range(_REPEATS):
        if last.unlisted:
            last = await player.play(story, slowness=2)
    if shrink and last.unlisted:
        for index in reversed(range(last.steps - 1)):
            steps = story.steps[:index] + story.steps[index + 1 : last.steps]
            outcome = await player.play(replace(story, steps=steps))
            if last.unlisted[0] in outcome.unlisted:
                story = replace(story, steps=steps)
                last = outcome
    report.add(story, first, last)


async def _run(
    planes: control_planes.ControlPlanes, stories: Iterator[Story], options: argparse.Namespace
) -> Report:
    report = Report()
    running_steps = 0

    async def work(player: Player) -> None:
        nonlocal running_steps
        while report.steps + running_steps < options.steps and (story := next(stories, None)):
            running_steps += len(story.steps)
            await _judge(player, story, report, shrink=options.shrink)
            running_steps -= len(story.steps)

    async with connected(planes) as player, asyncio.TaskGroup() as tasks:
        version = await player.clusters[0].get("/version")
        print(f"Kubernetes {version['gitVersion']} <> Wherry", flush=True)
        for _ in range(options.parallel):
            tasks.create_task(work(player))
    return report


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/compare controllers", description=__doc__)
    parser.add_argument("--steps", type=int, default=500, help="at least so many; default 500")
    parser.add_argument("--seed", type=int, default=0, help="the same seed gives the same stories")
    parser.add_argument("--only", choices=FAMILIES, action="append", help="only such stories")
    parser.add_argument(
        "--story", type=generate_story, action="append", help="one by its name, as job/0/3"
    )
    parser.add_argument("--shrink", action="store_true", help="drop the steps that do not matter")
    parser.add_argument("--parallel", type=int, default=30, help="stories at once; default 30")
    parser.add_argument("--source", type=Path, help="another checkout of Wherry to run")
    options = parser.parse_args()
    if options.source and not (options.source / "master" / "wherry").is_dir():
        parser.error(f"{options.source} is no checkout of Wherry")
    if min(options.steps, options.parallel) < 1:
        parser.error("--steps and --parallel must be at least 1")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stops the servers
    stories = options.story or generate_stories(options.seed, options.only or list(FAMILIES))
    with control_planes.started(options.source and options.source.resolve()) as planes:
        report = asyncio.run(_run(planes, iter(stories), options))
    report.print_summary()
    return int(report.differing > 0)
