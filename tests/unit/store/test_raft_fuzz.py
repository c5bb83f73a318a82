"""Many histories of a whole store, each from one seed; see `tests/support/store/fuzz.py`.

`scripts/test --all` runs eleven seeds, `--weekly` a hundred, and `scripts/soak store` has no end.
"""

import pytest

from support.search import sized
from support.store.faults import Fault, parse, render
from support.store.fuzz import Outcome, Plan, fuzz

SEEDS = sized(5, release=10)


def run_range(first: int, members: int, seeds: int = SEEDS, *, deeds: bool = True) -> Outcome:
    total = Outcome()
    for seed in range(first, first + seeds):
        total.add(fuzz(Plan(seed, members, deeds=deeds)))
    return total


@pytest.mark.parametrize("first", sized([0], release=[0, 10, 20, 30]))
def test_nothing_acknowledged_is_lost_with_three_members(first: int) -> None:
    total = run_range(first, 3)
    assert total.acknowledged > 50 * SEEDS
    assert total.reads > 50 * SEEDS
    assert total.watched > 100 * SEEDS
    assert total.renewals > 2 * SEEDS
    assert total.terms > SEEDS
    assert total.probed > 100 * SEEDS
    assert sum(total.faults.values()) > 5 * SEEDS


def test_nothing_acknowledged_is_lost_with_five_members() -> None:
    seeds = sized(1, release=10)
    assert run_range(0, 5, seeds).acknowledged > 30 * seeds


def test_nothing_acknowledged_is_lost_with_one_member() -> None:
    total = run_range(0, 1, deeds=False)
    assert total.acknowledged > 50 * SEEDS
    assert total.shown > 50 * SEEDS


@pytest.mark.release
@pytest.mark.parametrize(("members", "first"), [(3, 1000), (3, 1010), (3, 1020), (1, 1000)])
def test_nothing_acknowledged_is_lost_over_additional_seeds(members: int, first: int) -> None:
    assert run_range(first, members).acknowledged > 10 * SEEDS


def test_scripted_membership_changes_run_under_the_fuzzer() -> None:
    text = "0.5 add f for 0.1; 1.5 replace b g for 0.1; 3.0 remove c for 0; 4.0 voter h for 0.1"
    total = fuzz(Plan(1, faults=tuple(parse(text))))
    assert total.faults.keys() >= {"add", "replace", "remove", "voter"}
    assert total.sent["Removed"] > 0
    assert total.acknowledged > 20


@pytest.mark.release  # test_store_fuzz_replay.py compares the traces of a seed in every run
def test_the_same_seed_is_the_same_history() -> None:
    assert fuzz(Plan(7)) == fuzz(Plan(7))


@pytest.mark.parametrize("seed", range(20))
def test_fault_schedule_round_trips_through_text(seed: int) -> None:
    plan = Plan(seed, members=5)
    faults = plan.schedule()
    assert parse(render(faults)) == list(faults)


def test_random_schedules_cover_every_fault_kind() -> None:
    drawn = {fault.kind for seed in range(60) for fault in Plan(seed).schedule()}
    assert drawn >= {"crash", "kill", "blackout", "tear", "full", "broken", "slowdisk", "flip"}
    assert drawn >= {"segment", "wipe", "partition", "oneway", "slowlink", "drop", "repeat"}
    assert drawn >= {"delay", "hide", "clock", "say", "deaf", "handover"}
    assert drawn >= {"add", "voter", "remove", "replace", "rollback", "empty", "restore"}


def test_rollback_wipe_and_restore_are_safe_in_a_cluster_grown_from_one() -> None:
    text = "0.5 add f for 0; 1.0 add g for 0; 2.5 rollback a 0 for 0.3; 4.0 empty a 0 for 0.3"
    total = fuzz(Plan(1, 1, faults=tuple(parse(f"{text}; 5.5 restore f 0.5 for 0.3"))))
    assert total.faults["stopped by fellows"] == 2
    assert total.faults["restore"] == 1


@pytest.mark.parametrize("text", ["1.0 crash", "x crash a for 1", "1 explode a for 1", "1 for 2"])
def test_malformed_fault_schedule_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"not a fault|could not convert"):
        parse(text)


def test_a_schedule_may_be_written_by_hand() -> None:
    faults = parse("1.0 crash leader for 0.5; 2.0 partition a|bc for 1  # the majority goes on\n")
    assert faults == [
        Fault(1.0, "crash", ("leader",), 0.5),
        Fault(2.0, "partition", ("a|bc",), 1.0),
    ]
    total = fuzz(Plan(1, faults=tuple(faults)))
    assert total.faults["crash"] == 1
    assert total.acknowledged > 20


@pytest.mark.parametrize("damage", ["flip c 1.000 1.00000 2", "segment c 1.000"])
def test_damage_position_rounded_up_to_the_end_is_still_injected(damage: str) -> None:
    total = fuzz(Plan(1, faults=tuple(parse(f"4.0 {damage} for 0.1"))))
    assert total.faults["detected"] + total.faults["harmless"] == 1
