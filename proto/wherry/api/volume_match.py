"""Which PersistentVolumes can serve a claim; the binder and the scheduler must agree. Pure.

Source: kubernetes `component-helpers/storage/volume`.
"""

from collections.abc import Iterable
from typing import Any

from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM
from wherry.api.objects import ObjectMeta
from wherry.api.objects.storage import BOUND_BY_CONTROLLER, PersistentVolume, PersistentVolumeClaim


def mismatch(volume: PersistentVolume, claim: PersistentVolumeClaim) -> str:
    """Return why a volume cannot serve a claim, or "" if it can.

    A volume that is reserved for the claim may be of any storage class.
    """
    has = volume.spec
    wants = claim.spec
    other_class = volume.class_name != claim.class_name and not volume.names(claim.metadata)
    other_attributes = has.volume_attributes_class_name != wants.volume_attributes_class_name
    checks = (
        (volume.metadata.deleting, f'the volume is marked for deletion "{volume.metadata.name}"'),
        (volume.capacity_bytes < claim.requested_bytes, "requested PV is too small"),
        (other_class, "storageClassName does not match"),
        (other_attributes, "volumeAttributesClassName does not match"),
        (has.volume_mode != wants.volume_mode, "incompatible volumeMode"),
        (not set(wants.access_modes) <= set(has.access_modes), "incompatible accessMode"),
    )
    return next((why for wrong, why in checks if wrong), "")


def reservation_remedy(claim: ObjectMeta) -> str:
    """Return how a claim in a fenced namespace gets a volume that is not provisioned for it."""
    return (
        f"namespace {claim.namespace} is fenced, so an administrator has to reserve a "
        f"PersistentVolume with spec.claimRef.namespace {claim.namespace} and spec.claimRef.name "
        f"{claim.name}"
    )


def is_free(volume: PersistentVolume) -> bool:
    """Tell whether the volume is Available and has no `claimRef`, so any claim may take it."""
    return volume.spec.claim_ref is None and volume.status.phase == "Available"


def candidates(
    claim: PersistentVolumeClaim, volumes: Iterable[PersistentVolume], *, fenced: bool = False
) -> list[PersistentVolume]:
    """Return the matching volumes whose `claimRef` names `claim`, or else the free ones.

    The best fit comes first: fewest access modes, then smallest capacity. A claim in a `fenced`
    namespace gets no free volume, whose files may be anybody's.
    """
    selector = claim.spec.selector.compiled() if claim.spec.selector is not None else None
    reserved: list[PersistentVolume] = []
    free: list[PersistentVolume] = []
    for volume in volumes:
        selected = not selector or selector.matches(volume.metadata.labels)
        offered = not fenced and is_free(volume) and selected
        if (offered or volume.names(claim.metadata)) and not mismatch(volume, claim):
            (free if offered else reserved).append(volume)
    return sorted(reserved or free, key=_best_fit_key)


def _best_fit_key(volume: PersistentVolume) -> tuple[int, int, str]:
    return len(volume.spec.access_modes), volume.capacity_bytes, volume.metadata.name


def claim_ref_patch(volume: PersistentVolume, claim: ObjectMeta) -> dict[str, Any]:
    """Return the merge patch that gives a volume to a claim."""
    ref = {
        "apiVersion": PERSISTENT_VOLUME_CLAIM.api_version,
        "kind": PERSISTENT_VOLUME_CLAIM.kind,
        "namespace": claim.namespace,
        "name": claim.name,
        "uid": claim.uid,
        "resourceVersion": claim.resource_version,
    }
    chosen = {} if volume.names(claim) else {"annotations": {BOUND_BY_CONTROLLER: "yes"}}
    return {"metadata": chosen, "spec": {"claimRef": ref}}
