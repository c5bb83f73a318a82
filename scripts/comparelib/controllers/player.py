"""Plays stories on both sides, and compares the objects after each step.

Nothing tells when controllers are done. A step has settled when both sides agree and have been
quiet for a moment; it differs only after a much longer quiet. Time counts in ticks, each of which
needs an answer from both API servers, so that a busy machine does not look quiet.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from itertools import count

import aiohttp

from comparelib.controllers import known, kubelet, steps
from comparelib.controllers.cluster import WATCHED, Cluster, Stage, path_of
from comparelib.controllers.control_planes import ControlPlanes
from comparelib.controllers.snapshot import (
    STORY,
    WOKEN,
    differences,
    take_snapshot,
    throttled_events,
)
from comparelib.controllers.stories import Story
from comparelib.controllers.stories.parts import node

_TICK_S = 0.2
_RESTLESS_S = 90.0
_MAX_REQUESTS = 12


@dataclass
class Outcome:
    """How many steps were compared, the listed lines of all, and the unlisted ones of the last."""

    steps: int = 0
    refused: int = 0
    listed: set[str] = field(default_factory=set)
    unlisted: list[str] = field(default_factory=list)


class Player:
    def __init__(self, theirs: Cluster, ours: Cluster) -> None:
        self.clusters = theirs, ours
        self._numbers = count()
        self._tick = asyncio.Event()

    async def keep_time(self) -> None:
        while True:
            await asyncio.sleep(_TICK_S)
            for cluster in self.clusters:
                await cluster.get("/api/v1/namespaces/default")
            self._tick.set()
            self._tick.clear()

    async def open_stages(self) -> list[Stage]:
        """Create a namespace on both sides, and wait until it takes pods."""
        name = f"story{next(self._numbers)}x"
        stages = [cluster.add_stage(name) for cluster in self.clusters]
        for stage in stages:
            await steps.create("Namespace", STORY).act(stage)
        async with asyncio.timeout(300):
            while not all(stage.all_of("ServiceAccount") for stage in stages):
                await self._tick.wait()
        return stages

    async def play(self, story: Story, *, slowness: int = 1) -> Outcome:
        """Play until the end, an unlisted difference, or a departure after which the sides part."""
        stages = await self.open_stages()
        outcome = Outcome()
        for step in story.steps:
            theirs, ours = await asyncio.gather(*(step.act(stage) for stage in stages))
            if theirs == ours:
                lines = await self._settle(
                    stages, story.family.quiet_s * slowness, story.family.patience_s
                )
            else:
                lines = [f"status code: {theirs} <> {ours}"]
            outcome.steps += 1
            outcome.refused += theirs >= 400
            unlisted = [line for line in lines if not known.pattern_of(line)]
            if unlisted and (departure := known.departure(*stages)):
                outcome.listed.add(departure)
                break
            outcome.listed |= {*lines} - {*unlisted}
            if unlisted:
                outcome.unlisted = unlisted
                break
        for cluster, stage in zip(self.clusters, stages, strict=True):
            del cluster.stages[stage.name]
            await _clean_up(stage)
        return outcome

    async def _settle(self, stages: list[Stage], quiet_s: float, patience_s: float) -> list[str]:
        changes = -1
        still_s = 0.0
        lines: list[str] | None = None
        woken_for: list[str] = []
        for _ in range(int(_RESTLESS_S / _TICK_S)):
            await self._tick.wait()
            still_s += _TICK_S
            if changes != (changes := sum(stage.changes for stage in stages)):
                still_s = 0.0
                lines = None
                if known.has_endless_reservation(*stages):
                    break
            if still_s >= quiet_s:
                lines = lines or _compare(stages)
                if still_s >= patience_s or all(map(known.pattern_of, lines)):
                    return lines
                if lines != woken_for:
                    woken_for = lines
                    await _refresh_statuses(stages[0])
        writes = " <> ".join(str(stage.changes) for stage in stages)
        return [f"the objects never stop changing: {writes} writes", *_compare(stages)]


async def _refresh_statuses(theirs: Stage) -> None:
    """Make Kubernetes count again; it misses a new NoSchedule taint, and a workload's new scale."""
    for kind in ("DaemonSet", "PodDisruptionBudget"):
        await steps.patch(kind, 0, metadata={"labels": {WOKEN: str(theirs.changes)}}).act(theirs)


def _compare(stages: list[Stage]) -> list[str]:
    lines = differences(*(take_snapshot(s.objects.values(), s.aliases) for s in stages))
    throttled = tuple(line for s in stages for line in throttled_events(s.all_of("Event")))
    return [line for line in dict.fromkeys(lines) if not line.startswith(throttled)]


async def _clean_up(stage: Stage) -> None:
    """Delete what keeps controllers busy. Deleting the namespace would cost more than the story."""
    for kind, name in stage.objects:
        if kind in ("Node", "PersistentVolume", "ResourceSlice"):
            await steps.delete(kind, name).act(stage)
    for kind in dict.fromkeys(kind for kind, _ in stage.objects):  # owners first
        if WATCHED[kind].namespaced and kind not in ("ConfigMap", "Event", "ServiceAccount"):
            options = {"gracePeriodSeconds": 0, "propagationPolicy": "Background"}
            await stage.send("DELETE", path_of(kind), options)


@asynccontextmanager
async def connected(planes: ControlPlanes) -> AsyncIterator[Player]:
    """Run the watches, the kubelets and the clock of a player."""
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        clusters = []
        for port in (planes.theirs, planes.ours):
            http = aiohttp.ClientSession(
                f"https://127.0.0.1:{port}",
                connector=aiohttp.TCPConnector(ssl=planes.tls, limit=len(WATCHED) + _MAX_REQUESTS),
                timeout=aiohttp.ClientTimeout(),
            )
            await stack.enter_async_context(http)
            clusters.append(
                Cluster(http, lambda stage, obj: tasks.create_task(kubelet.react(stage, obj)))
            )
        player = Player(*clusters)
        endless = [tasks.create_task(each.watch(kind)) for each in clusters for kind in WATCHED]
        endless.append(tasks.create_task(player.keep_time()))
        for stage in await player.open_stages():
            await node().act(stage)  # evictions stop in a cluster without any ready node
        yield player
        for task in endless:
            task.cancel()
