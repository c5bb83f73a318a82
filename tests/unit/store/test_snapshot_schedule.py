"""When snapshots are saved by themselves, their names, and which old ones go."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from wherry.store.backup.schedule import (
    SavedSnapshot,
    format_name,
    is_due,
    parse_name,
    snapshots_to_delete,
    stagger_offset_s,
)

HOUR = 3600
NOON = 1_798_027_200 // (24 * HOUR) * 24 * HOUR + 12 * HOUR
MASTERS = ("m1", "m2", "m3")


def at(*times: int) -> list[SavedSnapshot]:
    return [SavedSnapshot("m1", time, 7) for time in times]


@pytest.mark.parametrize(
    ("saved", "offset", "now", "due"),
    [
        ([], 0, NOON + 5, True),
        (at(NOON - 12 * HOUR), 0, NOON - 1, False),
        (at(NOON - 12 * HOUR), 0, NOON, True),
        (at(NOON), 0, NOON + 0.4, False),
        (at(NOON - 12 * HOUR + 600), 600, NOON + 599, False),
        (at(NOON - 12 * HOUR + 600), 600, NOON + 600, True),
        (at(NOON - 90 * HOUR), 0, NOON + 5 * HOUR, True),  # it was down
        (at(NOON + 9999 * HOUR), 0, NOON, True),  # the clock was wrong
    ],
)
def test_snapshot_is_due_by_interval_and_member_offset(
    saved: list[SavedSnapshot], offset: int, now: float, due: bool
) -> None:
    assert is_due(saved, 12 * HOUR, offset, now) is due


@pytest.mark.parametrize(
    ("interval_s", "offsets"), [(12 * HOUR, [0, 600, 1200]), (60, [0, 20, 40]), (1, [0, 0, 0])]
)
def test_members_snapshot_at_staggered_offsets(interval_s: int, offsets: list[int]) -> None:
    assert [stagger_offset_s(name, MASTERS, interval_s) for name in MASTERS] == offsets
    assert stagger_offset_s("m9", MASTERS, interval_s) <= interval_s, "it is not known yet"


def test_future_dated_snapshots_are_pruned_first_then_the_oldest() -> None:
    found = at(*range(NOON - 6, NOON + 1), NOON + HOUR)
    assert snapshots_to_delete(found, 5, *at(NOON)) == at(NOON - 5, NOON - 6, NOON + HOUR)
    assert snapshots_to_delete(found[:5], 5, *at(NOON)) == []


@pytest.mark.parametrize("begins_s", [NOON + HOUR, 0], ids=["right clock", "clock of 1970"])
def test_snapshots_of_an_emptied_store_do_not_prune_the_earlier_ones(begins_s: int) -> None:
    good = [SavedSnapshot("m1", NOON - number, 900 - number) for number in range(5)]
    found = list(good)
    for number in range(20 if begins_s else 9):  # with the right clock, beyond the old revisions
        found.append(SavedSnapshot("m1", begins_s + number, 100 * number))
        gone = snapshots_to_delete(found, 5, found[-1])
        found = [one for one in found if one not in gone]
    assert set(good) <= set(found)
    assert len(found) <= 11


@given(st.from_regex(r"[a-z0-9]([-a-z0-9]{0,20}[a-z0-9])?", fullmatch=True),
       st.integers(0, 4_000_000_000), st.integers(0, 2**63))  # fmt: skip
def test_snapshot_names_round_trip(member: str, time: int, revision: int) -> None:
    one = SavedSnapshot(member, time, revision)
    assert parse_name(format_name(one)) == one


def test_snapshot_names_sort_by_time_and_foreign_files_are_ignored() -> None:
    assert format_name(SavedSnapshot("m1", 0, 4711)) == "m1-19700101T000000Z-4711.snap"
    for name in ("backup.snap", "m1-20261399T000000Z-1.snap", ".m1-19700101T000000Z-1.snap.7.part"):
        assert parse_name(name) is None


def test_first_snapshot_of_an_emptied_store_prunes_no_earlier_one() -> None:
    earlier = [SavedSnapshot("m1", NOON - 2, 5), SavedSnapshot("m1", NOON - 1, 900)]
    assert snapshots_to_delete([*earlier, *at(NOON)], 1, *at(NOON)) == []


def test_snapshot_from_the_future_is_no_sign_of_an_emptied_store() -> None:
    future = SavedSnapshot("m1", NOON + HOUR, 1)
    assert snapshots_to_delete([*at(NOON - 1, NOON), future], 1, *at(NOON)) == [
        *at(NOON - 1),
        future,
    ]
