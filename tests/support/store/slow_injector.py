"""Makes the faults of `slow_faults.py` happen, and writes down who is healthy when."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from support.slow_link import SlowLink
from support.store.faults import LEADER, Fault
from support.store.liveness import Phase
from support.store.process import Process
from support.store.slow_faults import FOLLOWER, OTHERS
from support.store.world import StoreWorld

_HEALTHY_BITS_PER_S = 1e9


@dataclass(eq=False)
class _Sickness:
    """A fault in force.

    Attributes:
        victims: Whom it touches; without the first of them, the others are unharmed.
        ways: The directions of links that it slows.
        link: The one queue that these share.
    """

    kind: str
    victims: list[str]
    ways: list[tuple[str, str]]
    link: SlowLink
    level: float = 0.0


class SlowInjector:
    """Starts the members as processes, and makes them sick. A healthy fsync takes `fsync_s`."""

    def __init__(self, world: StoreWorld, fsync_s: float, note: Callable[[str], None]) -> None:
        self.phases: list[Phase] = []
        self._world = world
        self._fsync_s = fsync_s
        self._note = note
        self._processes: dict[str, Process] = {}
        self._in_force: list[_Sickness] = []
        self._apply()

    async def run(self, faults: Sequence[Fault]) -> None:
        """Let everything happen, and be over."""
        async with asyncio.TaskGroup() as tasks:
            for fault in faults:
                tasks.create_task(self._one(fault))

    async def _one(self, fault: Fault) -> None:
        loop = asyncio.get_running_loop()
        await asyncio.sleep(max(0.0, fault.at_s - loop.time()))
        end_s = loop.time() + fault.for_s
        if fault.kind in ("crash", "isolate"):
            named = fault.arguments
            levels = "1"
            step_s = "0"
        else:
            named = fault.arguments[:-2]
            (levels, step_s) = fault.arguments[-2:]
        sickness = self._sickness(fault.kind, named)
        title = " ".join([fault.kind, *sickness.victims])
        self._in_force.append(sickness)
        if fault.kind == "crash":
            await self._world.kill(sickness.victims[0])
        for level in levels.split(","):
            sickness.level = float(level)
            self._note(f"{title} at level {level}")
            self._apply()
            if loop.time() + float(step_s) >= end_s:
                break
            await asyncio.sleep(float(step_s))
        await asyncio.sleep(end_s - loop.time())
        self._note(f"{title} is over")
        self._in_force.remove(sickness)
        sickness.link.bytes_per_s = _HEALTHY_BITS_PER_S / 8  # for what is still in its queue
        if fault.kind == "isolate":
            self._world.streams.heal()
        self._apply()

    def _sickness(self, kind: str, named: Sequence[str]) -> _Sickness:
        victims: list[str] = []
        ends: list[Sequence[str]] = []
        for word in named:
            if word == OTHERS:
                ends.append(self._world.names)
            else:
                victims.append(self._whom(word, victims))
                ends.append(victims[-1:])
        ways = [(a, b) for a in ends[0] for b in ends[1] if a != b] if len(ends) == 2 else []
        return _Sickness(kind, victims, ways, SlowLink(_HEALTHY_BITS_PER_S))

    def _whom(self, word: str, taken: Sequence[str]) -> str:
        if word not in (LEADER, FOLLOWER):
            return word
        leader = self._world.leader()
        touched = self._touched()

        def misfit(name: str) -> tuple[bool, bool, bool]:
            return name in taken, (name == leader) != (word == LEADER), name in touched

        return min(self._world.names, key=misfit)

    def _touched(self) -> set[str]:
        return {name for one in self._in_force for name in one.victims}

    def _worst(self, kind: str, name: str | None = None) -> float:
        """Return the highest level of a kind, at a member or anywhere; 0 if there is none."""
        alike = [one for one in self._in_force if one.kind == kind]
        return max((one.level for one in alike if name in (None, *one.victims)), default=0.0)

    def _apply(self) -> None:
        """Work everything out anew, so that the end of one fault does not end another."""
        world = self._world
        fsync_s = max(self._fsync_s, self._worst("disks"))
        for name in world.names:
            disk = world.disks[name]
            disk.slow_s = max(fsync_s, self._worst("disk", name))
            if name not in world.replicas and not self._worst("crash", name):
                process = self._processes[name] = Process()
                disk.on_wait = process.block
                process.run(partial(world.start, name))
            self._processes[name].cpu_wait_s = self._worst("cpu", name)
        self._apply_to_links()
        sick = {one.victims[0] for one in self._in_force if one.victims}
        has_majority = len(sick) < len(world.names) / 2
        healthy = frozenset(world.names) - self._touched() if has_majority else frozenset()
        self.phases.append(Phase(asyncio.get_running_loop().time(), healthy, fsync_s))

    def _apply_to_links(self) -> None:
        streams = self._world.streams
        streams.links = {}
        streams.lag_s = {}
        for one in self._in_force:
            if one.kind == "isolate":
                streams.isolate(one.victims[0], self._world.names)
            elif one.kind == "lag":
                for way in one.ways:
                    streams.lag_s[way] = max(one.level, streams.lag_s.get(way, 0.0))
            elif one.kind == "rate":
                one.link.bytes_per_s = one.level * 1000 / 8
                streams.links.update(dict.fromkeys(one.ways, one.link))
