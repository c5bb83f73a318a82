"""Parses cron schedules, with the errors of robfig/cron's standard parser, and finds their times.

A schedule has five fields, or is `@daily` and the like, or `@every 1h30m`. It names minutes by
local time: where clocks are set forward, the minutes that are left out are skipped, and where they
are set back, a repeated minute is due twice. No Python library reads the same schedules: they have
further fields, or take `*/2` in the field of days for any day.

Pure.
"""

import re
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, tzinfo
from typing import Final

from wherry.api.duration import parse_duration

_MONTHS = {
    name: n
    for n, name in enumerate(
        ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"], 1
    )
}
_DAYS = {name: n for n, name in enumerate(["sun", "mon", "tue", "wed", "thu", "fri", "sat"])}
_NO_NAMES: dict[str, int] = {}
_FIELDS = (
    (0, 59, _NO_NAMES),
    (0, 23, _NO_NAMES),
    (1, 31, _NO_NAMES),
    (1, 12, _MONTHS),
    (0, 6, _DAYS),
)
_DESCRIPTORS = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_ZONES = ("TZ=", "CRON_TZ=")
"""Prefixes by which a cron schedule names its time zone; they predate `spec.timeZone`."""
_NUMBER = re.compile(r"\+?[0-9]+")
_LONGEST_NUMBER = 18
_YEARS: Final = 5
"""How far a schedule is looked ahead: the 31st of February never comes."""


class ScheduleError(ValueError):
    """A cron schedule cannot be parsed; the message says why."""


@dataclass(frozen=True, slots=True)
class CronSchedule:
    """A parsed cron schedule: the minutes, hours, days, months and weekdays that match.

    If both `days` and `weekdays` are restricted (`any_day` is false), a date need match only one of
    the two. A non-zero `every_s` is the interval of `@every`, and overrides all other fields.
    """

    minutes: AbstractSet[int] = frozenset()
    hours: AbstractSet[int] = frozenset()
    days: AbstractSet[int] = frozenset()
    months: AbstractSet[int] = frozenset()
    weekdays: AbstractSet[int] = frozenset()
    any_day: bool = True
    every_s: int = 0

    def next_time(self, after: float, zone: tzinfo = UTC) -> float | None:
        """Return the schedule's first time after `after` (epoch seconds); None if never due."""
        if self.every_s:
            return float(int(after) + self.every_s)
        now = (int(after) // 60 + 1) * 60
        end = now + _YEARS * 366 * 86_400
        while now < end:
            local = datetime.fromtimestamp(now, zone)
            if not self._matches_day(local.date()):
                midnight = datetime.combine(local.date() + timedelta(days=1), datetime.min.time())
                now = max(int(midnight.replace(tzinfo=zone).timestamp()), now + 60)
            elif local.hour not in self.hours:
                now += 60 * (60 - local.minute)
            elif local.minute not in self.minutes:
                now += 60
            else:
                return float(now)
        return None

    def _matches_day(self, day: date) -> bool:
        if day.month not in self.months:
            return False
        by_month = day.day in self.days
        by_week = day.isoweekday() % 7 in self.weekdays
        return by_month and by_week if self.any_day else by_month or by_week


def schedule_time_zone(text: str) -> str:
    """Return the time zone in a cron schedule's `TZ=` or `CRON_TZ=` prefix; "" if it has none."""
    first = text.partition(" ")[0]
    return first.partition("=")[2] if text.startswith(_ZONES) else ""


def schedule_error(text: str) -> str:
    """Return the parse error of the cron schedule `text`, or "" if the schedule is valid."""
    try:
        parse_schedule(text)
    except ScheduleError as error:
        return str(error)
    return ""


def parse_schedule(text: str) -> CronSchedule:
    """Parse a cron schedule.

    A prefix `TZ=` or `CRON_TZ=` is ignored here; `schedule_time_zone` reads it.

    Raises:
        ScheduleError: `text` is not a valid schedule.
    """
    if text.startswith(_ZONES):
        text = text.partition(" ")[2].strip()
    if not text:
        raise ScheduleError("empty spec string")
    if text.startswith("@every "):
        return CronSchedule(every_s=_parse_interval_s(text))
    if text.startswith("@"):
        if text not in _DESCRIPTORS:
            raise ScheduleError(f"unrecognized descriptor: {text}")
        text = _DESCRIPTORS[text]
    parts = text.split()
    if len(parts) != len(_FIELDS):
        found = f"found {len(parts)}: [{' '.join(parts)}]"
        raise ScheduleError(f"expected exactly {len(_FIELDS)} fields, {found}")
    minutes, hours, days, months, weekdays = (
        frozenset(value for each in part.split(",") for value in _parse_field_values(each, *field))
        for part, field in zip(parts, _FIELDS, strict=True)
    )
    any_day = any(_is_wildcard(each) for part in (parts[2], parts[4]) for each in part.split(","))
    return CronSchedule(minutes, hours, days, months, weekdays, any_day)


def _is_wildcard(expression: str) -> bool:
    """Tell whether a cron field's `expression` is a plain wildcard: `*` or `?`, but not `*/2`."""
    span, _, step = expression.partition("/")
    return span[:1] in ("*", "?") and int(step or 1) == 1


def _parse_interval_s(text: str) -> int:
    """Return the interval of a schedule such as `@every 90s`: whole seconds, at least one."""
    duration = text.removeprefix("@every ")
    try:
        return max(int(parse_duration(duration)), 1)
    except ValueError as error:
        raise ScheduleError(
            f'failed to parse duration {text}: time: invalid duration "{duration}"'
        ) from error


def _parse_field_values(
    expression: str, least: int, most: int, names: dict[str, int]
) -> frozenset[int]:
    span, slash, step = expression.partition("/")
    low, dash, high = span.partition("-")
    if "/" in step:
        raise ScheduleError(f"too many slashes: {expression}")
    if "-" in high:
        raise ScheduleError(f"too many hyphens: {expression}")
    numbers = [] if low in ("*", "?") else [low, high] if dash else [low]
    ends = [_parse_number(number, names) for number in numbers]
    width = _parse_number(step, _NO_NAMES) if slash else 1
    first, last = (ends[0], ends[-1]) if ends else (least, most)
    if slash and len(ends) == 1:
        last = most
    if first < least:
        raise ScheduleError(f"beginning of range ({first}) below minimum ({least}): {expression}")
    if last > most:
        raise ScheduleError(f"end of range ({last}) above maximum ({most}): {expression}")
    if first > last:
        raise ScheduleError(
            f"beginning of range ({first}) beyond end of range ({last}): {expression}"
        )
    if width == 0:
        raise ScheduleError(f"step of range should be a positive number: {expression}")
    return frozenset(range(first, last + 1, width))


def _parse_number(text: str, names: dict[str, int]) -> int:
    if text.lower() in names:
        return names[text.lower()]
    if _NUMBER.fullmatch(text):
        if len(text) <= _LONGEST_NUMBER:
            return int(text)
        why = "value out of range"
    elif re.fullmatch(r"-[0-9]+", text):
        raise ScheduleError(f"negative number ({text}) not allowed: {text}")
    else:
        why = "invalid syntax"
    raise ScheduleError(f'failed to parse int from {text}: strconv.Atoi: parsing "{text}": {why}')
