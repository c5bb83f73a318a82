"""The search for stalls: its judge, its faults, and a few of its runs
(`support/store/liveness.py`).
"""

import asyncio
import math
from random import Random

import pytest

from support.store import slow_faults
from support.store.faults import parse, render
from support.store.fuzz import Plan, fuzz
from support.store.liveness import Phase, ProbeResult, Request, judge
from support.store.process import Process, ProcessLoop
from support.store.slow_injector import SlowInjector
from support.store.world import StoreWorld
from support.virtual_loop import run

PHASES = [
    Phase(0, frozenset("abc"), 0.0),
    Phase(20, frozenset("bc"), 0.0),
    Phase(50, frozenset(), 0.0),
    Phase(80, frozenset("abc"), 3.5),
]
END_S = 120


@pytest.mark.parametrize(
    ("member", "began_s", "ended_s", "failed", "is_stall"),
    [
        pytest.param("b", 35, 36.9, False, False, id="in time"),
        pytest.param("b", 35, 37.1, False, True, id="late"),
        pytest.param("b", 35, math.inf, False, True, id="never answered"),
        pytest.param("b", 35, 35.1, True, True, id="failed at once"),
        pytest.param("a", 35, 45, True, False, id="at the sick member"),
        pytest.param("b", 21, 31, True, False, id="given up while the cluster settles"),
        pytest.param("b", 25, 31.9, False, False, id="answered once it has settled"),
        pytest.param("b", 25, 35, True, True, id="still waiting after it has settled"),
        pytest.param("b", 49, 59, True, False, id="overtaken by the next fault"),
        pytest.param("b", 65, 75, True, False, id="without a healthy majority"),
        pytest.param("a", 95, 103.9, False, False, id="two fsyncs of equally slow disks"),
        pytest.param("a", 95, 105, True, True, id="failed on equally slow disks"),
        pytest.param("a", 115, math.inf, False, False, id="not due when the run ends"),
    ],
)
def test_write_at_a_healthy_member_has_a_deadline(member, began_s, ended_s, failed, is_stall):
    write = Request("write", member, began_s, ended_s, failed)
    assert bool(judge(PHASES, [], [write], END_S).stalls) == is_stall


@pytest.mark.parametrize("kind", ["read", "event"])
@pytest.mark.parametrize(
    ("not_ready_at", "ended_s", "is_stall"),
    [
        pytest.param([], 17.9, False, id="in time"),
        pytest.param([], 18.1, True, id="late"),
        pytest.param(range(13, 40), math.inf, False, id="it stops saying ready"),
        pytest.param(range(20, 40), math.inf, True, id="it stops too late"),
        pytest.param(range(20), 27.9, False, id="counted from when it is ready again"),
        pytest.param(range(20), 28.1, True, id="ready again too early"),
    ],
)
def test_ready_member_has_a_deadline_even_if_it_is_sick(kind, not_ready_at, ended_s, is_stall):
    probes = [ProbeResult("a", at_s, at_s not in not_ready_at) for at_s in range(40)]
    assert bool(judge([], probes, [Request(kind, "a", 10, ended_s)], 40).stalls) == is_stall


def test_process_waits_for_its_cpu_and_its_disk_while_others_go_on():
    async def main():
        loop = asyncio.get_running_loop()
        process = Process()
        times = {}

        def note(what):
            times[what] = loop.time()

        def work():
            note("woken")
            process.block(loop.time() + 2)
            process.emit(lambda: note("sent"))
            loop.call_later(0.1, note, "timer")

        process.cpu_wait_s = 0.5
        process.call_soon(work)
        loop.call_later(1, note, "another")
        await asyncio.sleep(5)
        return times

    with asyncio.Runner(loop_factory=ProcessLoop) as runner:
        assert runner.run(main()) == {"woken": 0.5, "another": 1, "sent": 2.5, "timer": 2.5}


@pytest.mark.parametrize(
    ("faults", "healthy"),
    [
        ("0 disk a 1,2 0.1 for 0.2", ["bc", "bc", "abc"]),
        ("0 disks 1 0 for 0.2", ["abc", "abc"]),
        ("0 rate * b 50 0 for 0.2", ["ac", "abc"]),
        ("0 lag a b 1 0 for 0.2", ["c", "abc"]),
        ("0 crash a for 0.2; 0.1 cpu b 1 0 for 0.2", ["bc", "", "ac", "abc"]),
    ],
)
def test_members_are_healthy_while_a_majority_is_and_no_fault_touches_them(faults, healthy):
    async def main():
        world = StoreWorld(("a", "b", "c"), Random(0))
        injector = SlowInjector(world, 0.0, lambda _: None)
        await injector.run(parse(faults, slow_faults.KINDS))
        await world.stop()
        return ["".join(sorted(phase.healthy)) for phase in injector.phases]

    assert run(main()) == ["abc", *healthy]


def test_random_schedules_cover_every_kind_and_round_trip_through_text():
    faults = [fault for seed in range(60) for fault in Plan(seed, liveness=True).schedule()]
    assert {fault.kind for fault in faults} == slow_faults.KINDS.keys()
    assert parse(render(faults), slow_faults.KINDS) == faults


@pytest.mark.release  # CI runs the seeds of `test_store_mutations.py`
@pytest.mark.parametrize("seed", range(20))
def test_nothing_stalls_with_three_members(seed):
    in_time = fuzz(Plan(seed, liveness=True)).in_time
    assert min(in_time["write"], in_time["read"], in_time["event"]) > 5


@pytest.mark.parametrize(
    ("seed", "faults"),
    [
        pytest.param(
            405,
            "2.269 rate leader * 2028.04,990.643,483.902,236.373 3 for 27.502",
            id="no follower has all entries",
        ),
        pytest.param(
            365,
            "2.357 rate leader * 1255.5,430.097,147.339 3 for 23.161",
            id="entries are under way",
        ),
    ],
)
def test_another_member_leads_although_the_link_gets_narrower(seed, faults):
    schedule = tuple(parse(faults, slow_faults.KINDS))
    assert fuzz(Plan(seed, members=5, faults=schedule, liveness=True)).in_time["write"] > 5


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(866, id="a transfer through the narrow link split the vote"),
        pytest.param(908, id="the order to campaign waited for the narrow link"),
        pytest.param(3272, id="the request for a trial waited for it"),
    ],
)
def test_leader_gets_out_of_the_way_without_its_narrow_link(seed):
    assert fuzz(Plan(seed, liveness=True)).in_time["write"] > 5


def test_the_same_seed_is_the_same_run():
    plan = Plan(7, members=1, liveness=True)
    assert fuzz(plan) == fuzz(plan)
