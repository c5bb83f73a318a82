"""Tells a PVC's owner why its pod waits for files, which copies exist, and what to run. Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from wherry.api.objects import ObjectMeta
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.api.volumes.kept import KeptVolume

_MAX_COPIES: Final = 2  # an Event's message has at most 1,024 bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Loss:
    """A volume that lacks its files.

    Attributes:
        state: Its directory is "missing" or "empty".
        unmounted_disk: The mount point above `path` whose disk is absent.
        moved_to: Where the node has found the missing directory.
        was_switched: The volume has had another directory, perhaps on another node.
        copies: Other files on the node that the PVC could get.
    """

    claim: ObjectMeta
    namespace_uid: str
    node: str
    path: Path
    state: str
    is_local_path: bool
    has_backup: bool
    unmounted_disk: Path | None
    copies: Sequence[KeptVolume]
    moved_to: Path | None = None
    was_switched: bool = False

    @property
    def is_allowed(self) -> bool:
        return backup.is_true(self.claim.annotations, backup.ALLOW_EMPTY)

    @property
    def is_gone(self) -> bool:
        """Whether there is good reason to think that the directory will not return."""
        may_return = self.unmounted_disk or self.moved_to
        return self.state == "missing" and self.is_local_path and not may_return

    @property
    def named(self) -> str:
        return f"{self.claim.name} -n {self.claim.namespace}"


def needs_backup_add_on(loss: Loss) -> bool:
    """Tell whether the backup add-on has to learn of the loss.

    The add-on then refills the volume. If the backups are only dumps, it notes that they have lost
    their source.
    """
    if not loss.has_backup:
        return False
    if backup.has_only_dumps(loss.claim):
        return loss.is_allowed or not (loss.unmounted_disk or loss.moved_to)
    return loss.is_gone and not loss.is_allowed


def describe_loss(loss: Loss) -> str:
    """Return the message of the Event FailedMount."""
    without = f"kubectl annotate --overwrite pvc {loss.named} {backup.ALLOW_EMPTY}=true"
    head = f"{loss.path} is {loss.state}"
    way_back = ""
    if loss.unmounted_disk:
        way_back = f"mount the disk at {loss.unmounted_disk}"
    elif loss.moved_to:
        way_back = f"it was moved to {loss.moved_to} on node {loss.node}, so bring it back"
    if loss.has_backup:
        remedy = _backup_remedy(loss)
        if way_back:
            remedy = f"{way_back}. If that is lost for good: {remedy}"
        head += f", and PVC {loss.claim.name} has a backup: {remedy}"
        if backup.has_only_dumps(loss.claim) and loss.is_local_path:
            without = f"wherry volume restore {loss.named} --empty"
    elif way_back:
        head += f": {way_back}"
    else:
        head += f" on node {loss.node}, where PVC {loss.claim.name} had its files. It has no backup"
        if not loss.copies:
            listing = f"wherry volume list --kept -n {loss.claim.namespace}"
            head += f", and this node keeps no other files of it; '{listing}' asks all nodes"
    return ". ".join([head, *_describe_copies(loss), f"To start without the files: {without}"])


def _backup_remedy(loss: Loss) -> str:
    others = backup.own_annotations(loss.claim).get(backup.SET)
    tasks = f"(kubectl get backuptasks -n {loss.claim.namespace})"
    restore = f"wherry volume restore {loss.named}"
    if backup.has_only_dumps(loss.claim):
        return f"'wherry volume dump {loss.named} FOLDER' fetches its dump"
    if loss.is_gone and others:
        return f"the add-on backup restores it if {others} is lost too {tasks}, or else: {restore}"
    return f"the add-on backup restores it {tasks}" if loss.is_gone else restore


def _describe_copies(loss: Loss) -> Iterator[str]:
    if loss.copies and loss.was_switched:
        yield "Another node may keep newer files, so first ask 'wherry why' about the pod"
    for each in sorted(loss.copies, key=lambda each: -each.deleted_at)[:_MAX_COPIES]:
        command = f"wherry volume restore {loss.named} --kept --replace --id {each.id}"
        if not each.namespace_uid or each.namespace_uid != loss.namespace_uid:
            command += " --other-namespace"
        yield f"For the files that were set aside at {format_time(each.deleted_at)}: {command}"
    if len(loss.copies) > _MAX_COPIES:
        yield f"For earlier ones, see 'wherry volume list --kept -n {loss.claim.namespace}'"
