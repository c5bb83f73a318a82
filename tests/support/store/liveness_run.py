"""One run that looks for stalls: members get sick, and a client beside each notes how long it
waits.

    scripts/soak store --only liveness --start SEED --seeds 1 --trace

Unlike a run for safety, it is long and quiet, and members use their real connections
(`rpc/peer.py`), because it matters what waits behind what. `slow_faults.py` has the faults,
`liveness.py` the judge.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random

from support.store.faults import Fault
from support.store.liveness import PROBE_S, SETTLE_S, WRITE_S, ProbeResult, Request, judge
from support.store.process import ProcessLoop, ProcessStreams
from support.store.slow_injector import SlowInjector
from support.store.world import SOCKET, StoreWorld
from wherry.api.errors import UnavailableError
from wherry.store.kv import Put, Range

_PER_S = {"write": 4.0, "read": 1.5}  # at all members together, while nothing is slow
_PROBE_PAUSE_S = 0.8
_AFTERMATH_S = SETTLE_S + 2 * WRITE_S  # so that those who were sick are judged too


@dataclass(frozen=True, slots=True)
class LivenessOutcome:
    """The last term, the requests that met a deadline, and a hash of all that was sent."""

    terms: int
    in_time: Counter[str]
    trace: str


@dataclass
class _Record:
    """What the clients have seen.

    Attributes:
        watched: The revision that each member's watcher has reached.
        awaited: The acknowledged revisions beyond that.
    """

    watched: dict[str, int]
    awaited: dict[str, dict[int, Request]]
    requests: list[Request] = field(default_factory=list)
    probes: list[ProbeResult] = field(default_factory=list)


class _Client:
    """Writes, reads, watches and probes at one member, each one request at a time."""

    def __init__(
        self, world: StoreWorld, member: str, record: _Record, note: Callable[[str], None]
    ) -> None:
        self._world = world
        self._member = member
        self._record = record
        self._note = note
        self._rng = Random(world.rng.random())
        self._store = world.client(member, endpoints=[SOCKET])

    async def write(self, value: bytes, *, fails_over: bool) -> None:
        """With `fails_over` the client also knows the other members, as an API server's does."""
        store = self._world.client(self._member) if fails_over else self._store
        while True:
            request = self._begin(Request("write", self._member, _now()))
            try:
                done = await store.txn([], [Put(b"/" + self._member.encode(), value)])
                self._await_event(done.revision)
            except UnavailableError:
                request.failed = True
            await self._end(request)

    async def read(self) -> None:
        while True:
            request = self._begin(Request("read", self._member, _now()))
            try:
                await self._store.range(Range(b"/absent"))
            except UnavailableError:
                request.failed = True
            await self._end(request)

    async def watch(self) -> None:
        awaited = self._record.awaited[self._member]
        async for batch in self._store.watch(b"/", b"0", revision=1):
            self._record.watched[self._member] = batch.revision
            for revision in [each for each in awaited if each <= batch.revision]:
                awaited.pop(revision).ended_s = _now()

    async def probe(self) -> None:
        store = self._world.client(self._member, timeout_s=PROBE_S, endpoints=[SOCKET])
        said = ""
        while True:
            try:
                status = await store.status()
                is_ready = status.ready
                says = f"ready={is_ready} term={status.term} leader={status.leader}"
            except UnavailableError:
                is_ready = False
                says = "nothing"
            self._record.probes.append(ProbeResult(self._member, _now(), is_ready))
            if says != said:
                self._note(f"{self._member} says {says}")
            said = says
            await asyncio.sleep(_PROBE_PAUSE_S)

    def _await_event(self, revision: int) -> None:
        for member, watched in self._record.watched.items():
            request = self._begin(Request("event", member, _now()))
            if watched >= revision:
                request.ended_s = _now()
            else:
                self._record.awaited[member][revision] = request

    def _begin(self, request: Request) -> Request:
        self._record.requests.append(request)
        return request

    async def _end(self, request: Request) -> None:
        request.ended_s = _now()
        took_s = request.ended_s - request.began_s
        if took_s > WRITE_S:
            end = "failed after" if request.failed else "took"
            self._note(f"a {request.kind} at {self._member} {end} {took_s:.3f} s")
        pause_s = len(self._world.names) / _PER_S[request.kind]
        await asyncio.sleep(self._rng.uniform(0, 2 * pause_s))


def run_liveness(
    seed: int,
    names: tuple[str, ...],
    faults: Sequence[Fault],
    tweak: Callable[[StoreWorld], None],
    log: list[str],
) -> LivenessOutcome:
    """Run, and add what happens to `log`; an `AssertionError` names the first stall."""

    def note(text: str) -> None:
        log.append(f"{_now():.3f} {text}")

    async def main() -> LivenessOutcome:
        rng = Random(f"liveness {seed}")
        world = StoreWorld(
            names, rng, ProcessStreams(rng), snapshot_count=rng.choice([100, 10_000])
        )
        tweak(world)
        try:
            return await _live(world, faults, note)
        finally:
            await world.stop()

    with asyncio.Runner(loop_factory=ProcessLoop) as runner:
        return runner.run(main())


async def _live(
    world: StoreWorld, faults: Sequence[Fault], note: Callable[[str], None]
) -> LivenessOutcome:
    rng = world.rng
    fsync_s = rng.choice([0.001, 0.005, 0.03])  # the last is synced in a thread from the start
    value = bytes(rng.choice([200, 8_000, 16_000, 34_000]))  # a client treats the last as large
    fails_over = rng.random() < 0.5
    note(f"fsync {fsync_s} s, values of {len(value)} bytes, writers fail over: {fails_over}")
    injector = SlowInjector(world, fsync_s, note)
    record = _Record(dict.fromkeys(world.names, 1), {name: {} for name in world.names})
    async with asyncio.TaskGroup() as tasks:
        work = []
        for name in world.names:
            client = _Client(world, name, record, note)
            writing = client.write(value, fails_over=fails_over)
            for job in (writing, client.read(), client.watch(), client.probe()):
                work.append(tasks.create_task(job))
        await injector.run(faults)
        await asyncio.sleep(_AFTERMATH_S)
        for task in work:
            task.cancel()
    assert not world.failures, f"a member failed: {world.failures[0]!r}"
    verdict = judge(injector.phases, record.probes, record.requests, _now())
    assert not verdict.stalls, verdict.stalls[0]
    terms = max(replica.node.term for replica in world.replicas.values())
    return LivenessOutcome(terms, verdict.in_time, world.streams.trace.hexdigest())


def _now() -> float:
    return asyncio.get_running_loop().time()
