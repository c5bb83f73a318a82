"""Random faults in the simulated world: no acknowledged write is lost, and nothing living is
deleted.

    scripts/soak world [--faults N] [--start SEED] [--trace]

Each seed is a new cluster of three masters and a node, and gets up to 250 faults. They overlap:

    kill      one process, one master, or all masters; a store's disk loses what was not synced
    cut       one link, or all links of a master
    late      the watches of one kind deliver seconds late
    slow      some requests of one master's controllers take seconds
    remake    a namespace, an owner or a definition is deleted, and created again under its name
    rollback  a master's store gets an older copy of its directory  (`support/world/deeds.py`)
    empty     or an empty directory
    restore   or is restored from a backup, serves as a cluster of one, and is rejoined

Then everything is mended. `world_verdict` judges the store's history, the controllers must finish
every deletion, the three stores must be equal, and no component may have logged an exception.
"""

import argparse
import asyncio
import itertools
import logging
import os
import sys
import time
import traceback
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from support import virtual_loop
from support.apiserver.widgets import CRD
from support.apiserver.widgets import V1 as WIDGET
from support.slow_link import SlowLink
from support.waiting import eventually
from support.world.cluster import MASTER_PROCESSES, World
from support.world.deeds import Deeds
from support.world.rollout import BrokenPromiseError, unwrapped
from support.world.users import User
from support.world.verdict import Ledger, Verdict
from wherry.api import kinds
from wherry.store.mvcc.state_machine import MvccState

FAULTS_A_SEED: Final = 250
SETTLE_S: Final = 120.0
_WEIGHTS: Final[dict[str, float]] = {
    "kill": 15,
    "cut": 10,
    "late": 20,
    "slow": 5,
    "narrow": 1,
    "slowdisk": 1,
    "remake": 50,
    "rollback": 1.2,
    "empty": 0.4,
    "restore": 0.4,
}
_FAILURES: Final = ("kill", "cut")
_OWNERS: Final = (kinds.CONFIG_MAP, WIDGET, kinds.STATEFUL_SET)
_LATE: Final = (
    kinds.NAMESPACE,
    CRD,
    kinds.SECRET,
    kinds.POD,
    kinds.PERSISTENT_VOLUME_CLAIM,
    *_OWNERS,
)
Fault = Callable[[], Awaitable[None]]


@dataclass
class Story:
    """One seed, and what happened in it."""

    seed: int
    wanted: int
    trace: bool = False
    faults: Counter[str] = field(default_factory=Counter)
    ledger: Ledger = field(default_factory=Ledger)
    collected: int = 0


class Trouble:
    """Starts faults at random moments; each is a task that ends when the fault is mended."""

    def __init__(self, world: World, story: Story) -> None:
        self._world = world
        self._story = story
        self._rng = world.chance()
        self.running: dict[str, asyncio.Task[None]] = {}
        """By what the fault is done to: nothing suffers two at once."""
        self.deeds = Deeds(world, self._failures)
        user = partial(User, world, story.ledger)
        self.remakes: dict[str, Fault] = {"definition": user().remake_definition}
        for name in ("shop", "test"):
            self.remakes[f"namespace {name}"] = partial(user().remake_namespace, name)
        for kind, number in itertools.product(_OWNERS, range(2)):
            name = f"{kind.kind.lower()}{number}"
            self.remakes[f"owner {name}"] = partial(user().remake_owner, kind, name)

    async def run(self) -> None:
        story = self._story
        rng = self._rng
        while story.faults.total() < story.wanted:
            await asyncio.sleep(rng.expovariate(7.0))
            [sort] = rng.choices(list(_WEIGHTS), list(_WEIGHTS.values()))
            self.deeds.keep_copy()
            if sort in _FAILURES and self.deeds.unreached:
                continue
            what, fault = getattr(self, f"_{sort}")()
            key = f"{sort} {what}"
            if fault is None or (key in self.running and not self.running[key].done()):
                continue
            story.faults[sort] += 1
            if story.trace:
                now_s = asyncio.get_running_loop().time()
                revision = truth(self._world).revision
                print(f"{now_s:9.3f}  revision {revision:<6} {key}", flush=True)
            self.running[key] = self._world.spawn(fault())

    def _kill(self) -> tuple[str, Fault | None]:
        world = self._world
        rng = self._rng
        host = rng.choice(world.masters)
        roll = rng.random()
        if roll < 0.02:
            chosen = list(itertools.product(world.masters, MASTER_PROCESSES))
        elif roll < 0.12:
            chosen = [(host, name) for name in MASTER_PROCESSES]
        else:
            chosen = [rng.choice(list(world.processes))]
        victims = [each for each in chosen if world.processes[each].running]

        async def kill() -> None:
            for each in victims:
                world.kill(*each)
            await asyncio.sleep(rng.uniform(0.05, 1.5))
            for each in victims:
                world.start(*each)

        return ", ".join(map("/".join, victims)), kill if victims else None

    def _cut(self) -> tuple[str, Fault]:
        wires = self._world.wires
        rng = self._rng
        one, *others = rng.sample([*self._world.masters, *self._world.nodes], 4)
        others = others if rng.random() < 0.3 else others[:1]

        async def cut() -> None:
            for other in others:
                wires.cut(one, other)
            await asyncio.sleep(rng.uniform(0.05, 2.5))
            for other in others:
                wires.mend(one, other)

        return f"{one} from {' '.join(others)}", cut

    def _failures(self) -> bool:
        """Whether a process is dead or a link is cut."""
        return any(key.startswith(_FAILURES) and not t.done() for key, t in self.running.items())

    def _rollback(self) -> tuple[str, Fault | None]:
        return self.deeds.draw("rollback")

    def _empty(self) -> tuple[str, Fault | None]:
        return self.deeds.draw("empty")

    def _restore(self) -> tuple[str, Fault | None]:
        return self.deeds.draw("restore")

    def _late(self) -> tuple[str, Fault]:
        kind = self._rng.choice(_LATE)
        return kind.plural, partial(self._delay, self._world.wires.late_kind_s, kind, 3.0)

    def _slow(self) -> tuple[str, Fault]:
        host = self._rng.choice(self._world.masters)
        return host, partial(self._delay, self._world.wires.slow_s, host, 1.0)

    def _narrow(self) -> tuple[str, Fault]:
        host = self._rng.choice(self._world.masters)
        uplinks = self._world.wires.uplinks

        async def narrow() -> None:
            uplinks[host] = SlowLink(self._rng.choice([0.5e6, 2e6]), delay_s=0.02)
            await asyncio.sleep(self._rng.uniform(0.5, 5.0))
            del uplinks[host]

        return host, narrow

    def _slowdisk(self) -> tuple[str, Fault]:
        host = self._rng.choice(self._world.masters)

        async def slow_down() -> None:
            disk = self._world.disks[host]
            disk.slow_s = self._rng.choice([0.03, 0.3])
            await asyncio.sleep(self._rng.uniform(0.5, 5.0))
            disk.slow_s = 0.0

        return host, slow_down

    async def _delay(self, table: dict[Any, float], key: Any, most_s: float) -> None:
        table[key] = self._rng.uniform(0.05, most_s)
        await asyncio.sleep(self._rng.uniform(0.5, 5.0))
        del table[key]

    def _remake(self) -> tuple[str, Fault]:
        return self._rng.choice(list(self.remakes.items()))


