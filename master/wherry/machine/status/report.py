"""Decides what `wherry status` says about a machine, and its exit code. Pure.

Each row has a level, and the worst is the exit code, as monitoring plugins have it (Nagios). A row
that is not OK names a cause and what helps.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

from wherry.api.times import format_time
from wherry.process.text_table import format_columns

_DAY_S: Final = 86_400
_QUOTA_WARNING: Final = 0.8
_LEAST_FREE_BYTES: Final = 64 << 20  # a segment of the store's log
_LITTLE_FREE_BYTES: Final = 256 << 20
_CERTIFICATE_WARNING_S: Final = 21 * _DAY_S  # a master renews 30 days before the end
_CERTIFICATE_WARNING: Final = 0.08  # of its life; a node renews while more than a tenth is left
_CA_WARNING_S: Final = 90 * _DAY_S
_UNSAVED_S: Final = 7 * _DAY_S
_OWN_TOPICS: Final = ("disk", "quota", "clock")


class Level(IntEnum):
    """The exit codes."""

    OK = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


@dataclass(frozen=True, slots=True)
class Process:
    """A process of `wherry up`; `not_ready` is the reason, empty if the process is ready."""

    name: str
    not_ready: str = ""
    problems: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Certificate:
    """A file of pki/; `valid` is from when until when, None if it cannot be read."""

    name: str
    valid: tuple[float, float] | None


@dataclass(frozen=True, slots=True)
class Master:
    """A member of the store; `answers` is None if it was not asked."""

    name: str
    answers: bool | None = None
    learner: bool = False


@dataclass(frozen=True, slots=True)
class Saved:
    """A backup or a scheduled snapshot."""

    file: str
    at_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The facts that `wherry status` has gathered about a machine.

    Attributes:
        holder: Who has the directory, as `'wherry up' (pid 7)`; empty if nobody.
        problems: Those that `wherry up` found itself.
        unfinished: The command that did not come to its end here.
        started_at_s: When `wherry up` last started, if that is known.
        stored_bytes, quota_bytes: Of a store that answers; a quota of 0 or less is none.
        masters: Empty on a node.
        snapshot_interval_s: 0 if none are scheduled.
    """

    directory: str
    now_s: float
    holder: str = ""
    processes: Sequence[Process] = ()
    problems: Mapping[str, str] = field(default_factory=dict)
    unfinished: str = ""
    started_at_s: float | None = None
    free_bytes: int
    read_only: bool = False
    stored_bytes: int | None = None
    quota_bytes: int = 0
    certificates: Sequence[Certificate] = ()
    masters: Sequence[Master] = ()
    backup: Saved | None = None
    snapshot: Saved | None = None
    snapshot_interval_s: float = 0


@dataclass(frozen=True, slots=True)
class Row:
    """A line of the report."""

    topic: str
    level: Level
    text: str


def judge(facts: Facts) -> list[Row]:
    """Return the rows of the report."""
    topics = (_processes, _disk, _quota, _clock, _certificates, _masters, _backups)
    rows = [row for topic in topics for row in topic(facts)]
    return [*rows, *_problems(facts, {row.topic for row in rows if row.level})]


def worst(rows: Sequence[Row]) -> Level:
    """Return the exit code."""
    return max(row.level for row in rows)


def format_report(directory: str, rows: Sequence[Row]) -> str:
    """Return the report as text; monitoring systems show its first line."""
    wrong = dict.fromkeys(row.topic for row in rows if row.level)
    head = f"{worst(rows).name}: {directory}" + (f": {', '.join(wrong)}" if wrong else "")
    level_width = len(Level.CRITICAL.name)  # the same columns whatever is wrong
    cells = [
        ((r.level.name if r.level else "ok").ljust(level_width), r.topic, r.text) for r in rows
    ]
    return "\n".join([head, *format_columns(cells)])


