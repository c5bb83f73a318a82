"""Runs stories side by side on one master.

They share only the saving and restoring of its store.
"""

import asyncio
import threading
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path
from random import Random

import uvloop
import yaml

from support import forks
from support.clusters.hollow import HollowCluster, first_port, lasting_cluster
from support.lost_rows.set_story import SetStory
from support.lost_rows.site import Rest, Site
from support.lost_rows.story import Story
from wherry.api.kinds import CUSTOM_RESOURCE_DEFINITION

AnyStory = Story | SetStory


@contextmanager
def _event_loop() -> Iterator[asyncio.AbstractEventLoop]:
    """Run the agents' loop in a thread: uvloop, as in their real processes.

    asyncio's own loop leaks the socket that it is accepting when a story stops an agent's server.
    """
    loop = uvloop.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        yield loop
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def _wherry(*words: str | Path) -> None:
    done = forks.run([*forks.WHERRY, *words])
    assert done.returncode == 0, done.stdout + done.stderr


def _restore_store(cluster: HollowCluster, file: Path) -> None:
    _wherry("restore", file, "--data-dir", cluster.directory, "--yes")


def _define_backup_tasks(cluster: HollowCluster) -> None:
    text = (files("wherry.addons.backup") / "manifests/definitions.yaml").read_text()
    with closing(Rest(cluster, "")) as rest:
        assert rest.send("POST", CUSTOM_RESOURCE_DEFINITION, "", yaml.safe_load(text))


@dataclass(frozen=True)
class Plot:
    """Steps by name, in the place of random ones: before the snapshot, and before its restore."""

    before: Sequence[str] = ()
    between: Sequence[str] = ()


def play(
    seeds: Sequence[int], home: Path, plots: Mapping[int, Plot] | None = None
) -> dict[int, str]:
    """Play a story for each seed; return the transcript of each that has broken a promise."""
    port = first_port()
    failures = dict[int, str]()
    rng = Random(seeds[0])

    def everyone(part: Callable[[AnyStory], None]) -> None:
        def attempt(story: AnyStory) -> None:
            try:
                if story.seed not in failures:
                    part(story)
            except Exception:  # the other stories go on
                failures[story.seed] = "\n".join([*story.log, traceback.format_exc(-2)])

        with ThreadPoolExecutor(len(stories)) as threads:
            list(threads.map(attempt, stories))

    def go_on(story: AnyStory, steps: int, part: Callable[[Plot], Sequence[str]]) -> None:
        if plots is None:
            story.go_on(steps)
        else:
            story.take_steps(part(plots[story.seed]))

    def master() -> HollowCluster:
        return running.enter_context(lasting_cluster(home / "data", port, "--name=m", "--nodes=1"))

    with _event_loop() as loop, ExitStack() as running, ExitStack() as nodes:
        cluster = master()
        _define_backup_tasks(cluster)
        stories = list[AnyStory]()
        for seed in seeds:
            site = Site(cluster, f"story-{seed}", home / str(seed), loop)
            stories.append((SetStory if seed % 3 == 2 else Story)(seed, cluster, site))
            nodes.callback(site.stop)
            nodes.callback(stories[-1].rest.close)
        before = rng.randint(0, 2)
        between = rng.randint(2, 4)
        everyone(lambda story: (story.begin(), go_on(story, before, lambda plot: plot.before)))
        everyone(lambda story: story.store_was_saved())
        _wherry(
            "store",
            "snapshot",
            "save",
            home / "snapshot",
            "--socket",
            cluster.directory / "store.sock",
        )
        everyone(lambda story: go_on(story, between, lambda plot: plot.between))
        running.close()
        _restore_store(cluster, home / "snapshot")
        master()
        everyone(
            lambda story: (story.store_was_restored(), go_on(story, 2, lambda _: ()), story.end())
        )
    return failures
