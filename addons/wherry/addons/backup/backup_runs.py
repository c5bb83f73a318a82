"""Groups the restic snapshots of volumes into backup runs, and applies retention. Pure.

One try to save a claim is a run. Its snapshots share the tag `run=ID`:

    kind=dump     the output of a pod's `k8up.io/backupcommand`
    kind=files    the directory; `copy=crash-consistent`, `copy=stopped` or `copy=live`
    kind=record   the claim's manifest

The record is written last, and only if all else has succeeded. restic also saves a snapshot when it
could not read some files, so a run without a record is incomplete. A claim whose pods are stopped
for the copy has two snapshots of its files in a run. The first, made while they ran, only shortens
the stop.

Only the record proves `copy=crash-consistent`, because the node confirms the moment after restic
has read the files. Without it, the copy counts as live. It is then a last resort, which a restore
takes only by its id. If the run's dumps have succeeded, they get a record with `copy=dump`, and
such files form an incomplete run of their own.

The claims of a set are copied at one moment. Their runs have the same id, and each snapshot names
the other claims by tags `with=NAME`. No record is written before the files of all are saved.

A time in the future comes from a wrong clock. Such a run counts as older than all others.

`restic forget --keep-daily` would count incomplete runs, and split a run; so retention is here.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final, TypeVar

import msgspec

from wherry.api.times import format_time, parse_time
from wherry.api.volumes.backup import Listed, number_of

KEEP_ALL_S: Final = 2 * 86_400.0
_SKEW_S: Final = 600.0
"""How far another machine's clock may be ahead before its times count as the future."""


class ResticSnapshot(msgspec.Struct, frozen=True):
    """An entry of `restic snapshots --json`."""

    id: str
    time: str
    paths: list[str] = []
    tags: list[str] = []
    hostname: str = ""

    def tag_value(self, name: str) -> str:
        """Return the value of the tag `name=VALUE`, "" if there is none."""
        return next((t.partition("=")[2] for t in self.tags if t.startswith(f"{name}=")), "")

    @property
    def at(self) -> float:
        """When the snapshot was begun, in epoch seconds."""
        return parse_time(self.time)

    @property
    def restore_subdirectory(self) -> str:
        """The subdirectory of the target into which restic must restore this snapshot.

        A restore has to produce a directory `data`. A snapshot of files contains that directory
        already, and a snapshot of a dump does not.
        """
        return "data" if self.tag_value("kind") == "dump" else ""

    def is_future(self, now: float) -> bool:
        """Tell whether only a wrong clock can have given the snapshot's time."""
        return self.at > now + _SKEW_S


@dataclass(frozen=True, slots=True)
class BackupRun:
    """The restic snapshots of one backup of one PersistentVolumeClaim.

    `record` holds the claim's manifest, and is None if the backup is incomplete. `at` (epoch
    seconds) is the record's time, which comes from a master's clock; if that is in the future, it
    is the time of the files, which comes from a node's.
    """

    files: ResticSnapshot | None
    dumps: tuple[ResticSnapshot, ...]
    record: ResticSnapshot | None
    uid: str
    at: float
    future: bool = False

    def tag_value(self, name: str) -> str:
        """Return the value of a tag of the run, such as its `claim`."""
        return next(
            (each.tag_value(name) for each in (self.record, *self.restorable_snapshots) if each), ""
        )

    @property
    def companion_claims(self) -> list[str]:
        """The names of the claims that were copied at the same moment."""
        tags = self.files.tags if self.files else ()
        return [tag.removeprefix("with=") for tag in tags if tag.startswith("with=")]

    @property
    def copy_kind(self) -> str:
        """How the files were copied, as far as that is proven; "" if the run has none."""
        kind = self.files.tag_value("copy") if self.files else ""
        return "live" if kind == "crash-consistent" and self.record is None else kind

    @property
    def is_of_one_moment(self) -> bool:
        """Whether the files are a state that the volume had, and fit those of its set."""
        return self.copy_kind in ("stopped", "crash-consistent")

    @property
    def restorable_snapshots(self) -> tuple[ResticSnapshot, ...]:
        """The backup's restorable snapshots: its dumps, and its files if it has any."""
        return self.dumps if self.files is None else (*self.dumps, self.files)


@dataclass(frozen=True, slots=True)
class Retention:
    """For how many days, weeks and months the last backup of each period is kept."""

    daily: int = 7
    weekly: int = 4
    monthly: int = 6


_Dated = TypeVar("_Dated", bound=BackupRun | ResticSnapshot)


def sort_by_time(snapshots: Iterable[ResticSnapshot], now: float) -> list[ResticSnapshot]:
    """Sort snapshots, the oldest first; those from the future come before all others."""
    return sorted(snapshots, key=lambda each: (not each.is_future(now), each.at))


