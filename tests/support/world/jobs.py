"""Jobs run while masters and agents are killed: one seed, one story.

    python -m support.world.jobs SEED... [--trace]       SEED may be a range: 1-20

Promises: a Job never has more pods than `parallelism`, at any moment; at the end its counters are
the numbers of its pods that succeeded and failed; and no pod keeps the finalizer.
"""

import argparse
import asyncio
import itertools
import logging
import sys
from collections import Counter
from typing import Any, Final

import orjson

from support import virtual_loop
from support.world.cluster import World
from support.world.rollout import BrokenPromiseError, Story, Truth, ended, patiently, seeds, trouble
from wherry.api import kinds

Json = dict[str, Any]
END_S: Final = 900.0
TRACKING: Final = "batch.kubernetes.io/job-tracking"


def job(name: str, code: int, **spec: Any) -> Json:
    notes = {"wherry.io/hollow-run-seconds": "2", "wherry.io/hollow-exit-code": str(code)}
    pod = {"restartPolicy": "Never", "containers": [{"name": "c", "image": "busybox"}]}
    template = {"metadata": {"annotations": notes}, "spec": pod}
    return {"metadata": {"name": name}, "spec": {**spec, "template": template}}


JOBS: Final = {
    "plain": job("plain", 0, parallelism=3, completions=40),
    "indexed": job("indexed", 0, parallelism=3, completions=40, completionMode="Indexed"),
    "failing": job("failing", 1, parallelism=2, completions=9, backoffLimit=3),
}


def pods_of(pods: list[Json], name: str) -> list[Json]:
    return [p for p in pods if p["metadata"].get("labels", {}).get("job-name") == name]


async def observe(truth: Truth) -> None:
    """Hold the first promise against the truth, over and over."""
    while True:
        pods = truth.pods()
        for name, obj in JOBS.items():
            mine = [p for p in pods_of(pods, name) if not ended(p)]
            active = [p for p in mine if "deletionTimestamp" not in p["metadata"]]
            if len(active) > obj["spec"]["parallelism"]:
                raise BrokenPromiseError(f"{name} has {len(active)} pods")
        await asyncio.sleep(0.05)


async def finished(world: World) -> dict[str, Json]:
    """Wait for the end of every Job, and return their statuses."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + END_S
    while True:
        found = {o["metadata"]["name"]: o.get("status", {}) for o in await world.objects(kinds.JOB)}
        ends = {
            name: c["type"]
            for name, status in found.items()
            for c in status.get("conditions", [])
            if c["type"] in ("Complete", "Failed")
        }
        if len(ends) == len(JOBS):
            return found
        if loop.time() > deadline_s:
            raise BrokenPromiseError(f"no end after {END_S:.0f} s: {found}")
        await asyncio.sleep(1.0)


def check_end(statuses: dict[str, Json], pods: list[Json]) -> None:
    for name, status in statuses.items():
        mine = pods_of(pods, name)
        phases = Counter(p["status"]["phase"] for p in mine)
        counted = {p: status.get(p.lower(), 0) for p in ("Succeeded", "Failed")}
        if counted != {p: phases[p] for p in counted}:
            raise BrokenPromiseError(f"{name} counted {counted}, and its pods are {phases}")
        held = [p for p in mine if TRACKING in p["metadata"].get("finalizers", [])]
        if held or status["uncountedTerminatedPods"]:
            raise BrokenPromiseError(f"{name} ended before it had counted all of its pods")


async def tell(story: Story) -> None:
    async with World(story.seed) as world:
        rng = world.chance()
        await world.settled()
        for obj in JOBS.values():
            await patiently(world.client(), "create", kinds.JOB, orjson.dumps(obj), "default")
        watching = world.spawn(observe(Truth(world)))
        await trouble(world, story, rng)
        story.tell("revive everything")
        world.revive()
        statuses = await finished(world)
        check_end(statuses, list(await world.objects(kinds.POD, "default")))
        watching.cancel()
        story.end_s = asyncio.get_running_loop().time()


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("seeds", nargs="+", type=seeds)
    parser.add_argument("--trace", action="store_true")
    options = parser.parse_args()
    logging.basicConfig(level="CRITICAL")
    for seed in itertools.chain.from_iterable(options.seeds):
        story = Story(seed, nodes_die=False, trace=options.trace)
        try:
            virtual_loop.run(tell(story))
        except BaseException as error:
            error.add_note(
                "replay: PYTHONHASHSEED=0 PYTHONPATH=tests .venv/bin/python "
                f"-m support.world.jobs {seed} --trace"
            )
            raise
        print(f"seed {seed}: {len(story.faults)} faults, {story.end_s:.1f} s", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
