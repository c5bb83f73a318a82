"""`scripts/soak aged`: a cluster of the last release ages, at scale 1 and at a larger one.

It fails if a step fails, a leader loses its Lease, or time or memory grow faster than the data.
"""

import argparse
import shutil
import sys
import tempfile
from pathlib import Path

from support import released
from support.clusters.aged import Life
from support.clusters.master_hosts import machines

NOISE = 1.5
"""Of CPU time: a linear step has the data's factor give or take this, a quadratic one its
square.
"""


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/soak aged", description=__doc__)
    parser.add_argument("--scale", type=int, default=10, help="times 90 MB and 100 definitions")
    scale = parser.parse_args().scale
    top = Path(tempfile.mkdtemp(prefix="wherry-aged-"))
    print(f"data and logs are in {top}, and stay there after a failure", flush=True)
    python = released.checkout(released.LAST, top / "release")
    lives = []
    faults = []
    for size in (1, scale):
        with machines(Path(tempfile.mkdtemp(dir=top)), 3) as three:
            lives.append(life := Life(three, size))
            life.live(filled_by=python)
            faults += life.complaints()
    small, large = (life.costs for life in lives)
    print(f"\n{scale} times the data{'':12}    CPU  memory")
    for step in list(small)[1:]:  # the first is the release's
        times = large[step].cpu_s / small[step].cpu_s
        memory = large[step].memory_mb / small[step].memory_mb
        print(f"{step:28} {times:6.1f}x {memory:6.1f}x")
        if max(times / NOISE, memory) > scale:
            faults.append(f"{step}: grows faster than the data")
    print("\n".join(faults) or "holds")
    if not faults:
        shutil.rmtree(top)
    return bool(faults)


if __name__ == "__main__":
    sys.exit(main())