def group_into_runs(snapshots: Iterable[ResticSnapshot], now: float) -> list[BackupRun]:
    """Group restic snapshots into backup runs by their tags, the oldest run first.

    Snapshots without a `run` tag, which a user has added, are left out.
    """
    groups = defaultdict(list)
    for snapshot in sorted(snapshots, key=lambda each: each.at):
        if snapshot.tag_value("run"):
            groups[snapshot.tag_value("uid"), snapshot.tag_value("run")].append(snapshot)
    found = []
    for (uid, _), group in groups.items():
        copies = [each for each in group if each.tag_value("kind") == "files"]
        if copies and any(each.tag_value("copy") == "dump" for each in group):
            found.append(_run_of(copies, uid, now))
            found.append(_run_of([each for each in group if each not in copies], uid, now))
        else:
            found.append(_run_of(group, uid, now))
    return sorted(found, key=lambda run: (not run.future, run.at))


def _run_of(group: Sequence[ResticSnapshot], uid: str, now: float) -> BackupRun:
    """Return the run of these snapshots, which are sorted by time."""
    dumps = tuple(each for each in group if each.tag_value("kind") == "dump")
    record = next((each for each in group if each.tag_value("kind") == "record"), None)
    copies = [each for each in group if each.tag_value("kind") == "files"]
    proven = ("stopped", "crash-consistent") if record else ("stopped",)
    files = max(reversed(copies), key=lambda each: each.tag_value("copy") in proven, default=None)
    dated = sort_by_time(group, now)[-1] if record and record.is_future(now) else record or group[0]
    return BackupRun(files, dumps, record, uid, dated.at, dated.is_future(now))


def snapshot_status_entries(snapshots: Iterable[ResticSnapshot], now: float) -> list[Listed]:
    """Return the restorable snapshots as entries for a BackupTask's status, oldest first."""
    found = []
    for run in group_into_runs(snapshots, now):
        for each in run.restorable_snapshots:
            dump = each is not run.files
            dumped = run.tag_value("dump-bytes") if len(run.dumps) == 1 else ""
            entry = Listed(
                id=each.id[:8],
                time=format_time(run.at),
                claim=each.tag_value("claim"),
                uid=run.uid,
                dump=dump,
                content=("" if dump else run.copy_kind) or "".join(each.paths).lstrip("/"),
                complete=run.record is not None,
                files=1 if dump else number_of(run.tag_value("files")),
                bytes=number_of(dumped if dump else run.tag_value("bytes")),
                future=run.future,
            )
            found.append(entry)
    return found


def expired_snapshot_ids(
    snapshots: Sequence[ResticSnapshot], retention: Retention, now: float
) -> list[str]:
    """Return the ids of the restic snapshots that `retention` no longer keeps.

    Only days with a run count, so a claim that is no longer saved keeps its backups. Complete runs
    with files are counted apart from all others and from those of the future, and none of those can
    push one out. An incomplete run goes as soon as a complete one is newer, unless that is only
    the dump of a failed try. A set stays as a whole.
    """
    found = group_into_runs(snapshots, now)
    groups = defaultdict(list)
    complete = set()
    for run in reversed(found):
        if run.record is not None:
            if run.record.tag_value("copy") != "dump":
                complete.add(run.uid)
        elif run.uid in complete:
            continue
        groups[run.uid, run.record is None, run.files is None, run.future].append(run)
    kept = [run for group in groups.values() for run in _retained_backups(group, retention, now)]
    sets = {run.tag_value("run") for run in kept if run.companion_claims}
    kept += [run for run in found if run.companion_claims and run.tag_value("run") in sets]
    ids = {
        each.id
        for run in kept
        for each in (*run.restorable_snapshots, run.record)
        if each is not None
    }
    return [each.id for each in snapshots if each.tag_value("run") and each.id not in ids]


def expired_archives(
    snapshots: Sequence[ResticSnapshot], retention: Retention, now: float
) -> list[str]:
    """Return the ids of the masters' archives that `retention` no longer keeps."""
    ours = [each for each in snapshots if each.hostname == "wherry" and not each.is_future(now)]
    kept = {each.id for each in _retained_backups(sort_by_time(ours, now)[::-1], retention, now)}
    return [each.id for each in ours if each.id not in kept]


def _retained_backups(
    newest_first: Sequence[_Dated], retention: Retention, now: float
) -> list[_Dated]:
    kept = [*newest_first[:1], *(run for run in newest_first if now - run.at < KEEP_ALL_S)]
    periods = {"%F": retention.daily, "%G-%V": retention.weekly, "%Y-%m": retention.monthly}
    for period, count in periods.items():
        last_of: dict[str, _Dated] = {}
        for run in newest_first:
            last_of.setdefault(datetime.fromtimestamp(run.at, UTC).strftime(period), run)
        kept += list(last_of.values())[:count]
    return kept
