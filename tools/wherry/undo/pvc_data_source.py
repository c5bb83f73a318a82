"""Decides where a deleted claim's data is now. Pure.

The places are tried from the newest data to the oldest:

    its PersistentVolume   with the policy Retain; if that object was deleted, the history has it
    kept files             the node keeps a deleted local-path volume for a day, and the directory
                           of one that it was never asked to delete
    a backup

The time of the backup is read from the claim's last annotations. Asking the repository would take a
BackupTask, which is a write, in a namespace that may not exist yet.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass

from wherry.api import Json
from wherry.api.objects.storage import SELECTED_NODE
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.api.volumes.kept import FORMER_CLAIMS, RESTORED_FROM, KeptVolume
from wherry.control.explanation import Ref
from wherry.undo.user_written_fields import (
    UNDONE,
    UNDONE_BACKUP,
    annotations_of,
    is_terminating,
    uid_of,
)


@dataclass(frozen=True, slots=True)
class RetainedVolume:
    """The PersistentVolume that still has the claim's data; its last version if it `is_deleted`."""

    volume: Json
    is_deleted: bool = False

    @property
    def name(self) -> str:
        return str(self.volume["metadata"]["name"])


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


DataCopy = RetainedVolume | KeptVolume | BackupSource


@dataclass(slots=True)
class DeletedClaim:
    """What was found of a deleted claim's data.

    Attributes:
        claim: The last version of the last claim that had the data.
        volume: Its PersistentVolume, if that exists.
        deleted_volume: Otherwise that volume's last version.
        kept: The files that its node has kept.
        unchecked: Which place could not be looked at, with the remedy.
        other_files: What the nodes have of other PVCs of its name, or of earlier times.
        namespace_uid: That of its namespace now, if `other_files` were looked for.
        erasure: The Event that says why the node has erased its files.
    """

    claim: Json
    volume: Json | None = None
    deleted_volume: Json | None = None
    kept: KeptVolume | None = None
    unchecked: str = ""
    other_files: Sequence[KeptVolume] = ()
    namespace_uid: str = ""
    erasure: str = ""


def restore_task_name(claim: Json) -> str:
    """Return the name of the BackupTask that restores a deleted claim; a second run finds it."""
    return f"undo-{uid_of(claim)}"


def had_volume(claim: Json) -> bool:
    return claim.get("status", {}).get("phase") in ("Bound", "Lost")


def last_files(found: DeletedClaim, listed: Sequence[KeptVolume]) -> KeptVolume | None:
    """Return the kept volume with the files that a deleted claim had last, or None.

    `listed` must have the oldest volume first.
    """
    uid = uid_of(found.claim)
    volume = found.deleted_volume
    path = volume["spec"].get("local", {}).get("path") if volume else None
    for each in reversed(listed):
        is_left_behind = each.directory == path and not (
            volume and _is_retained(volume, found.claim)
        )
        if each.claim_uid == uid and (not each.displaced or is_left_behind):
            return each
        # The history does not show an heir that was deleted before its restore had finished.
        is_inherited = any(key.endswith(f"/{uid}") for key in each.former_owners)
        is_near = each.namespace == found.claim["metadata"]["namespace"]
        if is_inherited and is_near and not each.displaced:
            return each
    return None


def data_source(ref: Ref, found: DeletedClaim, *, has_backups: bool) -> DataCopy | LostData | None:
    """Return where a deleted claim's data is; None if it never had a volume."""
    claim = found.claim
    if not had_volume(claim):
        return None
    if found.volume and not is_terminating(found.volume) and _is_retained(found.volume, claim):
        return RetainedVolume(found.volume)
    if found.kept:
        return found.kept
    if found.deleted_volume and _is_retained(found.deleted_volume, claim):
        return RetainedVolume(found.deleted_volume, is_deleted=True)
    unusable = found.unchecked or _describe_unusable_volume(found.volume, claim)
    if (saved := newest_backup(claim)) is None:
        return LostData(_describe_loss(ref, found, unusable))
    besides = f"{unusable}; " if unusable else ""
    if not has_backups:
        return LostData(
            f"{besides}it has a backup, but the add-on is off: "
            "start the masters with --enable backup"
        )
    if saved.uid == uid_of(claim) and annotations_of(claim).get(backup.COPY) == "dump":
        fetch = f"wherry volume dump {ref.name} -n {ref.namespace} FOLDER"
        return LostData(f"{besides}its backups are dumps, which '{fetch}' fetches")
    return saved


