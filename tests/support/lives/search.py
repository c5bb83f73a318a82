"""Chooses a life's steps from its seed, and shrinks a life that fails.

A fault needs a few certain steps in a certain order, which a uniform choice among twenty seldom
gives. So a life has a user and a backup from its start, and draws from only some of the steps
(swarm testing, Groce and others 2012).
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

from support.lives.owner import STEPS, Owner, Step, ViolationError
from support.lives.shell import format_script, open_shell

_KILL_CHANCE: Final = 0.3
_GROUPS: Final = {
    ("write",): 0.5,
    ("add-user", "remove-user"): 0.7,
    ("fence",): 0.5,
    ("back-up",): 0.6,
    ("rotate-token",): 0.3,
    ("rotate-service-account",): 0.25,
    ("rotate-ca",): 0.25,
    ("change-key",): 0.5,
    ("join-master", "remove-master", "recover"): 0.5,
    ("move-to-etcd", "leave-etcd", "take-over-etcd"): 0.5,
    ("previous-release",): 0.3,
}
"""The chance that a life has a group; it also has two of the restores. A rotation takes minutes."""
_RESTORES: Final = tuple(name for name in STEPS if name.startswith("restore"))


@dataclass(frozen=True)
class Life:
    """The steps that were taken, the shell's lines, and the rule that the last step broke."""

    steps: Sequence[Step]
    lines: list[str]
    counts: Counter[str]
    violation: ViolationError | None

    @property
    def script(self) -> str:
        replay = f"scripts/soak lives --replay {' '.join(map(str, self.steps))}"
        return format_script(
            f"{replay}\nThis fails while a rule is broken: {self.violation}", self.lines
        )


def parse_step(text: str) -> Step:
    """Parse NAME[:CHOICE[:KILL-AT]]."""
    name, *numbers = text.split(":")
    if name not in STEPS:
        raise ValueError(name)
    return Step(name, *map(int, numbers))


def choose_steps(seed: int, count: int, owner: Owner) -> Iterator[tuple[Step, bool]]:
    """Yield a beginning, and `count` steps that are possible by then, each with `tries_join`."""
    rng = Random(seed)
    names = [name for group, chance in _GROUPS.items() if rng.random() < chance for name in group]
    names += rng.sample(_RESTORES, 2)
    beginning = [name for name in ("change-key", "move-to-etcd") if rng.random() < 0.3]
    for name in (*beginning, "add-user", "back-up"):
        yield Step(name), False
    for _ in range(count):
        name = rng.choice([each for each in names if STEPS[each].is_possible(owner)] or ["write"])
        effects = STEPS[name].effects if rng.random() < _KILL_CHANCE else 0
        yield Step(name, rng.randrange(6), rng.randint(1, effects) if effects else 0), True


def live(
    directory: Path,
    steps: Callable[[Owner], Iterable[tuple[Step, bool]]],
) -> Life:
    """Take the steps on new machines, until one breaks a rule. Impossible ones are left out."""
    taken = list[Step]()
    violation = None
    with open_shell(directory) as shell:
        owner = Owner(shell)
        try:
            owner.found_cluster()
            for step, tries_join in steps(owner):
                if STEPS[step.name].is_possible(owner):
                    taken.append(step)
                    owner.perform(step, tries_join=tries_join)
        except ViolationError as error:
            violation = error
        return Life(taken, shell.lines, owner.counts, violation)


def replay(directory: Path, steps: Sequence[Step]) -> Life:
    """Take these steps; a master tries to join only after the last."""
    last = len(steps) - 1
    return live(directory, lambda _: ((s, n == last) for n, s in enumerate(steps)))


def shrink(failed: Life, attempt: Callable[[Sequence[Step]], Life], max_attempts: int) -> Life:
    """Return a life that breaks the same rule with fewer steps and kills.

    An attempt takes minutes. So whole kinds of steps are left out first, then single steps, and
    the last step always stays.
    """
    assert failed.violation is not None
    rule = failed.violation.rule
    tried = {tuple(failed.steps)}
    while len(tried) <= max_attempts:
        steps = next((each for each in _shorter_lives(failed.steps) if each not in tried), None)
        if steps is None:
            break
        tried.add(steps)
        life = attempt(steps)
        if life.violation is not None and life.violation.rule == rule:
            failed = life
            tried.add(tuple(life.steps))
    return failed


def _shorter_lives(steps: Sequence[Step]) -> Iterator[tuple[Step, ...]]:
    *before, last = steps
    for name, _ in Counter(step.name for step in before).most_common():
        yield (*(step for step in before if step.name != name), last)
    for index in range(len(before)):
        yield (*before[:index], *before[index + 1 :], last)
    yield tuple(step._replace(kill_at=0) for step in steps)