def format_bytes(count: int) -> str:
    """Return a size as `1.5 GiB`."""
    for unit, size in (("GiB", 1 << 30), ("MiB", 1 << 20)):
        if count >= size:
            return f"{count / size:.1f} {unit}"
    return f"{count >> 10} KiB"


def _span(seconds: float) -> str:
    for unit, size in (("days", _DAY_S), ("hours", 3600)):
        if seconds >= 2 * size:
            return f"{seconds // size:.0f} {unit}"
    return f"{max(0, seconds) // 60:.0f} min"


def _processes(facts: Facts) -> Iterator[Row]:
    if not facts.holder:
        text = (
            f"stopped, and '{facts.unfinished}' did not come to its end: run it again"
            if facts.unfinished
            else f"stopped: start 'wherry up --data-dir {facts.directory}' with its usual flags"
        )
        yield Row("processes", Level.CRITICAL, text)
    elif not facts.processes:
        text = (
            f"{facts.holder} has the directory and lists no processes: ask again later, or restart "
            "'wherry up' if it is of an earlier release"
        )
        yield Row("processes", Level.WARNING, text)
    elif ready := [one.name for one in facts.processes if not one.not_ready]:
        yield Row("processes", Level.OK, f"{facts.holder} runs {', '.join(ready)}")
    for one in facts.processes:
        if one.not_ready:
            text = f"not ready: {one.not_ready}; see {facts.directory}/logs/{one.name}.log"
            yield Row(one.name, Level.CRITICAL, text)


def _problems(facts: Facts, told: Collection[str]) -> Iterator[Row]:
    """Yield the processes' problems, each once, except those whose topic is in `told`."""
    said: set[str] = set()
    for process in (Process("wherry up", problems=facts.problems), *facts.processes):
        for name, text in process.problems.items():
            if text not in said and not (name in told and name in _OWN_TOPICS):
                said.add(text)
                yield Row(process.name, Level.WARNING, text)


def _disk(facts: Facts) -> Iterator[Row]:
    free, snapshot = f"{format_bytes(facts.free_bytes)} free", (facts.stored_bytes or 0) * 3 // 2
    if facts.read_only:
        text = "read-only: see 'dmesg' for the cause, and mount it for writing"
        yield Row("disk", Level.CRITICAL, text)
    elif facts.free_bytes < _LEAST_FREE_BYTES + snapshot:
        text = f"{free}, too little to go on writing: free space on the disk of {facts.directory}"
        yield Row("disk", Level.CRITICAL, text)
    elif facts.free_bytes < _LITTLE_FREE_BYTES + 2 * snapshot:
        text = f"only {free}: free space on the disk of {facts.directory}"
        yield Row("disk", Level.WARNING, text)
    else:
        yield Row("disk", Level.OK, free)


def _quota(facts: Facts) -> Iterator[Row]:
    stored, quota = facts.stored_bytes, facts.quota_bytes
    if stored is None:
        return
    if quota <= 0:
        yield Row("quota", Level.OK, f"{format_bytes(stored)} stored, without a quota")
        return
    used = f"{format_bytes(stored)} of {format_bytes(quota)} ({stored * 100 // quota} %)"
    helps = "delete objects, or raise --quota-backend-bytes"
    if stored > quota:
        yield Row("quota", Level.CRITICAL, f"{used}, writes are refused: {helps}")
    elif stored >= _QUOTA_WARNING * quota:
        yield Row("quota", Level.WARNING, f"{used}: {helps}")
    else:
        yield Row("quota", Level.OK, used)


def _clock(facts: Facts) -> Iterator[Row]:
    now = format_time(facts.now_s)
    begin_s, name = max(
        ((c.valid[0], c.name) for c in facts.certificates if c.valid), default=(0, "")
    )
    if facts.now_s < begin_s:
        text = (
            f"shows {now}, and {name} begins at {format_time(begin_s)}: set the clock; if it is "
            "right, restart 'wherry up'"
        )
        yield Row("clock", Level.CRITICAL, text)
    else:
        yield Row("clock", Level.OK, now)


