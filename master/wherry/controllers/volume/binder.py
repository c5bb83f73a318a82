"""Binds each PersistentVolumeClaim to one PersistentVolume, or asks a provisioner for one. Pure.

A binding is a reference in each direction, and no transaction covers two objects. The volume is
written first, on condition that it has not changed, so of two claims only one gets it:

    1  volume.spec.claimRef     by the binder, the scheduler, a provisioner or a user
    2  volume.status.phase      Bound
    3  claim.spec.volumeName    with the annotation bind-completed
    4  claim.status             Bound, with the volume's capacity and access modes

A pass continues at the first step that is missing, so a crash between two steps costs nothing.
`reclaim` looks from the volume's side, and undoes step 1 where the claim got another volume.
Source: kubernetes `pkg/controller/volume/persistentvolume`.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from wherry.api import Json
from wherry.api.kinds import NAMESPACE, POD, STORAGE_CLASS
from wherry.api.kinds import PERSISTENT_VOLUME as VOLUME
from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM as CLAIM
from wherry.api.objects import fence
from wherry.api.objects.storage import (
    BIND_COMPLETED,
    BOUND_BY_CONTROLLER,
    SELECTED_NODE,
    STORAGE_PROVISIONER,
    PersistentVolume,
    PersistentVolumeClaim,
    StorageClass,
    default_class,
)
from wherry.api.volume_match import (
    candidates,
    claim_ref_patch,
    is_free,
    mismatch,
    reservation_remedy,
)
from wherry.control.framework import (
    NOTHING,
    Action,
    Caches,
    Environment,
    Index,
    Result,
    Source,
    own_key,
)
from wherry.control.guarded import normal, patch, patch_status, warning
from wherry.controllers.volume.pvc_indexes import (
    PODS_BY_CLAIM,
    VOLUMES_BY_CLAIM,
    claim_keys_of_pod,
    pods_using_claim,
    volumes_bound_to_claim,
)

REMIND_S: Final = 600.0
"""How often a pending claim repeats the Event with its reason, because Events expire."""
_BY_VOLUME: Final = Index(CLAIM, "volume", lambda claim: (claim.spec.volume_name,))
_BETA_PROVISIONER: Final = "volume.beta.kubernetes.io/storage-provisioner"


def _claims_naming_volume(caches: Caches, volume: str) -> Sequence[PersistentVolumeClaim]:
    return caches[CLAIM].by_index(_BY_VOLUME.name, volume)


def _claim_keys_of_volume(caches: Caches, old: Any, new: Any) -> Iterator[str]:
    volume: PersistentVolume = new or old
    yield from (each.claim_key for each in (old, new) if each and each.claim_key)
    yield from (claim.metadata.key for claim in _claims_naming_volume(caches, volume.metadata.name))
    if is_free(volume):
        yield from (
            c.metadata.key for c in _claims_naming_volume(caches, "") if not mismatch(volume, c)
        )


def _claim_keys_of_class(caches: Caches, old: Any, new: Any) -> Iterable[str]:
    name = (new or old).metadata.name
    return [c.metadata.key for c in _claims_naming_volume(caches, "") if c.class_name in ("", name)]


def _claim_keys_of_namespace(caches: Caches, old: Any, new: Any) -> Iterable[str]:
    """Return the claims of a namespace that has lost its fence."""
    if not (new and _has_fence(old) and not _has_fence(new)):
        return ()
    claims = (each.metadata for each in caches[CLAIM].values())
    return [meta.key for meta in claims if meta.namespace == new.metadata.name]


def _has_fence(namespace: Any) -> bool:
    return namespace is not None and fence.is_fenced(namespace.metadata.labels)


class ClaimBinder:
    """Binds each PersistentVolumeClaim to a volume, or hands it to a provisioner."""

    name = "persistentvolume-binder-controller"
    indices = (_BY_VOLUME, VOLUMES_BY_CLAIM, PODS_BY_CLAIM)
    sources = (
        Source(CLAIM, own_key),
        Source(VOLUME, _claim_keys_of_volume),
        Source(STORAGE_CLASS, _claim_keys_of_class),
        Source(NAMESPACE, _claim_keys_of_namespace),
        Source(POD, claim_keys_of_pod, delay_s=5.0),  # only the text of an event depends on pods
    )

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Take the next binding step for the PersistentVolumeClaim `key`."""
        claim: PersistentVolumeClaim | None = env.caches[CLAIM].get(key)
        if claim is None or not env.current:
            return NOTHING
        volume = env.caches[VOLUME].get(claim.spec.volume_name)
        fenced = _has_fence(env.caches[NAMESPACE].get(claim.metadata.namespace))
        # By the phase, because a tenant can write the annotation of a completed binding.
        is_new = claim.status.phase != "Bound"
        if fenced and is_new and volume is not None and volume.spec.claim_ref is None:
            remedy = reservation_remedy(claim.metadata)
            return Result([warning(CLAIM, claim.metadata, "FailedBinding", remedy)], REMIND_S)
        if BIND_COMPLETED in claim.metadata.annotations:
            return Result(_sync_bound_claim(claim, volume))
        if claim.metadata.deleting:
            return NOTHING
        named = claim.spec.volume_name
        return Result(
            _bind_to_named_volume(claim, volume)
            if named
            else _bind_or_provision(claim, env.caches, fenced=fenced),
            REMIND_S,
        )


