"""Decides which BackupTasks are created, and how claims are annotated. Pure.

The nightly run is one task for each claim or set. Its name has the claim's uid, the night and the
number of the try, so a new leader neither repeats a task nor forgets a back-off.
"""

import math
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final

from wherry.addons.backup.backup_runs import Retention
from wherry.addons.backup.replica_turns import is_ready_again
from wherry.addons.backup.views import COMMAND, BackupClusterView, TaskError, why_not_backed_up
from wherry.api import Json, local_path
from wherry.api.kinds import NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, Kind
from wherry.api.objects import ObjectMeta
from wherry.api.objects.storage import PersistentVolumeClaim
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.api.volumes.backup import BACKUP_TASK, task_body, time_of
from wherry.control.framework import Create, Delete, Emit, Patch
from wherry.control.guarded import warning

DAY_S: Final = 86_400
_VERIFY_DAYS: Final = 30
_VERIFY_AGAIN_DAYS: Final = 7
"""After a verification that has failed; each downloads the whole backup."""
_FIRST_RETRY_S: Final = 60.0
_LAST_RETRY_S: Final = 4 * 3600.0


@dataclass(frozen=True, slots=True)
class BackupSchedule:
    """The backup schedule and retention, from the lower-case keys of the volumes' Secret.

    `time_s` is the start of the nightly backup, in seconds after midnight UTC. `verify` says
    whether backups are verified without being asked.
    """

    time_s: int = 3 * 3600
    retention: Retention = Retention()  # noqa: RUF009 - it is frozen
    verify: bool = False

    def last_nightly_time(self, now: float) -> float:
        """Return when the latest nightly backup was due, in epoch seconds."""
        return now - (now - self.time_s) % DAY_S


def parse_settings(data: Mapping[str, bytes]) -> BackupSchedule:
    """Parse the backup time and retention from a Secret's `data`.

    An invalid value raises `TaskError`, since guessing might delete backups.
    """

    def match_setting(key: str, default: str, pattern: str, expected: str) -> tuple[str, ...]:
        text = data.get(key, default.encode()).decode("utf-8-sig", "replace").strip()
        if (found := re.fullmatch(pattern, text)) is None:
            where = f"Secret {backup.NAMESPACE}/{backup.VOLUMES_SECRET}"
            raise TaskError(f"{key} in the {where} is {text[:20]!r}: it must be {expected}")
        return found.groups()

    hour, minute = match_setting(
        "time", "03:00", "([01]?[0-9]|2[0-3]):([0-5][0-9])", "HH:MM, in UTC"
    )
    kept = {
        name: int(
            match_setting(
                f"keep-{name}", str(getattr(Retention(), name)), "([0-9]{1,4})", "a number"
            )[0]
        )
        for name in ("daily", "weekly", "monthly")
    }
    (verify,) = match_setting("verify", "false", "(true|false)", "true or false")
    return BackupSchedule(int(hour) * 3600 + int(minute) * 60, Retention(**kept), verify == "true")


def backoff_s(failures: int) -> float:
    """Return the back-off in seconds after `failures`: 1, 4, 16, 64 minutes, then four hours."""
    return min(_FIRST_RETRY_S * 4.0 ** min(failures - 1, 5), _LAST_RETRY_S)


def _create_next_attempt(
    world: BackupClusterView, claim: PersistentVolumeClaim, prefix: str, body: Json, now: float
) -> Iterator[Create]:
    start = f"{claim.metadata.namespace}/{prefix}-"
    tries = [task for key, task in world.tasks.items() if key.startswith(start)]
    failed = [task for task in tries if task.status.phase == "Failed"]
    ended = max((time_of(task.status.finished) for task in tries), default=0.0)
    if all(task.ended for task in tries) and now >= ended + backoff_s(len(failed)):
        number = next(n for n in range(1, len(tries) + 2) if f"{start}{n}" not in world.tasks)
        named = body | {"metadata": {"name": f"{prefix}-{number}"}}
        yield Create(BACKUP_TASK, claim.metadata.namespace, named, exists_ok=True)


