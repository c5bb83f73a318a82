"""Decides where a deleted claim's data comes from: its retained volume, or a backup. Pure.

The time of the backup is read from the claim's last annotations. Asking the repository would take a
BackupTask, which is a write, in a namespace that may not exist yet.
"""

import re
from dataclasses import dataclass

from wherry.api import Json
from wherry.api import kinds as k
from wherry.api.objects.storage import SELECTED_NODE
from wherry.api.volumes import backup
from wherry.control.explanation import Ref
from wherry.undo.user_written_fields import UNDONE_BACKUP, is_terminating


@dataclass(frozen=True, slots=True)
class RetainedVolume:
    """The PersistentVolume that still has the claim's data."""

    volume: Json


@dataclass(frozen=True, slots=True)
class BackupSource:
    """The newest backup of the claim with this `uid`, which lay on `node` ("": unknown)."""

    uid: str
    time: float
    node: str


@dataclass(frozen=True, slots=True)
class LostData:
    """No data can be put into the claim."""

    reason: str


def restore_task_name(claim: Json) -> str:
    """Return the name of the BackupTask that restores a deleted claim; a second run finds it."""
    return f"undo-{claim['metadata']['uid']}"


def data_source(
    ref: Ref, claim: Json, volume: Json | None, *, has_backups: bool
) -> RetainedVolume | BackupSource | LostData | None:
    """Return where a deleted claim's data is; None if it never had a volume.

    Args:
        ref: The claim.
        claim: Its last version.
        volume: Its PersistentVolume; {} if that is gone, None if the user may not read it.
        has_backups: The add-on `backup` is on.
    """
    if claim.get("status", {}).get("phase") not in ("Bound", "Lost"):
        return None
    if volume and _is_retained(volume, claim["metadata"]):
        return RetainedVolume(volume)
    meta = claim["metadata"]
    notes = meta.get("annotations", {})
    uid, _, time = notes.get(UNDONE_BACKUP, "").partition(" ")
    if notes.get(backup.UID) == meta["uid"] and backup.LAST in notes:
        uid, time = meta["uid"], notes[backup.LAST]
    if not time:
        gone = "the data is gone: its volume was deleted"
        hidden = "an administrator may get its volume back, but you may not read PersistentVolumes"
        return LostData(f"{hidden if volume is None else gone}, and it has no backup")
    if not has_backups:
        return LostData(
            "it has a backup, but the add-on is off: start the masters with --enable backup"
        )
    if uid == meta["uid"] and notes.get(backup.COPY) == "dump":
        fetch = f"wherry volume dump {ref.name} -n {ref.namespace} FOLDER"
        return LostData(f"its files are gone, and its backups are dumps, which '{fetch}' fetches")
    return BackupSource(uid, backup.time_of(time), notes.get(SELECTED_NODE, ""))


def _is_retained(volume: Json, claim: Json) -> bool:
    spec = volume["spec"]
    if is_terminating(volume):
        return False
    if not (holder := spec.get("claimRef")):
        return True
    if (holder.get("namespace"), holder.get("name")) != (claim["namespace"], claim["name"]):
        return False
    keeps = spec.get("persistentVolumeReclaimPolicy") == "Retain"
    return not holder.get("uid") or (keeps and holder["uid"] == claim["uid"])


def would_recreate_claim(ref: Ref, obj: Json, claim_ref: Ref, claim: Json) -> bool:
    """Tell whether the object `ref` would make a missing claim anew, with an empty volume."""
    owners = claim["metadata"].get("ownerReferences", ())
    if any(each["uid"] == obj["metadata"]["uid"] for each in owners):
        return True
    if ref.kind != k.STATEFUL_SET or ref.namespace != claim_ref.namespace:
        return False
    names = (each["metadata"]["name"] for each in obj["spec"].get("volumeClaimTemplates", ()))
    return any(re.fullmatch(rf"{re.escape(f'{n}-{ref.name}')}-\d+", claim_ref.name) for n in names)