def _certificates(facts: Facts) -> Iterator[Row]:
    renew = (
        "restart 'wherry up', or renew with 'wherry init' if that made them"
        if facts.masters
        else "a node renews them while it reaches a master; after their end, run 'wherry join' again"
    )
    rows = [
        *_ending(facts, [one for one in facts.certificates if one.name != "ca.crt"], renew),
        *_ending(
            facts,
            [one for one in facts.certificates if one.name == "ca.crt"],
            "the cluster needs a new authority",
        ),
    ]
    if damaged := [one.name for one in facts.certificates if one.valid is None]:
        helps = "copy it from a backup or a master" if "ca.crt" in damaged else renew
        rows.append(
            Row("certificates", Level.CRITICAL, f"cannot read {', '.join(damaged)}: {helps}")
        )
    yield from [row for row in rows if row.level] or rows[:1]


def _ending(facts: Facts, certificates: Sequence[Certificate], helps: str) -> Iterator[Row]:
    """Yield a row about the certificate that expires first."""
    dated = [(one.valid[1], one.valid[0], one.name) for one in certificates if one.valid]
    if not dated:
        return
    end_s, begin_s, name = min(dated)
    left_s = end_s - facts.now_s
    warning_s = min(_CERTIFICATE_WARNING_S, _CERTIFICATE_WARNING * (end_s - begin_s))
    if left_s <= 0:
        text = f"{name} expired at {format_time(end_s)}: check the clock; {helps}"
        yield Row("certificates", Level.CRITICAL, text)
    elif left_s < (_CA_WARNING_S if name == "ca.crt" else warning_s):
        yield Row("certificates", Level.WARNING, f"{name} expires in {_span(left_s)}: {helps}")
    else:
        yield Row("certificates", Level.OK, f"the first expires in {_span(left_s)} ({name})")


def _masters(facts: Facts) -> Iterator[Row]:
    if not facts.masters:
        return
    voters = [one for one in facts.masters if not one.learner]
    silent = [one.name for one in facts.masters if one.answers is False]
    answering = sum(one.answers is not False for one in voters)
    count = f"{answering} of {len(voters)} voters answer, not {', '.join(silent)}"
    if answering <= len(voters) // 2:
        text = f"no majority: {count}: start what is down, or see docs/store.md"
        yield Row("members", Level.CRITICAL, text)
    elif silent:
        text = f"{count}: start what is down, or replace it (docs/masters.md)"
        yield Row("members", Level.WARNING, text)
    else:
        names = (one.name + " (learner)" * one.learner for one in facts.masters)
        yield Row("members", Level.OK, ", ".join(names))


def _backups(facts: Facts) -> Iterator[Row]:
    """Warn when nothing was saved for two intervals; a master that just started gets that time."""
    if not facts.masters:
        return

    def told(saved: Saved | None, none: str) -> str:
        return f"{_span(facts.now_s - saved.at_s)} ago, {saved.file}" if saved else none

    times = [one.at_s for one in (facts.backup, facts.snapshot) if one and one.at_s <= facts.now_s]
    since_s = max([*times, facts.started_at_s or facts.now_s])
    limit_s = 2 * facts.snapshot_interval_s + 600 if facts.snapshot_interval_s else _UNSAVED_S
    late = bool(facts.holder) and facts.now_s - since_s > limit_s
    yield Row("last backup", Level.OK, told(facts.backup, "none: run 'wherry backup FILE'"))
    text = told(facts.snapshot, "none yet" if facts.snapshot_interval_s else "none are scheduled")
    if late:
        text += (
            f"; nothing was saved for {_span(facts.now_s - since_s)}: run 'wherry backup FILE', "
            "and see logs/store.log"
        )
    yield Row("last snapshot", Level.WARNING if late else Level.OK, text)
