"""CPU usage, from two samples of the runtime's counters.

The agent takes samples only on request. The first request after a minute waits a second for two
samples; a later one gets the usage since the last.
"""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from wherry.agent.runtime.interface import ContainerStats
from wherry.api.clock import Clock

LEAST_S: Final = 1.0
"""The shortest time between two samples, because counters are coarse."""
MAX_S: Final = 60.0
"""An older sample does not show current usage."""
KEEP_S: Final = 10.0
"""A sample is kept for this long, so that frequent requests do not shorten the window."""


class ContainerStatsSource(Protocol):
    """A runtime with counters of its containers' usage."""

    async def stats(self) -> list[ContainerStats]:
        """Return the resource usage of every running container."""
        ...


class MachineCpuSource(Protocol):
    """A machine with a counter of its cpu time."""

    def cpu_usage_ns(self) -> int | None:
        """Return the machine's cpu time since boot; None means to sum the containers' instead."""
        ...


@dataclass(frozen=True, slots=True)
class CpuSample:
    """The containers' usage counters at one moment, and the machine's cpu time `machine_ns`."""

    at: float
    containers: tuple[ContainerStats, ...]
    machine_ns: int

    @property
    def cpu_ns(self) -> dict[str, int]:
        """Return the cumulative cpu time in nanoseconds by container id."""
        return {c.id: c.cpu_usage_ns for c in self.containers}


@dataclass(frozen=True, slots=True)
class CpuUsage:
    """CPU usage over the last `window_s`; rates in billionths of a core, by container id."""

    at: float
    window_s: float
    containers: tuple[ContainerStats, ...]
    nanocores: Mapping[str, int]
    machine_nanocores: int
    machine_ns: int


def cpu_usage_between(before: CpuSample, after: CpuSample) -> CpuUsage:
    """Return the cpu rates between two samples; a container new in `after` has no rate."""
    window_s = after.at - before.at
    was = before.cpu_ns
    rates = {c: _rate(was[c], ns, window_s) for c, ns in after.cpu_ns.items() if c in was}
    machine = _rate(before.machine_ns, after.machine_ns, window_s)
    return CpuUsage(after.at, window_s, after.containers, rates, machine, after.machine_ns)


def _rate(before: int, after: int, window_s: float) -> int:
    return max(0, round((after - before) / window_s))


def is_usable_baseline(
    before: CpuSample | None, now: float, running: Sequence[ContainerStats]
) -> bool:
    """Tell whether `before` is 1 to 60 s old and has a counter for each `running` container."""
    if before is None or not LEAST_S <= now - before.at <= MAX_S:
        return False
    return {c.id for c in running} <= before.cpu_ns.keys()


class UsageMeter:
    """Measures cpu usage rates by sampling the counters of a runtime and a machine."""

    def __init__(
        self, runtime: ContainerStatsSource, machine: MachineCpuSource, clock: Clock
    ) -> None:
        self._runtime = runtime
        self._machine = machine
        self._clock = clock
        self._before: CpuSample | None = None
        self._one = asyncio.Lock()

    async def measure(self) -> CpuUsage:
        """Return the CPU usage, after a second at most.

        Raises:
            UnavailableError: the runtime does not answer.
        """
        async with self._one:
            now = await self._sample()
            before = self._before
            if before is None or not is_usable_baseline(before, now.at, now.containers):
                before = now
                await asyncio.sleep(LEAST_S)
                now = await self._sample()
            if now.at - before.at >= KEEP_S:
                self._before = now
            else:
                self._before = before
            return cpu_usage_between(before, now)

    async def _sample(self) -> CpuSample:
        containers = tuple(await self._runtime.stats())
        machine_ns = self._machine.cpu_usage_ns()
        if machine_ns is None:
            machine_ns = sum(c.cpu_usage_ns for c in containers)
        return CpuSample(self._clock.now(), containers, machine_ns)
