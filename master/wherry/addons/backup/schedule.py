"""Decides which BackupTasks are created and started, and how claims are annotated. Pure.

The nightly run is one task for each claim. Its name holds the claim's uid, the night and the number
of the try, so a new leader neither repeats a task nor forgets a back-off.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final

from wherry.addons.backup.catalogue import Retention
from wherry.addons.backup.views import NOT_COVERED, TaskError, World, uncovered
from wherry.api import Json, local_path
from wherry.api.kinds import NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, Kind
from wherry.api.objects import ObjectMeta
from wherry.api.objects.storage import PersistentVolumeClaim
from wherry.api.volumes import backup
from wherry.api.volumes.backup import BACKUP_TASK, BackupTask, task_body, time_of
from wherry.control.framework import Create, Delete, Patch

DAY_S: Final = 86_400
AT_ONCE: Final = {"Backup": 2, "Restore": 4, "List": 2}
"""Tasks that run at the same time, by action."""
_FIRST_RETRY_S: Final = 60.0
_LAST_RETRY_S: Final = 4 * 3600.0


@dataclass(frozen=True, slots=True)
class Settings:
    """The backup schedule and retention, from the lower-case keys of the volumes' Secret.

    `time_s` is the start of the nightly backup, in seconds after midnight UTC.
    """

    time_s: int = 3 * 3600
    retention: Retention = Retention()  # noqa: RUF009 - it is frozen

    def night(self, now: float) -> float:
        """Return when the latest nightly backup was due, in epoch seconds."""
        return now - (now - self.time_s) % DAY_S


def parse_settings(data: Mapping[str, bytes]) -> Settings:
    """Parse the backup time and retention from a Secret's `data`.

    An invalid value raises `TaskError`, since guessing might delete backups.
    """

    def read(key: str, default: str, pattern: str, expected: str) -> list[int]:
        text = data.get(key, default.encode()).decode("utf-8-sig", "replace").strip()
        if (found := re.fullmatch(pattern, text)) is None:
            where = f"Secret {backup.NAMESPACE}/{backup.VOLUMES_SECRET}"
            raise TaskError(f"{key} in the {where} is {text[:20]!r}: it must be {expected}")
        return [int(group) for group in found.groups()]

    hour, minute = read("time", "03:00", "([01]?[0-9]|2[0-3]):([0-5][0-9])", "HH:MM, in UTC")
    kept = {
        name: read(f"keep-{name}", str(getattr(Retention(), name)), "([0-9]{1,4})", "a number")[0]
        for name in ("daily", "weekly", "monthly")
    }
    return Settings(hour * 3600 + minute * 60, Retention(**kept))


def retry_s(failures: int) -> float:
    """Return the back-off in seconds after `failures`: 1, 4, 16, 64 minutes, then four hours."""
    return min(_FIRST_RETRY_S * 4.0 ** min(failures - 1, 5), _LAST_RETRY_S)


def _next_try(
    world: World, claim: PersistentVolumeClaim, prefix: str, body: Json, now: float
) -> Iterator[Create]:
    start = f"{claim.metadata.namespace}/{prefix}-"
    tries = [task for key, task in world.tasks.items() if key.startswith(start)]
    failed = [task for task in tries if task.status.phase == "Failed"]
    ended = max((time_of(task.status.finished) for task in tries), default=0.0)
    if all(task.ended for task in tries) and now >= ended + retry_s(len(failed)):
        number = next(n for n in range(1, len(tries) + 2) if f"{start}{n}" not in world.tasks)
        named = body | {"metadata": {"name": f"{prefix}-{number}"}}
        yield Create(BACKUP_TASK, claim.metadata.namespace, named, exists_ok=True)


def nightly(world: World, night: float, now: float) -> Iterator[Create]:
    """Yield a BackupTask for each claim that existed at `night` and has no backup since."""
    for claim in world.to_save():
        meta = claim.metadata
        last = last_of(meta, now) or time_of(meta.creation_timestamp)
        if last < night:
            prefix = f"nightly-{meta.uid[:8]}-{int(night // DAY_S)}"
            yield from _next_try(world, claim, prefix, task_body("Backup", meta.name), now)


def last_of(meta: ObjectMeta, now: float) -> float:
    """Return the time of a PVC's last backup in epoch seconds, or 0 if it has none.

    A time in the future, from a wrong clock, and one noted for another uid also give 0.
    """
    ours = meta.annotations.get(backup.UID) == meta.uid
    last = time_of(meta.annotations.get(backup.LAST))
    return last if ours and last <= now else 0.0


def refills(world: World, now: float) -> Iterator[Create | Patch]:
    """Yield a restore task for each local-path volume whose node reports its files missing.

    Nodes report that by an annotation. One that does not call for a restore is removed.
    """
    for name, node in world.nodes.items():
        for key, uid in node.metadata.annotations.items():
            if not key.startswith(backup.MISSING):
                continue
            volume = world.volumes.get(key.removeprefix(backup.MISSING))
            notes = volume.metadata.annotations if volume else {}
            claim = world.claims.get(volume.claim_key) if volume else None
            if (
                claim is None
                or (local_path.owner(notes), claim.metadata.uid) != (name, uid)
                or backup.is_true(claim.metadata.annotations, backup.ALLOW_EMPTY)
            ):
                yield annotate(NODE, node.metadata, {key: None})
            else:
                body = task_body("Restore", claim.metadata.name, node=name, ifMissing=True)
                yield from _next_try(world, claim, f"refill-{uid[:8]}", body, now)


def annotate(kind: Kind, meta: ObjectMeta, notes: Mapping[str, str | None]) -> Patch:
    """Return a patch that sets the annotations `notes` on an object; None removes a key.

    The patch applies only to the object with the uid in `meta`.
    """
    body = {"metadata": {"annotations": dict(notes)}}
    return Patch(kind, meta.namespace, meta.name, body, uid=meta.uid)


def upkeep(world: World, now: float) -> Iterator[Patch | Delete]:
    """Yield updates of PVCs' and PVs' backup annotations, and deletions of old BackupTasks."""
    for claim in world.claims.values():
        meta, volume = claim.metadata, world.volume(claim)
        if volume is None:
            continue
        problem = meta.annotations.get(backup.PROBLEM, "")
        wanted = "" if backup.left_out(meta.annotations) else uncovered(volume)
        is_saved = world.has_files(claim) or world.dumping(claim)
        if meta.annotations.get(backup.UID) != meta.uid:
            foreign = dict.fromkeys((backup.LAST, backup.COPY, backup.PROBLEM))
            patch = annotate(PERSISTENT_VOLUME_CLAIM, meta, foreign | {backup.UID: meta.uid})
            yield replace(patch, revision=meta.resource_version)
        elif problem != wanted and (not is_saved or not problem or NOT_COVERED in problem):
            yield annotate(PERSISTENT_VOLUME_CLAIM, meta, {backup.PROBLEM: wanted or None})
        notes, node = volume.metadata.annotations, world.node(volume)
        unpinned = not local_path.owner(notes) and not uncovered(volume)
        if unpinned and node and node != notes.get(backup.USED_ON):
            yield annotate(PERSISTENT_VOLUME, volume.metadata, {backup.USED_ON: node})
    for task in world.tasks.values():
        if task.ended and now - time_of(task.status.finished) > DAY_S:
            yield Delete(
                BACKUP_TASK, task.metadata.namespace, task.metadata.name, task.metadata.uid
            )


def startable(world: World, running: Collection[str], blocked: Collection[str]) -> list[BackupTask]:
    """Return the BackupTasks to start now, within the concurrency limit of each action.

    `running` has the uids of the running tasks, and `blocked` the actions that may not start.

    Of one claim's backups and restores one runs at a time, and a restore goes first. The task that
    saves everything only waits for others, so it takes no place.
    """

    def order(task: BackupTask) -> tuple[bool, bool, str, str]:
        meta = task.metadata
        created = meta.creation_timestamp or ""
        return meta.uid not in running, task.spec.action != "Restore", created, meta.name

    room, busy, chosen = dict(AT_ONCE), set(), []
    for task in sorted((each for each in world.tasks.values() if not each.ended), key=order):
        action, runs = task.spec.action, task.metadata.uid in running
        claim = (task.metadata.namespace, task.spec.claim, action == "List")
        if claim in busy or not (runs or (room[action] > 0 and action not in blocked)):
            continue
        busy.add(claim)
        if task.spec.claim or action == "List":
            room[action] -= 1
        if not runs:
            chosen.append(task)
    return chosen
