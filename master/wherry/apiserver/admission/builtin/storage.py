"""Admission plugins for storage: the default StorageClass, protection finalizers, PVC expansion."""

from typing import Final

import msgspec

from wherry.api import kinds
from wherry.api.objects import storage
from wherry.api.objects.storage import PersistentVolumeClaim, StorageClass
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.kinds.catalogue import BUILT_IN

_CLASSES: Final = BUILT_IN[kinds.STORAGE_CLASS]
_CLAIM: Final = kinds.PERSISTENT_VOLUME_CLAIM
_FINALIZERS: Final = {
    _CLAIM: storage.CLAIM_PROTECTION,
    kinds.PERSISTENT_VOLUME: storage.VOLUME_PROTECTION,
    kinds.VOLUME_ATTRIBUTES_CLASS: storage.ATTRIBUTES_PROTECTION,
}
_decode_class: Final = msgspec.json.Decoder(StorageClass).decode


class DefaultStorageClass(AdmissionPlugin):
    """Gives a new PersistentVolumeClaim without a class the default StorageClass.

    The volume binder does the same for claims that already exist.
    """

    def handles(self, operation: AdmissionOperation, kind: kinds.Kind, subresource: str) -> bool:
        """Apply to new PersistentVolumeClaims."""
        return (operation, kind, subresource) == (AdmissionOperation.CREATE, _CLAIM, "")

    async def mutate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Set `spec.storageClassName`."""
        name = storage.default_class(
            _decode_class(each.object) for each in view.list_cached(_CLASSES)
        )
        if name and storage.BETA_CLASS not in attempt.object["metadata"].get("annotations", {}):
            attempt.object["spec"].setdefault("storageClassName", name)


class StorageObjectInUseProtection(AdmissionPlugin):
    """Adds protection finalizers to new PVCs, PersistentVolumes and VolumeAttributesClasses.

    `controllers/volume/protection.py` removes the finalizers.
    """

    def handles(self, operation: AdmissionOperation, kind: kinds.Kind, subresource: str) -> bool:
        """Apply to new claims, volumes and VolumeAttributesClasses."""
        return operation is AdmissionOperation.CREATE and kind in _FINALIZERS and not subresource

    async def mutate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Add the kind's protection finalizer, such as `kubernetes.io/pvc-protection`."""
        meta = attempt.object["metadata"]
        finalizer = _FINALIZERS[attempt.request.resource.kind]
        if finalizer not in meta.setdefault("finalizers", []):
            meta["finalizers"].append(finalizer)


class PersistentVolumeClaimResize(AdmissionPlugin):
    """Lets a PersistentVolumeClaim grow only if its StorageClass has `allowVolumeExpansion`."""

    def handles(self, operation: AdmissionOperation, kind: kinds.Kind, subresource: str) -> bool:
        """Apply to updates of PersistentVolumeClaims."""
        return (operation, kind, subresource) == (AdmissionOperation.UPDATE, _CLAIM, "")

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse a larger storage request unless the StorageClass has `allowVolumeExpansion`."""
        new, old = (
            msgspec.convert(o, PersistentVolumeClaim) for o in (attempt.object, attempt.old)
        )
        if new.requested_bytes <= old.requested_bytes:
            return
        found = old.class_name and await view.find(_CLASSES, "", old.class_name, fresh=True)
        if not found or not _decode_class(found.object).allow_volume_expansion:
            raise attempt.forbidden_error(
                "only dynamically provisioned pvc can be resized and the storageclass that "
                "provisions the pvc must support resize"
            )