def nightly_backup_tasks(world: BackupClusterView, night: float, now: float) -> Iterator[Create]:
    """Yield a BackupTask for each claim or set that existed at `night` and has no backup since."""

    def is_due(meta: ObjectMeta) -> bool:
        return (last_backup_time(meta, now) or time_of(meta.creation_timestamp)) < night

    for claim in world.one_of_each_set(
        each for each in world.claims_to_back_up() if is_due(each.metadata)
    ):
        prefix = f"nightly-{claim.metadata.uid[:8]}-{int(night // DAY_S)}"
        yield from _create_next_attempt(
            world, claim, prefix, task_body("Backup", claim.metadata.name), now
        )


def verification_tasks(world: BackupClusterView, night: float, now: float) -> Iterator[Create]:
    """Yield the task that verifies the claim whose turn it is, if one is due.

    A night takes only its share of the claims, so that the downloads spread over the month.
    """
    due = []
    tonight = 0
    claims = [each for each in world.claims_to_back_up() if last_backup_time(each.metadata, now)]
    for claim in claims:
        meta = claim.metadata
        at = time_of(meta.annotations.get(backup.VERIFIED))
        at = at if at <= now else 0.0
        days = _VERIFY_AGAIN_DAYS if backup.VERIFY_PROBLEM in meta.annotations else _VERIFY_DAYS
        name = f"verify-{meta.uid[:8]}-{int(night // DAY_S)}"
        if f"{meta.namespace}/{name}" in world.tasks:
            tonight += 1
        elif at < night - (days - 1) * DAY_S and time_of(meta.creation_timestamp) < night:
            due.append((at, meta.namespace, meta.name, name))
    if due and tonight < math.ceil(len(claims) / _VERIFY_DAYS):
        _, namespace, claim_name, name = min(due)
        body = task_body("Verify", claim_name) | {"metadata": {"name": name}}
        yield Create(BACKUP_TASK, namespace, body, exists_ok=True)


def last_backup_time(meta: ObjectMeta, now: float) -> float:
    """Return the time of a PVC's last backup in epoch seconds, or 0 if it has none.

    A time in the future, from a wrong clock, and one noted for another uid also give 0.
    """
    ours = meta.annotations.get(backup.UID) == meta.uid
    last = time_of(meta.annotations.get(backup.LAST))
    return last if ours and last <= now else 0.0


def restore_lost_volumes(world: BackupClusterView, now: float) -> Iterator[Create | Patch | Emit]:
    """Answer the nodes that report a volume's files lost: restore it, and warn its owner.

    Nodes report that by an annotation. One that does not call for a restore is removed.
    """
    for name, node in world.nodes.items():
        asked = node.metadata.annotations
        for key, uid in asked.items():
            if not key.startswith(backup.MISSING):
                continue
            volume = world.volumes.get(key.removeprefix(backup.MISSING))
            claim = world.claims.get(volume.claim_key) if volume else None
            if volume is None or claim is None or claim.metadata.uid != uid:
                yield annotation_patch(NODE, node.metadata, {key: None})
                continue
            meta = claim.metadata
            if backup.has_only_dumps(meta):
                if world.node_with_files(volume) == name:
                    yield from _warn_claim_once(meta, backup.EMPTIED, "VolumeEmptied", name, now)
                yield annotation_patch(NODE, node.metadata, {key: None})
            elif local_path.owner(volume.metadata.annotations) != name or backup.is_true(
                meta.annotations, backup.ALLOW_EMPTY
            ):
                yield annotation_patch(NODE, node.metadata, {key: None})
            elif _is_set_lost(world, claim, asked):
                yield from _warn_claim_once(meta, backup.REFILLED, "VolumeRefilled", name, now)
                body = task_body("Restore", meta.name, node=name, ifMissing=True)
                yield from _create_next_attempt(world, claim, f"refill-{uid[:8]}", body, now)


