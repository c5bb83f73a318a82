"""Scans the cluster for broken objects as `wherry why -A` does, pausing to limit CPU use.

A scan takes 20 ms in a small cluster and a second with 10,000 pods, so the pauses are multiples of
its CPU time. While nothing has changed and nothing is wrong, only the passing of time can alter a
diagnosis, so scans are rarer.
"""

import asyncio
import gc
import logging
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from itertools import count
from random import Random
from typing import Final

from wherry.alerts.cause import cause_of, title_of
from wherry.alerts.decide import Cause
from wherry.alerts.mirror import Mirror, MirrorReader
from wherry.alerts.settings import Settings
from wherry.api.clock import Clock
from wherry.api.errors import WherryError
from wherry.api.kinds import ENDPOINT_SLICE
from wherry.client.api import Api
from wherry.client.interactive.failover import SERVER_NAME, servers_of
from wherry.client.kubeconfig import ClientConfig
from wherry.control.explanation import BROKEN, HINT
from wherry.explain.reader import CachedReader
from wherry.explain.survey import Problem, survey
from wherry.process.trouble import Trouble
from wherry.system.memory import give_back

log = logging.getLogger(__name__)
BUSY_S: Final = 10.0
BUSY_FACTOR: Final = 20
IDLE_S: Final = 60.0
IDLE_FACTOR: Final = 1000
MAX_PAUSE_S: Final = 900.0


class Objects:
    """Repeatedly scans the cluster's objects for problems that should raise alerts.

    Attributes:
        causes: The problems of the last scan; None while the cluster cannot be read.
        hidden: The titles of the objects whose state a lost node hides.
        trouble: Why the cluster cannot be read.
    """

    def __init__(self, api: Api, clock: Clock, rng: Random, rest: ClientConfig) -> None:
        self.causes: list[Cause] | None = None
        self.hidden: frozenset[str] = frozenset()
        self.trouble = Trouble(log, "the cluster can be read again")
        self._api = api
        self._clock = clock
        self._rng = rng
        self._own = self._rest = rest
        self._worded: dict[tuple[str, bool], tuple[float, Cause]] = {}

    async def run(self, settings: Callable[[], Settings]) -> None:
        """Scan the cluster repeatedly, storing its problems in `causes`, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            mirror = Mirror(self._api, tasks, self._rng)
            for look in count():
                mirror.changed.clear()
                settled, cpu_s = False, 0.0
                try:
                    self.causes, settled, cpu_s = await asyncio.to_thread(
                        self._look, mirror, asyncio.get_running_loop(), settings()
                    )
                    self.trouble.succeeded()
                except (WherryError, TimeoutError) as error:
                    self.causes = None
                    self.trouble.failed(f"cannot read the cluster: {error}")
                    await self._change_server(look)
                busy_s = max(1.0, min(BUSY_S, settings().for_s / 4), BUSY_FACTOR * cpu_s)
                idle_s = min(MAX_PAUSE_S, max(IDLE_S, IDLE_FACTOR * cpu_s))
                await asyncio.sleep(busy_s)
                if settled:
                    with suppress(TimeoutError):
                        await asyncio.wait_for(mirror.changed.wait(), idle_s - busy_s)

    async def _change_server(self, turn: int) -> None:
        """Switch to the next API server, round robin by `turn`: the local one may be down."""
        with suppress(WherryError):
            labels = "kubernetes.io/service-name=kubernetes"
            slices = await self._api.list(ENDPOINT_SLICE, "default", labels=labels)
            others = [
                replace(self._own, server=server, server_name=SERVER_NAME)
                for server in servers_of(slices.items)
            ]
            self._rest = [self._own, *others][turn % (1 + len(others))]

    def _look(
        self, mirror: Mirror, loop: asyncio.AbstractEventLoop, settings: Settings
    ) -> tuple[list[Cause], bool, float]:
        """Scan the cluster once; return (problems, all is settled, CPU seconds used).

        Settled means that `wherry why` found nothing more serious than hints.
        """
        began_s = time.thread_time()
        settled = self._survey(mirror, loop, settings)
        gc.collect()  # the decoded objects hang in cycles, and an idle process collects too late
        give_back()
        return [cause for _, cause in self._worded.values()], settled, time.thread_time() - began_s

    def _survey(self, mirror: Mirror, loop: asyncio.AbstractEventLoop, settings: Settings) -> bool:
        with closing(MirrorReader(self._rest, self._clock, mirror, loop)) as server:
            reader = CachedReader(server, without=("recent output",))  # it gives only hints
            problems = survey(reader, evidence=False).problems
            broken = [
                problem
                for problem in problems
                if problem.answer.state == BROKEN
                and problem.answer.about.namespace not in settings.ignored_namespaces
            ]
            self._worded = {
                (problem.key, settings.logs): self._word(problem, reader, settings)
                for problem in broken
            }
        lost = (problem for problem in problems if problem.answer.reason == "NodeNotReady")
        self.hidden = frozenset(title_of(ref) for problem in lost for ref in problem.affected)
        return all(problem.answer.state == HINT for problem in problems)

    def _word(
        self, problem: Problem, reader: CachedReader, settings: Settings
    ) -> tuple[float, Cause]:
        """Return (monotonic time of wording, alert cause) for a `wherry why` problem.

        Evidence costs requests to nodes, so a result is reused for half of the `for` duration.
        """
        now_s = self._clock.monotonic()
        known = self._worded.get((problem.key, settings.logs))
        if known and now_s - known[0] < settings.for_s / 2:
            return known
        return now_s, cause_of(problem, reader, logs=settings.logs)