def _describe_loss(ref: Ref, found: DeletedClaim, unusable: str) -> str:
    """Say why a claim without a backup gets no data; "gone" only if no copy is known."""
    cause = f"its volume was deleted, no node keeps its {'last ' if found.other_files else ''}files"
    if found.erasure:
        cause += f" ({found.erasure})"
    if not found.other_files:
        cause = f"the data is gone: {cause}"
    text = f"{unusable or cause}, and it has no backup"
    if found.other_files:
        text += f". 'wherry volume list --kept -n {ref.namespace}' shows other files of that name"
    own = [each for each in found.other_files if each.has_belonged_to(uid_of(found.claim))]
    if own and not found.unchecked:  # a node that does not answer may have newer files
        newest = max(own, key=lambda each: each.deleted_at)
        text += (
            f". For its own files of {format_time(newest.deleted_at)}: wherry volume restore "
            f"{ref.name} -n {ref.namespace} --kept --replace --id {newest.id}"
        )
        if newest.namespace_uid != found.namespace_uid:
            text += " --other-namespace"
        text += ". Then repeat this undo"
    return text


def newest_backup(claim: Json) -> BackupSource | None:
    """Return the last backup of a claim, or else of the claim whose data it has got."""
    notes = annotations_of(claim)
    uid, _, time = notes.get(UNDONE_BACKUP, "").partition(" ")
    if notes.get(backup.UID) == uid_of(claim) and backup.LAST in notes:
        uid = uid_of(claim)
        time = notes[backup.LAST]
    return BackupSource(uid, backup.time_of(time), notes.get(SELECTED_NODE, "")) if time else None


def _is_retained(volume: Json, claim: Json) -> bool:
    spec = volume["spec"]
    meta = claim["metadata"]
    if not (holder := spec.get("claimRef")):
        return True
    if (holder.get("namespace"), holder.get("name")) != (meta["namespace"], meta["name"]):
        return False
    keeps = spec.get("persistentVolumeReclaimPolicy") == "Retain"
    has_failed = volume.get("status", {}).get("phase") == "Failed"  # nothing could delete it
    return not holder.get("uid") or ((keeps or has_failed) and holder["uid"] == meta["uid"])


def _describe_unusable_volume(volume: Json | None, claim: Json) -> str:
    if volume is None:
        return ""
    name = volume["metadata"]["name"]
    holder = volume["spec"].get("claimRef", {})
    if holder.get("uid", "") == uid_of(claim) or is_terminating(volume):
        return f"its volume {name} is still being deleted (run this command again when it is gone)"
    return f"its volume {name} was given to PVC {holder.get('name')} in {holder.get('namespace')}"


def describe_copy(copy: DataCopy) -> str:
    """Name the place of a deleted claim's data, as in "the data is in ..."."""
    if isinstance(copy, RetainedVolume):
        return f"its retained volume {copy.name}"
    if isinstance(copy, BackupSource):
        return f"its backup of {format_time(copy.time)}"
    until = f" until {format_time(copy.expires_at)}" if copy.expires_at else ""
    return f"the files that node {copy.node} keeps{until}"


def static_volume_name(claim: Json) -> str:
    """Return a claim's volume if a person has made that, and "" if a provisioner has."""
    name: str = claim["spec"].get("volumeName", "")
    return "" if re.fullmatch(r"pvc-[-0-9a-f]{36}", name) else name


def has_files_of(claim: Json, former: Json) -> bool:
    """Tell whether a claim has got the volume or the kept files of a deleted one."""
    volume = claim["spec"].get("volumeName")
    notes = annotations_of(claim)
    is_restored = uid_of(former) in (
        notes.get(RESTORED_FROM),
        *notes.get(FORMER_CLAIMS, "").split(","),
    )
    return is_restored or bool(volume and volume == former["spec"].get("volumeName"))


def has_backup_of(claim: Json, former: Json) -> bool:
    """Tell whether an undo has filled a claim with a deleted one's backup, or with newer data."""
    notes = annotations_of(claim)
    return notes.get(UNDONE) == uid_of(former) and UNDONE_BACKUP in notes


def has_template_for(stateful_set: Json, claim: Ref) -> bool:
    """Tell whether a StatefulSet makes a claim of this name from its `volumeClaimTemplates`."""
    templates = stateful_set["spec"].get("volumeClaimTemplates", ())
    prefixes = {f"{e['metadata']['name']}-{stateful_set['metadata']['name']}" for e in templates}
    prefix, _, ordinal = claim.name.rpartition("-")
    return prefix in prefixes and ordinal.isdecimal()