def _is_set_lost(
    world: BackupClusterView, claim: PersistentVolumeClaim, annotations: Mapping[str, str]
) -> bool:
    """Tell whether a claim's companions are lost too: old data does not fit a newer log."""
    others = (
        world.claims[f"{claim.metadata.namespace}/{n}"] for n in world.companion_claims(claim)
    )
    volumes = (volume.metadata for each in others if (volume := world.bound_volume(each)))
    return all(
        backup.MISSING + v.name in annotations for v in volumes if backup.SAVED in v.annotations
    )


def _warn_claim_once(
    claim: ObjectMeta, key: str, reason: str, node: str, now: float
) -> Iterator[Patch | Emit]:
    if key not in claim.annotations:
        yield annotation_patch(PERSISTENT_VOLUME_CLAIM, claim, {key: format_time(now)})
        message = f"The volume's files are gone from node {node}; see 'wherry why pvc/{claim.name}'"
        yield warning(PERSISTENT_VOLUME_CLAIM, claim, reason, message)


def annotation_patch(kind: Kind, meta: ObjectMeta, notes: Mapping[str, str | None]) -> Patch:
    """Return a patch that sets the annotations `notes` on an object; None removes a key.

    The patch applies only to the object with the uid in `meta`.
    """
    body = {"metadata": {"annotations": dict(notes)}}
    return Patch(kind, meta.namespace, meta.name, body, uid=meta.uid)


def housekeeping_actions(world: BackupClusterView, now: float) -> Iterator[Patch | Delete]:
    """Yield updates of PVCs' and PVs' backup annotations, and deletions of old BackupTasks."""
    for claim in world.claims.values():
        meta = claim.metadata
        volume = world.bound_volume(claim)
        if volume is None:
            continue
        wanted = {
            backup.UNCOVERED: ""
            if backup.left_out(meta.annotations)
            else why_not_backed_up(volume),
            backup.SET: ",".join(world.companion_claims(claim)),
        }
        if not (world.backs_up_files(claim) or world.pods_with_dump_command(claim)):
            wanted[backup.PROBLEM] = ""
        if any(COMMAND in pod.metadata.annotations for pod in world.users.get(meta.key, ())):
            wanted[backup.DATABASE] = ""  # its owner has chosen a dump
        changed = {k: v or None for k, v in wanted.items() if meta.annotations.get(k, "") != v}
        if meta.annotations.get(backup.UID) != meta.uid:
            foreign = dict.fromkeys(backup.NOTES)
            patch = annotation_patch(
                PERSISTENT_VOLUME_CLAIM, meta, foreign | {backup.UID: meta.uid}
            )
            yield replace(patch, revision=meta.resource_version)
        elif changed:
            yield annotation_patch(PERSISTENT_VOLUME_CLAIM, meta, changed)
        elif backup.STOPPED in meta.annotations and is_ready_again(world, meta):
            patch = annotation_patch(PERSISTENT_VOLUME_CLAIM, meta, {backup.STOPPED: None})
            yield replace(patch, revision=meta.resource_version)  # not the note of a later stop
        if backup.EMPTIED in meta.annotations and backup.SEEN in volume.metadata.annotations:
            # The owner knows that all files are new; that must not be found a second time.
            yield annotation_patch(PERSISTENT_VOLUME, volume.metadata, {backup.SEEN: None})
        notes = volume.metadata.annotations
        node = world.node_with_files(volume)
        unpinned = not local_path.owner(notes) and not why_not_backed_up(volume)
        if unpinned and node and node != notes.get(backup.USED_ON):
            yield annotation_patch(PERSISTENT_VOLUME, volume.metadata, {backup.USED_ON: node})
    for task in world.tasks.values():
        if task.ended and now - time_of(task.status.finished) > DAY_S:
            yield Delete(
                BACKUP_TASK, task.metadata.namespace, task.metadata.name, task.metadata.uid
            )
