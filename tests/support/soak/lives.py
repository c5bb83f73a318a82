"""Generated lives: restores, rotations, users, masters and etcd in random order. Needs root.

    scripts/soak lives [--lives N] [--start SEED] [--steps N] [--jobs N] [--shrink ATTEMPTS]
    scripts/soak lives --replay add-user back-up remove-user restore:0:17

A step of `--replay` is NAME[:CHOICE[:KILL-AT]]; `support/lives/owner.py` has the names. A life that
fails is shrunk and printed as a shell script. Its directory is kept, with `transcript.log`.
LIFE_PREVIOUS may name the Python of a checkout of the previous release; otherwise one is made.
"""

import argparse
import itertools
import os
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from support import released
from support.lives.owner import Step
from support.lives.search import Life, choose_steps, live, parse_step, replay, shrink


def try_seed(seed: int, flags: argparse.Namespace, root: Path) -> Life:
    began_s = time.perf_counter()
    directory = root / str(seed)
    numbers = itertools.count()
    life = live(directory, partial(choose_steps, seed, flags.steps))
    verdict = f"FAILED: {life.violation}" if life.violation else "holds"
    steps = " ".join(map(str, life.steps))
    print(f"seed {seed} ({time.perf_counter() - began_s:.0f} s): {steps}: {verdict}", flush=True)
    if life.violation is None:
        shutil.rmtree(directory)
        return life

    def attempt(fewer: Sequence[Step]) -> Life:
        return replay(directory / f"attempt-{next(numbers)}", fewer)

    print(shrink(life, attempt, flags.shrink).script if flags.shrink else "", flush=True)
    return life


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="scripts/soak lives",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--lives", type=int, default=40)
    parser.add_argument("--start", type=int, default=0)
    parser.add_argument("--steps", type=int, default=12)
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--shrink", type=int, default=20)
    parser.add_argument("--replay", type=parse_step, nargs="+")
    flags = parser.parse_args()
    root = Path(tempfile.mkdtemp(prefix="lives-"))
    print(f"the lives are in {root}", flush=True)
    if "LIFE_PREVIOUS" not in os.environ:
        os.environ["LIFE_PREVIOUS"] = str(released.checkout(released.LAST, root / "previous"))
    if flags.replay:
        lives = [replay(root / "replay", flags.replay)]
        print(lives[0].script if lives[0].violation else "holds")
    else:
        work = partial(try_seed, flags=flags, root=root)
        with ThreadPoolExecutor(flags.jobs) as pool:
            lives = list(pool.map(work, range(flags.start, flags.start + flags.lives)))
    counts = Counter(step.name for life in lives for step in life.steps)
    counts += sum((life.counts for life in lives), Counter())
    failed = sum(life.violation is not None for life in lives)
    print(", ".join(f"{count} {name}" for name, count in sorted(counts.items())))
    print(f"{len(lives) - failed} lives hold, {failed} fail")
    if not failed:
        shutil.rmtree(root)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
