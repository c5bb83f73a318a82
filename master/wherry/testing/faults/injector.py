"""What a test can ask of the faults, in the cluster's process.

Waiting is counted in ticks during which the cluster's clock skips nothing. The operator lives in
real time, and a machine that pauses makes a tick longer instead of using up the wait.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from dataclasses import astuple
from typing import Any, Final, Protocol

import orjson

from wherry.api.errors import ConfigError
from wherry.apiserver.cache.cache import WatchCache
from wherry.apiserver.registry.registry import Registry
from wherry.apiserver.verbs import Verbs
from wherry.testing.faults.fault import Effect, Fault
from wherry.testing.faults.schedule import Hold, Record, Rule, Schedule
from wherry.testing.faults.state import NOT_COMPARED
from wherry.testing.faults.verbs import FaultyVerbs
from wherry.testing.loop import ClusterLoop
from wherry.testing.processes import Process

Message = dict[str, Any]
_TICK_S: Final = 0.05
_RELIST_S: Final = 5.0
"""client-go pauses for a second or two after a 410. Other watches are never opened again."""
_RESTART_S: Final = 0.5
_LONGEST_HOLD: Final = 10
"""In units of the settling time; a busy cluster must not hold a watch for ever."""


class Host(Protocol):
    """The cluster's process."""

    @property
    def loop(self) -> ClusterLoop:
        """Its event loop."""
        ...

    @property
    def registry(self) -> Registry:
        """The API server's registry."""
        ...

    @property
    def processes(self) -> Mapping[str, Process]:
        """The operators."""
        ...

    def spawn(self, main: Coroutine[Any, Any, None], /) -> object:
        """Run a task beside the components."""
        ...


