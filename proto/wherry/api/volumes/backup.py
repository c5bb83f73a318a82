"""The BackupTask kind and the annotations that the `backup` add-on, agents and CLI share. Pure.

A command creates a BackupTask and waits for its status. The controller on the masters does the
work, and notes the outcome in annotations of the claim and of its PersistentVolume.

An agent does not mount a volume that has a backup while its directory is missing or empty. It asks
for a missing local-path directory through its Node:

    agent:      annotation `missing.backup.wherry.io/VOLUME` on the Node; the pod waits
    controller: restores the newest backup there, and removes the annotation

See docs/adr/0148-volume-backups.md.
"""

from collections.abc import Mapping
from typing import Any, Final, Literal

from wherry.api.kinds import Kind
from wherry.api.objects import ObjectMeta, View
from wherry.api.objects.storage import PersistentVolumeClaim
from wherry.api.times import format_time, parse_time

BACKUP_TASK: Final = Kind("backup.wherry.io", "v1", "BackupTask", "backuptasks")
NAMESPACE: Final = "kube-system"
VOLUMES_SECRET: Final = "wherry-backup"  # noqa: S105
"""Opens the repository of the volumes. Pods name it, so nodes can read it."""
MASTERS_SECRET: Final = "wherry-backup-masters"  # noqa: S105
"""Opens the repository of the masters' archive. No pod names it."""
STATE: Final = "wherry-backup-state"
"""A ConfigMap: for each of the controller's own jobs, `NAME` (its last success) and `NAME-problem`."""

INCLUDE: Final = "k8up.io/backup"
"""On a claim: "false" leaves its files out."""
STOP: Final = "backup.wherry.io/stop"
"""On a claim: "true" stops its pods for the copy."""
ALLOW_EMPTY: Final = "backup.wherry.io/allow-empty"
"""On a claim: "true" lets its volume be mounted and saved while it has no file."""
UID: Final = "backup.wherry.io/uid"
"""On a claim: the uid that its other backup annotations belong to. A copied manifest brings
those of another claim."""
LAST: Final = "backup.wherry.io/last"
COPY: Final = "backup.wherry.io/copy"
PROBLEM: Final = "backup.wherry.io/problem"
SAVED: Final = "backup.wherry.io/saved"
"""On a volume: the uid of its claim, once a backup holds files of it."""
USED_ON: Final = "backup.wherry.io/node"
"""On a volume that several nodes could mount, as most of hostPath: where a pod last ran with it."""
INHERIT: Final = "backup.wherry.io/inherit"
"""On a Namespace: "true" gives it the backups of earlier namespaces of its name."""
MISSING: Final = "missing.backup.wherry.io/"
WORK: Final = ".wherry-restore"
"""In a `local` or hostPath volume: what a restore has fetched, and what it has replaced."""
RECENT_S: Final = 36 * 3600.0
"""A backup counts as recent for this long: a day, plus time for a long run."""

Action = Literal["Backup", "Restore", "List"]
Phase = Literal["", "Running", "Succeeded", "Failed"]


class TaskSpec(View, frozen=True, kw_only=True):
    """`.spec` of a BackupTask; the add-on's `manifests/definitions.yaml` describes the fields."""

    action: Action = "Backup"
    claim: str = ""
    snapshot: str = ""
    node: str = ""
    if_missing: bool = False


class Listed(View, frozen=True, kw_only=True):
    """A backup snapshot in a BackupTask's status: the files of a claim, or a dump.

    `content` is `live`, `stopped` or a file name.
    """

    id: str = ""
    time: str = ""
    claim: str = ""
    uid: str = ""
    dump: bool = False
    content: str = ""
    complete: bool = False


class TaskStatus(View, frozen=True, kw_only=True):
    """`.status` of a BackupTask; the action `List` returns its result in `snapshots`."""

    phase: Phase = ""
    message: str = ""
    finished: str = ""
    snapshots: tuple[Listed, ...] = ()


class BackupTask(View, frozen=True, kw_only=True):
    """A request to the `backup` add-on to back up, restore or list volume snapshots."""

    metadata: ObjectMeta = ObjectMeta()
    spec: TaskSpec = TaskSpec()
    status: TaskStatus = TaskStatus()

    @property
    def ended(self) -> bool:
        """Whether the BackupTask's phase is Succeeded or Failed."""
        return self.status.phase in ("Succeeded", "Failed")


def task_body(action: Action, claim: str = "", **spec: str | bool) -> dict[str, Any]:
    """Return a new BackupTask; `spec` holds further fields, such as `node`."""
    fields = {"action": action, "claim": claim, **spec}
    return {
        "apiVersion": BACKUP_TASK.api_version,
        "kind": BACKUP_TASK.kind,
        "metadata": {"generateName": f"{action.lower()}-"},
        "spec": {name: value for name, value in fields.items() if value},
    }


def is_true(annotations: Mapping[str, str], name: str) -> bool:
    """Tell whether the annotation `name` is "true", "t" or "1", ignoring case."""
    return annotations.get(name, "").strip().lower() in ("true", "t", "1")


def left_out(annotations: Mapping[str, str]) -> bool:
    """Tell whether a claim opts out of backups: `k8up.io/backup` is "false", "f" or "0"."""
    return annotations.get(INCLUDE, "").strip().lower() in ("false", "f", "0")


def is_ephemeral(claim: ObjectMeta) -> bool:
    """Tell whether a claim ends with the pod that owns it."""
    return claim.controller is not None and claim.controller.kind == "Pod"


def time_of(text: str | None) -> float:
    """Parse an RFC 3339 annotation value into epoch seconds; 0 if it is missing or invalid."""
    try:
        return parse_time(text or "")
    except ValueError:
        return 0.0


def last_text(annotations: Mapping[str, str]) -> str:
    """Return a table cell for a claim's last complete backup: a time, "left out" or "none"."""
    if last := time_of(annotations.get(LAST)):
        return f"{format_time(last)} ({annotations.get(COPY, 'live')})"
    return "left out" if left_out(annotations) else "none"


def concern(claim: PersistentVolumeClaim, now: float) -> str:
    """Return a warning if a claim's backup has failed or is overdue, else "".

    The result is meaningful only while the `backup` add-on is on.
    """
    meta = claim.metadata
    notes = meta.annotations if meta.annotations.get(UID) == meta.uid else {}
    last, problem = time_of(notes.get(LAST)), notes.get(PROBLEM, "")
    if not claim.bound or meta.deleting or is_ephemeral(meta):
        return ""
    fresh = now - (last or time_of(meta.creation_timestamp)) < RECENT_S
    if not problem and (fresh or left_out(meta.annotations)):
        return ""
    since = f"has had no complete backup since {format_time(last)}" if last else "has no backup"
    return f"{since}: {problem}" if problem else since