class Bugs(logging.Handler):
    """Collects exceptions that a control loop has logged, and survived."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.found: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info:
            self.found.append(self.format(record))

    def check(self) -> None:
        if self.found:
            raise BrokenPromiseError(self.found[0])


def truth(world: World) -> MvccState:
    """Return the state of the store that has applied most."""
    return max((each.state for each in world.replicas.values()), key=lambda state: state.revision)


async def tell(story: Story) -> None:
    async with World(story.seed, nodes=1, lease_s=4.0) as world:
        await world.settled()
        trouble = Trouble(world, story)
        for create in trouble.remakes.values():
            await create()
        writer = world.spawn(User(world, story.ledger).write("counter"))
        await trouble.run()
        writer.cancel()
        verdict = Verdict(story.ledger)
        seen = 0
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + SETTLE_S
        while True:
            busy = [key for key, task in trouble.running.items() if not task.done()]
            state = truth(world)
            verdict.replay(state.events_between(seen, state.revision))
            seen = max(seen, state.revision)
            left = [*busy, *verdict.unsettled()]
            if not left:
                break
            if loop.time() > deadline_s:
                raise BrokenPromiseError(f"not finished {SETTLE_S:.0f} s after the faults: {left}")
            await asyncio.sleep(1.0)
        await asyncio.sleep(5.0)  # for the caches that were late
        await eventually(lambda: len({r.state.digest() for r in world.replicas.values()}) == 1)
        await eventually(trouble.deeds.one_cluster)
        state = truth(world)
        verdict = Verdict(story.ledger)
        verdict.replay(state.events_between(0, state.revision))
        verdict.check_writes()
        story.collected = verdict.collected


def run(seed: int, faults: int = FAULTS_A_SEED, *, trace: bool = False) -> Story:
    """Tell one story to its end.

    Raises:
        BrokenPromiseError: and says how to replay it.
    """
    story = Story(seed, faults, trace)
    bugs = Bugs()
    logging.getLogger("wherry").addHandler(bugs)
    try:
        with unwrapped():
            virtual_loop.run(tell(story))
        bugs.check()
    except BaseException as error:
        error.add_note(f"replay: scripts/soak world --start {seed} --faults {faults} --trace")
        raise
    finally:
        logging.getLogger("wherry").removeHandler(bugs)
    return story


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="scripts/soak world",
        description=__doc__,
        formatter_class=argparse.RawTextHelpFormatter,
    )
    parser.add_argument("--faults", type=int, default=10_000, metavar="N", help="default: 10000")
    parser.add_argument("--start", type=int, default=1, metavar="SEED", help="default: 1")
    parser.add_argument("--trace", action="store_true", help="print each fault")
    options = parser.parse_args()
    # A seed takes the same steps only with equal hashes.
    if os.environ.get("PYTHONHASHSEED") != "0":
        os.execve(sys.executable, sys.orig_argv, {**os.environ, "PYTHONHASHSEED": "0"})  # noqa: S606
    faults: Counter[str] = Counter()
    writes = collected = seeds = 0
    while (left := options.faults - faults.total()) > 0:
        seed = options.start + seeds
        try:
            story = run(seed, min(left, FAULTS_A_SEED), trace=options.trace)
        except BrokenPromiseError as error:
            print(f"seed {seed}: FAILED", *traceback.format_exception_only(error), sep="\n")
            return 1
        faults += story.faults
        writes += len(story.ledger.acknowledged)
        collected += story.collected
        seeds += 1
        print(f"seed {seed}: ok, {faults.total()} faults so far", flush=True)
    sorts = ", ".join(f"{faults[sort]} {sort}" for sort in _WEIGHTS)
    print(
        f"{faults.total()} faults ({sorts}) in {seeds} seeds, {writes} acknowledged writes, "
        f"{collected} deletions by controllers, no violation; {time.process_time():.0f} s of CPU"
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
