"""Owners come and go in the simulated world, and nothing is collected that has a living one.

    python -m support.world.owners SEED...       SEED may be a range: 1-20

Users create objects that own each other, in circles too, give them new owners at the moment when
the last one goes, and delete some in every way, while controller managers, API servers and
stores are killed. A watch writes down every revision of every object. The judge then asks at each
deletion that no user wanted: did the object name an owner that was there?
"""

import argparse
import asyncio
import itertools
import logging
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

import orjson

from support import virtual_loop
from support.world.cluster import World
from support.world.net import RemoteApi
from support.world.rollout import BrokenPromiseError, patiently, seeds
from wherry.api import kinds
from wherry.api.errors import ExpiredError, NotFoundError, StatusError, UnavailableError
from wherry.api.exchange import EventType

Json = dict[str, Any]
FOREGROUND: Final = "foregroundDeletion"
KINDS: Final = (kinds.CONFIG_MAP, kinds.SECRET)
"""Two kinds, because the cache of each lags in its own time."""
USERS: Final = 4
BUSY_S: Final = 20.0
SETTLE_S: Final = 120.0


@dataclass
class Story:
    """What happened: (revision, uid, object or None where it is gone), and who was to be
    deleted.
    """

    seed: int
    asked: set[str] = field(default_factory=set)
    history: list[tuple[int, str, Json | None]] = field(default_factory=list)
    collected: int = 0


async def record(api: RemoteApi, story: Story, kind: kinds.Kind, since: int) -> None:
    """Write down every change of a kind."""
    while True:
        try:
            async for batch in api.watch(kind, "default", revision=since):
                for event in batch:
                    since = event.revision
                    if event.type is not EventType.BOOKMARK:
                        obj = orjson.loads(event.object)
                        gone = event.type is EventType.DELETED
                        story.history.append((since, obj["metadata"]["uid"], None if gone else obj))
        except ExpiredError:
            raise
        except (UnavailableError, StatusError):
            pass
        await asyncio.sleep(0.2)


def reference(obj: Json) -> Json:
    meta = obj["metadata"]
    return {
        "apiVersion": obj["apiVersion"],
        "kind": obj["kind"],
        "name": meta["name"],
        "uid": meta["uid"],
        "blockOwnerDeletion": True,
    }


async def use(api: RemoteApi, story: Story, rng: Random, number: int) -> None:
    """Be a user: make objects, give them owners, delete some."""
    mine: list[tuple[kinds.Kind, Json]] = []
    loop = asyncio.get_running_loop()
    end_s = loop.time() + BUSY_S
    for turn in itertools.count():
        if loop.time() > end_s:
            return
        await asyncio.sleep(rng.choice((0.0, 0.003, 0.3)))
        kind = rng.choice(KINDS)
        if len(mine) < 4 or rng.random() < 0.4:
            owners = [
                reference(o) for _, o in rng.sample(mine, min(len(mine), rng.choice((0, 1, 1, 2))))
            ]
            meta = {"name": f"u{number}-{turn}", "ownerReferences": owners}
            body = orjson.dumps({"metadata": meta})
            raw = await patiently(api, "create", kind, body, "default")
            if raw:
                mine.append((kind, orjson.loads(raw)))
            continue
        (kind, obj), (_, owner) = rng.sample(mine, 2)
        meta = obj["metadata"]
        if rng.random() < 0.5:
            await adopt(api, kind, obj, owner)
            continue
        story.asked.add(meta["uid"])
        how = rng.choice(("Background", "Background", "Foreground", "Orphan"))
        with suppress(NotFoundError):
            await patiently(api, "delete", kind, meta["name"], "default", propagation=how)
        mine.remove((kind, obj))
        left = [each for each in mine if owned_by(each[1], meta["uid"])]
        for other_kind, other in left[:2]:  # in the moment when their owner goes
            await asyncio.sleep(rng.choice((0.0, 0.0, 0.005, 0.02)))
            await adopt(api, other_kind, other, rng.choice(mine)[1])


def owned_by(obj: Json, uid: str) -> bool:
    return any(ref["uid"] == uid for ref in obj["metadata"].get("ownerReferences", []))