def _bind_actions(claim: PersistentVolumeClaim, volume: PersistentVolume) -> list[Action]:
    meta = claim.metadata
    ref = volume.spec.claim_ref
    if ref is None or ref.uid != meta.uid:
        return [patch(VOLUME, volume.metadata, claim_ref_patch(volume, meta))]
    actions: list[Action] = []
    if volume.status.phase != "Bound":
        actions.append(patch_status(VOLUME, volume.metadata, {"phase": "Bound", "message": None}))
    if not claim.bound:
        chosen = {} if claim.spec.volume_name else {BOUND_BY_CONTROLLER: "yes"}
        body = {
            "metadata": {"annotations": {BIND_COMPLETED: "yes", **chosen}},
            "spec": {"volumeName": volume.metadata.name},
        }
        actions.append(patch(CLAIM, meta, body))
    elif status := _bound_status(claim, volume):
        actions.append(patch_status(CLAIM, meta, status))
    return actions


def _bound_status(claim: PersistentVolumeClaim, volume: PersistentVolume) -> Json:
    """Return the status fields that a bound claim still lacks, taken from its volume.

    The capacity is set only on becoming Bound; after that the resizer owns it.
    """
    status: Json = {}
    if claim.status.access_modes != volume.spec.access_modes:
        status["accessModes"] = volume.spec.access_modes
    if claim.status.phase != "Bound":
        status |= {
            "phase": "Bound",
            "capacity": volume.spec.capacity,
            "currentVolumeAttributesClassName": volume.spec.volume_attributes_class_name or None,
        }
    return status


def _sync_bound_claim(
    claim: PersistentVolumeClaim, volume: PersistentVolume | None
) -> list[Action]:
    meta = claim.metadata
    if volume is None:
        what = "its" if claim.spec.volume_name else "reference to"
        reason = "ClaimLost"
        message = f"Bound claim has lost {what} PersistentVolume. Data on the volume is lost!"
    elif volume.spec.claim_ref is None or volume.names(meta):
        return _bind_actions(claim, volume)
    else:
        reason = "ClaimMisbound"
        message = "Two claims are bound to the same volume, this one is bound incorrectly"
    if claim.status.phase == "Lost":
        return []
    lost = {"phase": "Lost", "accessModes": None, "capacity": None}
    return [patch_status(CLAIM, meta, lost), warning(CLAIM, meta, reason, message)]