class Injector:
    """Answers the messages of `controls.py` and `sweep.py`; each `do_X` is the operation X."""

    _verbs: FaultyVerbs

    def __init__(self, host: Host) -> None:
        self._host = host
        self._schedule = Schedule(self._pid_of)
        self._settle_s = 1.0
        self.restarts = False
        """An operator that exits is started again, as by a kubelet: exiting on an error is right."""
        self._ending: set[int] = set()
        """The holds that end by themselves."""

    def wrap(self, verbs: Verbs) -> Verbs:
        """Return the verbs for the API server's clients; call this once, before `control`."""
        self._verbs = FaultyVerbs(verbs, self._schedule, self)
        return self._verbs

    async def control(self, message: Message) -> Message:
        """Perform `{"do": OPERATION, ARGUMENT: VALUE, ...}`.

        Raises:
            ConfigError: the test has asked for something impossible.
        """
        arguments = dict(message)
        result = getattr(self, f"do_{arguments.pop('do')}")(**arguments)
        return {"result": await result if asyncio.iscoroutine(result) else result}

    # -- `verbs.Surroundings` ---------------------------------------------------------------

    def revision(self) -> int:
        """Return the cluster's resourceVersion."""
        return self._host.registry.feed.revision

    def restart(self, user: str) -> None:
        """Kill the running processes of a user, and start them again."""
        for process in self._host.processes.values():
            if process.user == user and process.wanted:
                process.kill()
                with suppress(ConfigError):  # the test has removed the program, and will notice
                    process.start()

    def hold_until_quiet(self, hold: Hold) -> None:
        """Begin a hold that ends when nothing happens any more."""
        number = self._hold(hold)
        self._ending.add(number)

        async def end() -> None:
            await self._quiet(self._settle_s * _LONGEST_HOLD)
            await self._catch_up(number)
            self._ending.remove(number)

        self._host.spawn(end())

    async def _catch_up(self, number: int) -> None:
        """End a hold, and give the watches that expire time to come back."""
        before = list(self._verbs.watches)
        self.do_release(number)
        ended = {(watch.user, watch.resource) for watch in before if watch.ended}

        def are_back() -> bool:
            return ended <= {(w.user, w.resource) for w in self._verbs.watches if not w.ended}

        await self._until(are_back, _RELIST_S)

    # -- single faults ----------------------------------------------------------------------

    def do_resolve(self, resource: str) -> str:
        """Return `deployments.apps/scale` for `deploy/scale`, `Deployment/scale` and so on."""
        name, slash, part = resource.lower().partition("/")
        for row in self._host.registry.catalogue.rows:
            kind = row.kind
            names = (kind.plural, kind.kind.lower(), *row.short_names)
            if name in names or name in (f"{each}.{kind.group}" for each in names):
                if slash and row.subresource(part) is None:
                    raise ConfigError(f"{kind.qualified} have no subresource {part!r}")
                return f"{kind.qualified}{slash}{part}"
        raise ConfigError(f'the server doesn\'t have a resource type "{name}"')

    def do_inject(self, user: str, fault: list[Any], times: int) -> int:
        """Add a rule and return its number."""
        rule = Rule(user, Fault(Effect(fault[0]), *fault[1:]), times)
        if rule.fault.effect is Effect.CRASH and user and not self._pid_of(user):
            raise ConfigError(f"the user {user!r} has no process to crash: use cluster.run first")
        self._schedule.rules.append(rule)
        return len(self._schedule.rules) - 1

    async def do_given(self, number: int, least: int = 0, timeout_s: float = 0) -> int:
        """Return how often a rule has hit, once that is `least` or the time is over."""
        rule = self._schedule.rules[number]
        await self._until(lambda: rule.given >= least, timeout_s)
        return rule.given

    def do_cancel(self, number: int) -> None:
        """Let a rule hit no more requests."""
        self._schedule.rules[number].times = 0

    async def do_revision(self) -> int:
        """Return a resourceVersion that includes every acknowledged write."""
        await self._tick()
        return self.revision()

    def do_hold(self, **fields: Any) -> int:
        """Begin a `Hold` and return its number."""
        hold = Hold(**fields)
        if hold.revision > self.revision():
            raise ConfigError(f"the cluster has not reached the resourceVersion {hold.revision}")
        return self._hold(hold)

    def _hold(self, hold: Hold) -> int:
        number = self._schedule.hold(hold)
        self._verbs.apply_holds()
        return number

    def do_release(self, number: int) -> None:
        """End a hold."""
        hold = self._schedule.holds.pop(number)
        if hold.expires:
            self.do_end_watches(hold.user, hold.resource, expired=True)
        self._verbs.apply_holds()

    def do_end_watches(self, user: str, resource: str, *, expired: bool) -> int:
        """End the open watches of a user, and return how many there were."""
        chosen = Hold(user, resource)
        watches = [
            watch
            for watch in self._verbs.watches
            if self._schedule.covers(chosen, watch.user, watch.resource)
        ]
        for watch in watches:
            watch.end(expired=expired)
        return len(watches)

    # -- the sweep --------------------------------------------------------------------------

    def do_record(self, settle_s: float, *, restarts: bool) -> None:
        """Begin to record what the operators do."""
        self._schedule.record = Record()
        self._settle_s, self.restarts = settle_s, restarts
        if restarts:
            self._host.spawn(self._restart_exited())

    async def _restart_exited(self) -> None:
        while True:
            await asyncio.sleep(_RESTART_S)
            for process in self._host.processes.values():
                if process.wanted and process.returncode is not None:
                    with suppress(ConfigError):  # the test has removed the program
                        process.start()

    async def do_settle(self, timeout_s: float) -> Message:
        """Wait until holds have ended, operators are at work and all is quiet; return the run."""
        record = self._schedule.record or Record()
        await self._until(lambda: not self._ending, timeout_s)
        return {
            "rests": await self._at_rest(timeout_s),
            "objects": [
                (cache.resource.kind.qualified, orjson.loads(entry.object))
                for cache in self._compared()
                for entry in cache.scan()
            ],
            "writes": [astuple(call) for call in record.writes],
            "watched": sorted({c.resource for _, _, c in record.calls if c.verb == "watch"}),
            "reads_cache": record.reads_cache,
        }

    async def do_travel(self, number: int, timeout_s: float) -> bool:
        """Restart an operator on an API server that is as far behind as a rule has marked.

        When the operator is done, it must list again. If it got the events in between, a race in its
        work queue would decide which of them it acts on, and a replay might end differently.
        Return whether any read was stale.
        """
        if (marked := self._schedule.rules[number].marked) is None:
            return False
        user, revision = marked
        before = self._verbs.stale_reads
        hold = self._hold(Hold(user, expires=True, revision=revision))
        self.restart(user)
        await self._at_rest(timeout_s)
        await self._catch_up(hold)
        return self._verbs.stale_reads > before

    async def _at_rest(self, timeout_s: float) -> bool:
        record = self._schedule.record or Record()

        def are_at_work() -> bool:
            users = {process.user for process in self._host.processes.values() if process.wanted}
            return not any(record.is_starting(user, self._pid_of(user)) for user in users)

        return await self._until(are_at_work, timeout_s) and await self._quiet(timeout_s)

    async def _quiet(self, timeout_s: float) -> bool:
        """Wait until no object has changed, and no operator has asked anything new, for a while."""
        last, ticks = self._activity(), 0

        def is_quiet() -> bool:
            nonlocal last, ticks
            activity = self._activity()
            last, ticks = activity, ticks + 1 if activity == last else 0
            return ticks * _TICK_S > self._settle_s

        return await self._until(is_quiet, self._settle_s + timeout_s)

    def _activity(self) -> tuple[int, int]:
        record = self._schedule.record or Record()
        return max(cache.changed for cache in self._compared()), len(record.calls)

    async def _until(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        for _ in range(round(timeout_s / _TICK_S)):
            if condition():
                return True
            await self._tick()
        return condition()

    async def _tick(self) -> None:
        with self._host.loop.real_time():
            await asyncio.sleep(_TICK_S)

    def _compared(self) -> list[WatchCache]:
        caches = self._host.registry.caches
        return [
            cache
            for cache in (*caches.values(), *caches.custom.values())
            if cache.resource.kind.qualified not in NOT_COMPARED
        ]

    def _pid_of(self, user: str) -> int:
        return max((p.pid for p in self._host.processes.values() if p.user == user), default=0)
