"""Schedules: what robfig/cron reads, its words for what it does not, and when they are due."""

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from wherry.kinds.cron import parse_schedule, schedule_error

_INT = 'strconv.Atoi: parsing "{0}": invalid syntax'


@pytest.mark.parametrize(
    "text",
    [
        "* * * * *",
        "*/5 0-23/2 1,15 jan-MAR mon-fri",
        "? ? ? ? ?",
        "5/15 * * * 0",
        "@daily",
        "@every 1h30m",
        "@every 1.5s",
    ],
)
def test_valid_cron_schedules_are_accepted(text: str) -> None:
    assert schedule_error(text) == ""


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "empty spec string"),
        ("* * * *", "expected exactly 5 fields, found 4: [* * * *]"),
        ("0 0 * * * *", "expected exactly 5 fields, found 6: [0 0 * * * *]"),
        ("60 * * * *", "end of range (60) above maximum (59): 60"),
        ("* 24 * * *", "end of range (24) above maximum (23): 24"),
        ("* * 32 * *", "end of range (32) above maximum (31): 32"),
        ("* * * 13 *", "end of range (13) above maximum (12): 13"),
        ("* * * * 7", "end of range (7) above maximum (6): 7"),
        ("* * 0 * *", "beginning of range (0) below minimum (1): 0"),
        ("30-10 * * * *", "beginning of range (30) beyond end of range (10): 30-10"),
        ("*/0 * * * *", "step of range should be a positive number: */0"),
        ("1-2-3 * * * *", "too many hyphens: 1-2-3"),
        ("1/2/3 * * * *", "too many slashes: 1/2/3"),
        ("a * * * *", "failed to parse int from a: " + _INT.format("a")),
        ("* * * * */mon", "failed to parse int from mon: " + _INT.format("mon")),
        ("@weekday", "unrecognized descriptor: @weekday"),
        ("@every x", 'failed to parse duration @every x: time: invalid duration "x"'),
    ],
)
def test_invalid_cron_schedules_are_rejected_with_upstream_messages(text: str, why: str) -> None:
    assert schedule_error(text) == why


@given(st.text(alphabet="*/-,?0159 @everyjanmonhTZ.s", max_size=40))
def test_schedule_validation_never_raises(text: str) -> None:
    assert isinstance(schedule_error(text), str)


def test_huge_numbers_in_a_schedule_are_rejected_quickly() -> None:
    assert schedule_error("9" * 100_000 + " * * * *").endswith("value out of range")
    assert schedule_error("@every " + "1" * 100_000)


@pytest.mark.parametrize(
    ("text", "after", "times"),
    [
        ("* * * * *", "2026-06-01T12:00:59+00:00", ["2026-06-01 12:01", "2026-06-01 12:02"]),
        ("*/20 9 * * *", "2026-06-01T09:39:00+00:00", ["2026-06-01 09:40", "2026-06-02 09:00"]),
        ("0 0 * feb-mar mon", "2026-02-24T00:00:00+00:00", ["2026-03-02 00:00"]),
        ("@monthly", "2026-12-01T00:00:00+00:00", ["2027-01-01 00:00", "2027-02-01 00:00"]),
        ("@every 90s", "2026-06-01T12:00:30+00:00", ["2026-06-01 12:02"]),
        # one of two days is enough, but for a field that allows any
        ("0 0 13 * fri", "2026-06-05T12:00:00+00:00", ["2026-06-12 00:00", "2026-06-13 00:00"]),
        ("0 0 */1 * fri", "2026-06-05T12:00:00+00:00", ["2026-06-12 00:00", "2026-06-19 00:00"]),
        ("0 0 */10 * fri", "2026-06-05T12:00:00+00:00", ["2026-06-11 00:00", "2026-06-12 00:00"]),
        ("0 0 29 2 *", "2026-01-01T00:00:00+00:00", ["2028-02-29 00:00"]),
        ("0 0 31 2 *", "2026-01-01T00:00:00+00:00", []),
    ],
)
def test_next_run_times_are_computed_from_the_schedule(
    text: str, after: str, times: list[str]
) -> None:
    schedule = parse_schedule(text)
    now = datetime.fromisoformat(after).timestamp()
    for time in times:
        found = schedule.next_time(now)
        assert found is not None
        assert datetime.fromtimestamp(found, ZoneInfo("UTC")).strftime("%Y-%m-%d %H:%M") == time
        now = found
    assert times or schedule.next_time(now) is None


_CHANGES = {
    "Europe/Berlin": ("2026-03-29T00:00:00+00:00", "2026-10-25T00:00:00+00:00"),
    "Australia/Lord_Howe": ("2026-04-04T14:00:00+00:00", "2026-10-03T14:00:00+00:00"),
    "America/Havana": ("2026-03-08T04:00:00+00:00", "2026-11-01T04:00:00+00:00"),
}
"""Zones and the hours in which their clocks change; Havana's do at midnight."""


@given(
    zone=st.sampled_from(sorted(_CHANGES)),
    back=st.booleans(),
    minute=st.integers(0, 59),
    hour=st.integers(0, 3),
    early_min=st.integers(0, 300),
)
@example(zone="Europe/Berlin", back=False, minute=30, hour=2, early_min=0)  # left out that day
@example(zone="Europe/Berlin", back=True, minute=30, hour=2, early_min=0)  # comes twice
def test_next_run_time_is_correct_across_dst_changes(
    zone: str, back: bool, minute: int, hour: int, early_min: int
) -> None:
    """Also when they are set forward or back: the same as looking at every minute."""
    schedule = parse_schedule(f"{minute} {hour} * * *")
    place = ZoneInfo(zone)
    change = datetime.fromisoformat(_CHANGES[zone][back]).timestamp()
    begin = int(change) - 60 * early_min
    minutes = range(begin + 60, begin + 86_400 * 2, 60)
    local = ((each, datetime.fromtimestamp(each, place)) for each in minutes)
    wanted = next(each for each, on in local if (on.hour, on.minute) == (hour, minute))
    assert schedule.next_time(begin, place) == wanted
