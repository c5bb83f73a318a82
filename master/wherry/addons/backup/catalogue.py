"""Groups the restic snapshots of volumes into backup runs, and applies retention. Pure.

One try to save a claim is a run. Its snapshots share the tag `run=ID`:

    kind=dump     the output of a pod's `k8up.io/backupcommand`
    kind=files    the directory; `copy=live` or `copy=stopped`
    kind=record   the claim's manifest

The record is written last, and only if all else has succeeded. restic also saves a snapshot when it
could not read some files, so a run without a record is incomplete. A claim whose pods are stopped
for the copy has two snapshots of its files in a run. The first, made while they ran, only shortens
the stop.

`restic forget --keep-daily` would count incomplete runs, and split a run; so retention is here.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

import msgspec

from wherry.api.times import format_time, parse_time
from wherry.api.volumes.backup import Listed

KEEP_ALL_S: Final = 2 * 86_400.0


class Snapshot(msgspec.Struct, frozen=True):
    """An entry of `restic snapshots --json`."""

    id: str
    time: str
    paths: list[str] = []
    tags: list[str] = []

    def tag(self, name: str) -> str:
        """Return the value of the tag `name=VALUE`, "" if there is none."""
        return next((t.partition("=")[2] for t in self.tags if t.startswith(f"{name}=")), "")

    @property
    def at(self) -> float:
        """When the snapshot was begun, in epoch seconds."""
        return parse_time(self.time)


@dataclass(frozen=True, slots=True)
class Run:
    """The restic snapshots of one backup of one PersistentVolumeClaim.

    `record` holds the claim's manifest, and is None if the backup is incomplete. `at` (epoch
    seconds) is the record's time, which comes from a master's clock.
    """

    files: Snapshot | None
    dumps: tuple[Snapshot, ...]
    record: Snapshot | None
    uid: str
    at: float

    @property
    def data(self) -> tuple[Snapshot, ...]:
        """The backup's restorable snapshots: its dumps, and its files if it has any."""
        return self.dumps if self.files is None else (*self.dumps, self.files)


@dataclass(frozen=True, slots=True)
class Retention:
    """For how many days, weeks and months the last backup of each period is kept."""

    daily: int = 7
    weekly: int = 4
    monthly: int = 6


def runs(snapshots: Iterable[Snapshot]) -> list[Run]:
    """Group restic snapshots into backup runs by their tags, the oldest run first.

    Snapshots without a `run` tag, which a user has added, are left out.
    """
    groups = defaultdict(list)
    for snapshot in sorted(snapshots, key=lambda each: each.at):
        if snapshot.tag("run"):
            groups[snapshot.tag("uid"), snapshot.tag("run")].append(snapshot)
    found = []
    for (uid, _), group in groups.items():
        copies = [each for each in group if each.tag("kind") == "files"]
        files = max(copies, key=lambda each: each.tag("copy") == "stopped", default=None)
        dumps = tuple(each for each in group if each.tag("kind") == "dump")
        record = next((each for each in group if each.tag("kind") == "record"), None)
        found.append(Run(files, dumps, record, uid, (record or group[0]).at))
    return sorted(found, key=lambda run: run.at)


def listed(snapshots: Iterable[Snapshot]) -> list[Listed]:
    """Return the restorable snapshots as entries for a BackupTask's status, oldest first."""
    return [
        Listed(
            id=each.id[:8],
            time=format_time(run.at),
            claim=each.tag("claim"),
            uid=run.uid,
            dump=each is not run.files,
            content=each.tag("copy") or "".join(each.paths).lstrip("/"),
            complete=run.record is not None,
        )
        for run in runs(snapshots)
        for each in run.data
    ]


def expired(snapshots: Sequence[Snapshot], retention: Retention, now: float) -> list[str]:
    """Return the ids of the restic snapshots that `retention` no longer keeps.

    Only days with a run count, so a claim that is no longer saved keeps its backups. Complete runs
    with files are counted apart from all others, and none of those can push one out. An incomplete
    run goes as soon as a complete one is newer.
    """
    groups, complete_at = defaultdict(list), {}
    for run in reversed(runs(snapshots)):
        if run.record is not None:
            complete_at[run.uid] = run.at
        elif run.uid in complete_at:
            continue
        groups[run.uid, run.record is None, run.files is None].append(run)
    kept = {
        each.id
        for group in groups.values()
        for run in _kept(group, retention, now)
        for each in (*run.data, run.record)
        if each is not None
    }
    return [each.id for each in snapshots if each.tag("run") and each.id not in kept]


def _kept(newest_first: Sequence[Run], retention: Retention, now: float) -> list[Run]:
    kept = [newest_first[0], *(run for run in newest_first if now - run.at < KEEP_ALL_S)]
    periods = {"%F": retention.daily, "%G-%V": retention.weekly, "%Y-%m": retention.monthly}
    for period, count in periods.items():
        last_of: dict[str, Run] = {}
        for run in newest_first:
            last_of.setdefault(datetime.fromtimestamp(run.at, UTC).strftime(period), run)
        kept += list(last_of.values())[:count]
    return kept