def _bind_to_named_volume(
    claim: PersistentVolumeClaim, volume: PersistentVolume | None
) -> list[Action]:
    """Bind a claim to the volume in its `spec.volumeName`, or emit an Event that says why not."""
    meta = claim.metadata
    name = claim.spec.volume_name
    if volume is None:
        return [normal(CLAIM, meta, "FailedBinding", f'persistentvolume "{name}" not found')]
    if volume.names(meta):
        return _bind_actions(claim, volume)
    if volume.spec.claim_ref is not None:
        message = f'volume "{name}" already bound to a different claim.'
        return [warning(CLAIM, meta, "FailedBinding", message)]
    if why := mismatch(volume, claim):
        message = f'Cannot bind to requested volume "{name}": {why}'
        return [warning(CLAIM, meta, "VolumeMismatch", message)]
    return _bind_actions(claim, volume)


def _bind_or_provision(
    claim: PersistentVolumeClaim, caches: Caches, *, fenced: bool
) -> list[Action]:
    """Bind an unbound claim to a matching volume, or else request provisioning.

    With WaitForFirstConsumer, the choice among free volumes is left to the scheduler.
    """
    meta = claim.metadata
    storage_class: StorageClass | None = caches[STORAGE_CLASS].get(claim.class_name)
    waits = storage_class is not None and storage_class.waits_for_consumer
    free = () if waits else volumes_bound_to_claim(caches, "")
    if found := candidates(
        claim, (*volumes_bound_to_claim(caches, meta.key), *free), fenced=fenced
    ):
        return _bind_actions(claim, found[0])
    if claim.wants_default_class and (name := default_class(caches[STORAGE_CLASS].values())):
        return [patch(CLAIM, meta, {"spec": {"storageClassName": name}})]
    if waits and SELECTED_NODE not in meta.annotations:
        return [normal(CLAIM, meta, *_wait_for_consumer_reason(claim, caches))]
    if not claim.class_name:
        message = "no persistent volumes available for this claim and no storage class is set"
        if fenced:
            message += f"; {reservation_remedy(meta)}"
        return [normal(CLAIM, meta, "FailedBinding", message)]
    return [_request_provisioning(claim, storage_class)]


def _wait_for_consumer_reason(claim: PersistentVolumeClaim, caches: Caches) -> tuple[str, str]:
    pods = [pod for pod in pods_using_claim(caches, claim.metadata.key) if pod.active]
    if names := sorted(pod.metadata.name for pod in pods if not pod.spec.node_name):
        which = f"{'pods' if len(names) > 1 else 'pod'} {','.join(names)}"
        return "WaitForPodScheduled", f"waiting for {which} to be scheduled"
    message = "waiting for first consumer to be created before binding"
    if pods:
        message += f"; pod {pods[0].metadata.name} does not count: nodeName bypasses the scheduler"
    return "WaitForFirstConsumer", message


def _request_provisioning(
    claim: PersistentVolumeClaim, storage_class: StorageClass | None
) -> Action:
    meta = claim.metadata
    if storage_class is None:
        message = f'storageclass.storage.k8s.io "{claim.class_name}" not found'
        return warning(CLAIM, meta, "ProvisioningFailed", message)
    name = storage_class.provisioner
    if name.startswith("kubernetes.io/"):  # the in-tree provisioners, and `no-provisioner`
        return warning(CLAIM, meta, "ProvisioningFailed", f"no volume plugin matched name: {name}")
    if meta.annotations.get(STORAGE_PROVISIONER) != name:
        asked = {STORAGE_PROVISIONER: name, _BETA_PROVISIONER: name}
        return patch(CLAIM, meta, {"metadata": {"annotations": asked}})
    message = (
        f"Waiting for a volume to be created either by the external provisioner '{name}' or "
        "manually by the system administrator. If volume creation is delayed, please verify that "
        "the provisioner is running and correctly registered."
    )
    return normal(CLAIM, meta, "ExternalProvisioning", message)