async def adopt(api: RemoteApi, kind: kinds.Kind, obj: Json, owner: Json) -> None:
    """Give an object one more owner, if both are still there."""
    meta = obj["metadata"]
    try:
        now = orjson.loads(await api.get(kind, meta["name"], "default"))["metadata"]
        refs = now.get("ownerReferences", [])
        if now["uid"] != meta["uid"] or any(r["uid"] == owner["metadata"]["uid"] for r in refs):
            return
        patch = {
            "resourceVersion": now["resourceVersion"],
            "ownerReferences": [*refs, reference(owner)],
        }
        await api.patch(kind, meta["name"], orjson.dumps({"metadata": patch}), "default")
    except (UnavailableError, StatusError):
        return


async def trouble(world: World, rng: Random) -> None:
    """Kill what reads, decides and writes, and start it again."""
    while True:
        await asyncio.sleep(rng.uniform(0.5, 5.0))
        host = rng.choice(world.masters)
        name = rng.choice(("controller-manager", "controller-manager", "apiserver", "store"))
        if world.processes[host, name].running:
            world.kill(host, name)
        await asyncio.sleep(rng.uniform(0.1, 2.0))
        world.revive()


def judge(story: Story) -> None:
    """Hold each deletion against the owners of that moment.

    Raises:
        BrokenPromiseError: an object went that had a living owner.
    """
    there: dict[str, Json] = {}
    for revision, uid, obj in sorted(story.history, key=lambda each: each[0]):
        before = there.get(uid)
        begins = before is not None and "deletionTimestamp" not in before["metadata"]
        ends = obj is None or "deletionTimestamp" in obj["metadata"]
        if before is not None and begins and ends and uid not in story.asked:
            story.collected += 1
            refs = before["metadata"].get("ownerReferences", [])
            living = [ref["name"] for ref in refs if lives(there.get(ref["uid"]))]
            if living or not refs:
                name = before["metadata"]["name"]
                raise BrokenPromiseError(f"{name} went at {revision} though it had {living}")
        if obj is None:
            there.pop(uid, None)
        else:
            there[uid] = obj


def lives(owner: Json | None) -> bool:
    """Tell whether an owner is there, and does not wait for its dependents to go."""
    if owner is None:
        return False
    meta = owner["metadata"]
    return "deletionTimestamp" not in meta or FOREGROUND not in meta.get("finalizers", [])


def unsettled(objects: Sequence[Json]) -> list[str]:
    """Return what the collector has still to do: objects that wait, or name an owner that is
    gone.
    """
    uids = {obj["metadata"]["uid"] for obj in objects}
    return [
        obj["metadata"]["name"]
        for obj in objects
        if "deletionTimestamp" in obj["metadata"]
        or any(r["uid"] not in uids for r in obj["metadata"].get("ownerReferences", []))
    ]


async def tell(story: Story) -> None:
    async with World(story.seed, nodes=0) as world:
        rng = world.chance()
        api = world.client()
        while not await world.objects(kinds.SERVICE_ACCOUNT, "default"):
            await asyncio.sleep(0.5)
        since = {}
        for kind in KINDS:
            page = await api.list(kind, "default")
            since[kind] = page.revision
            for raw in page.items:
                obj = orjson.loads(raw)
                story.history.append((0, obj["metadata"]["uid"], obj))
        watching = [world.spawn(record(world.client(), story, k, since[k])) for k in KINDS]
        watching.append(world.spawn(trouble(world, rng)))
        users = [world.spawn(use(world.client(), story, world.chance(), n)) for n in range(USERS)]
        await asyncio.gather(*users)
        watching.pop().cancel()
        world.revive()
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + SETTLE_S
        while left := unsettled([o for k in KINDS for o in await world.objects(k, "default")]):
            if loop.time() > deadline_s:
                raise BrokenPromiseError(f"not collected after {SETTLE_S:.0f} s: {left}")
            await asyncio.sleep(1.0)
        await asyncio.sleep(2.0)
        for task in watching:
            task.cancel()
    judge(story)


def run(seed: int) -> Story:
    """Tell one story to its end.

    Raises:
        BrokenPromiseError: and says how to replay it.
    """
    story = Story(seed)
    try:
        virtual_loop.run(tell(story))
    except BaseException as error:
        error.add_note(
            "replay: PYTHONHASHSEED=0 PYTHONPATH=tests .venv/bin/python "
            f"-m support.world.owners {seed}"
        )
        raise
    return story


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("seeds", nargs="+", type=seeds)
    options = parser.parse_args()
    logging.basicConfig(level="CRITICAL")
    for seed in itertools.chain.from_iterable(options.seeds):
        story = run(seed)
        print(
            f"seed {seed}: {len(story.history)} revisions, {story.collected} collected", flush=True
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())
