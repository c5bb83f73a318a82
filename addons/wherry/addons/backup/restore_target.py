"""Decides which PersistentVolume a restore may give to a PVC that has none. Pure.

The binder gives a PVC any Available volume that fits, and such a volume may hold the files of
another application. So a restore takes only these, in this order:

    1. the volume in a `volumeName` that the user wrote
    2. a volume whose `claimRef` reserves it for the PVC
    3. the static volume from which the backup was made, if it is Available
    4. a volume that is provisioned for the PVC

If none can be had, the task fails before it creates the PVC. The first three may hold files that
are newer than the backup, so the task that binds them fills them only if they are empty.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from wherry.addons.backup.views import TaskError
from wherry.api.objects import ObjectMeta
from wherry.api.objects.storage import (
    BOUND_BY_CONTROLLER,
    NO_PROVISIONER,
    PROVISIONED_BY,
    PersistentVolume,
    PersistentVolumeClaim,
    StorageClass,
    default_class,
)
from wherry.api.volume_match import candidates, mismatch
from wherry.api.volumes import backup

STATIC_VOLUME: Final = "static-volume"
"""The restic tag with the name of a PVC's volume, unless a provisioner made that."""


@dataclass(frozen=True, slots=True)
class BackupOrigin:
    """The PVC's uid and static volume in a backup. Both are "" for the backup of another PVC."""

    claim_uid: str = ""
    static_volume: str = ""

    def is_from(self, volume: PersistentVolume) -> bool:
        """Tell whether the backup is of `volume`, and no other PVC was saved from it since."""
        if saved := volume.metadata.annotations.get(backup.SAVED):
            return saved == self.claim_uid
        return volume.metadata.name == self.static_volume


def choose_volume(
    claim: PersistentVolumeClaim,
    origin: BackupOrigin,
    volumes: Mapping[str, PersistentVolume],
    classes: Sequence[StorageClass],
) -> str:
    """Return the `volumeName` for an unbound PVC; "" if its volume is reserved or provisioned.

    Raises:
        TaskError: the PVC would get no volume, or one that may be another application's.
    """
    meta = claim.metadata
    fitting = candidates(claim, volumes.values())
    if claim.spec.volume_name:
        return _require_bindable(claim, claim.spec.volume_name, volumes)
    if any(each.names(meta) for each in fitting):
        return ""
    if own := next(filter(origin.is_from, fitting), None):
        return own.metadata.name
    name = default_class(classes) if claim.wants_default_class else claim.class_name
    storage_class = next((each for each in classes if each.metadata.name == name), None)
    if storage_class is None or storage_class.provisioner == NO_PROVISIONER:
        if origin.static_volume:
            _require_bindable(claim, origin.static_volume, volumes)
        cause = "has no StorageClass that provisions volumes"
    elif fitting and not storage_class.waits_for_consumer:
        cause = f"would bind volume {fitting[0].metadata.name}, which may hold other data"
    else:
        return ""
    raise TaskError(
        f"PVC {meta.name} {cause}: create it with the spec.volumeName of a volume for it, and "
        "restore again"
    )


def _require_bindable(
    claim: PersistentVolumeClaim, name: str, volumes: Mapping[str, PersistentVolume]
) -> str:
    """Return `name` if that volume can be bound to the PVC now; otherwise raise `TaskError`."""
    meta = claim.metadata
    volume = volumes.get(name)
    remedy = "create the PVC with another volume"
    if volume is None:
        cause = "does not exist, but its files may"
        remedy = f"create that PersistentVolume again, or {remedy}"
    elif volume.claim_key == meta.key and not volume.names(meta):
        cause = "is Released, and may have newer files"
        remedy = "remove its spec.claimRef.uid"
    elif volume.claim_key not in ("", meta.key):
        cause = "belongs to another PVC now"
    elif why := mismatch(volume, claim):
        cause = f"does not fit ({why})"
    else:
        return name
    raise TaskError(f"volume {name} of PVC {meta.name} {cause}: {remedy}, and restore again")


def is_provisioned_for(volume: PersistentVolume, claim: ObjectMeta) -> bool:
    """Tell whether `volume` was made for this very PVC; provisioners name it `pvc-UID`."""
    return PROVISIONED_BY in volume.metadata.annotations and claim.uid in volume.metadata.name


def is_bound_by_chance(volume: PersistentVolume, claim: ObjectMeta, origin: BackupOrigin) -> bool:
    """Tell whether the binder has picked `volume` among the Available ones, and no user."""
    is_own = (
        origin.is_from(volume)
        or is_provisioned_for(volume, claim)
        or volume.metadata.annotations.get(backup.SAVED) == claim.uid
    )
    return not is_own and all(
        BOUND_BY_CONTROLLER in m.annotations for m in (claim, volume.metadata)
    )
