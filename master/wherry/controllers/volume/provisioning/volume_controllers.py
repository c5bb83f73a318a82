"""The controllers that create, delete and expand the volumes of one backend. Pure.

A volume is named after its claim's uid, so a pass that is repeated creates no second one.
Source of annotations and messages: `external-provisioner` and `external-resizer` of kubernetes-csi.
"""

from collections.abc import Iterable
from typing import Any, Final

from wherry.api import Json
from wherry.api.kinds import DEPLOYMENT, NODE, STORAGE_CLASS
from wherry.api.kinds import PERSISTENT_VOLUME as VOLUME
from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM as CLAIM
from wherry.api.objects import Condition
from wherry.api.objects.storage import (
    PROVISIONED_BY,
    RESIZE_PENDING,
    SELECTED_NODE,
    STORAGE_PROVISIONER,
    PersistentVolume,
    PersistentVolumeClaim,
    StorageClass,
    expansion_status,
    storage_bytes,
)
from wherry.api.products import LOCAL_PATH
from wherry.api.quantity import format_bytes
from wherry.api.times import format_time
from wherry.control.framework import (
    NOTHING,
    Action,
    Caches,
    Controller,
    Create,
    Delete,
    Environment,
    OutcomeEvents,
    Result,
    Source,
    own_key,
    reference,
)
from wherry.control.guarded import normal, patch, patch_status, remove_finalizer, warning
from wherry.controllers.volume.provisioning.backend import (
    BackendError,
    ProvisionedVolume,
    ProvisionRequest,
    StorageBackend,
    WrongNodeError,
)
from wherry.controllers.volume.reclaim import is_abandoned

RETRY_S: Final = 15.0
FINALIZER: Final = "external-provisioner.volume.kubernetes.io/finalizer"
"""Keeps a volume that is deleted before its claim until the reclaim policy has been applied."""


def build_lifecycle_controllers(name: str, backend: StorageBackend) -> tuple[Controller, ...]:
    """Return the provisioner, deleter and resizer for `backend`, named after `name`."""
    return Provisioner(name, backend), VolumeDeleter(name, backend), VolumeResizer(name, backend)


def _unbound_claim_keys(caches: Caches, _old: Any, _new: Any) -> Iterable[str]:
    return [claim.metadata.key for claim in caches[CLAIM].values() if not claim.spec.volume_name]


def _claim_keys_after_uninstall(caches: Caches, old: Any, new: Any) -> Iterable[str]:
    gone = new is None and LOCAL_PATH.runs_in(old.spec.template)
    return _unbound_claim_keys(caches, old, new) if gone else ()


def _claim_keys_of_volume(_caches: Caches, old: Any, new: Any) -> Iterable[str]:
    return filter(None, [(new or old).claim_key])


_OF_CLAIMS: Final = (Source(CLAIM, own_key), Source(VOLUME, _claim_keys_of_volume))


class Provisioner:
    """Creates a volume for each claim that the binder hands to the backend."""

    indices = ()
    sources = (
        *_OF_CLAIMS,
        Source(STORAGE_CLASS, _unbound_claim_keys),
        Source(DEPLOYMENT, _claim_keys_after_uninstall),
    )

    def __init__(self, name: str, backend: StorageBackend) -> None:
        self.name = name
        self._backend = backend

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Provision a volume for the claim `key` if its class belongs to this backend."""
        claim: PersistentVolumeClaim | None = env.caches[CLAIM].get(key)
        if claim is None or claim.spec.volume_name or claim.metadata.deleting or not env.current:
            return NOTHING
        meta = claim.metadata
        name = f"pvc-{claim.metadata.uid}"
        chosen: StorageClass | None = env.caches[STORAGE_CLASS].get(claim.class_name)
        selected = meta.annotations.get(SELECTED_NODE, "")
        if (
            chosen is None
            or meta.annotations.get(STORAGE_PROVISIONER) != chosen.provisioner
            or not self._backend.handles_provisioner(chosen.provisioner, env.caches)
            or (chosen.waits_for_consumer and not selected)
            or env.caches[VOLUME].get(name) is not None
        ):
            return NOTHING
        failed = f'failed to provision volume with StorageClass "{claim.class_name}"'
        try:
            order = _build_provision_request(name, claim, chosen, env.caches)
            body = _build_persistent_volume(order, await self._backend.create(order, env))
        except BackendError as error:
            actions: list[Action] = [
                warning(CLAIM, meta, "ProvisioningFailed", f"{failed}: {error}")
            ]
            if selected and isinstance(error, WrongNodeError):
                actions.append(
                    patch(CLAIM, meta, {"metadata": {"annotations": {SELECTED_NODE: None}}})
                )
            return Result(actions, RETRY_S)
        telling = OutcomeEvents(
            reference(CLAIM, meta),
            ("ProvisioningSucceeded", "Successfully provisioned volume {name}"),
            ("ProvisioningFailed", f"{failed}: {{error}}"),
        )
        return Result([Create(VOLUME, "", body, exists_ok=True, telling=telling)])


def _build_provision_request(
    name: str, claim: PersistentVolumeClaim, chosen: StorageClass, caches: Caches
) -> ProvisionRequest:
    spec = claim.spec
    for field, value in (
        ("selector", spec.selector),
        ("dataSource", spec.data_source or spec.data_source_ref),
        ("volumeAttributesClassName", spec.volume_attributes_class_name),
    ):
        if value:
            raise BackendError(f"claim.spec.{field} is not supported")
    selected = claim.metadata.annotations.get(SELECTED_NODE, "")
    node = caches[NODE].get(selected)
    if selected and node is None:
        raise WrongNodeError(f'node "{selected}" not found')
    return ProvisionRequest(name, claim, chosen, node.metadata if node is not None else None)


def _build_persistent_volume(order: ProvisionRequest, created: ProvisionedVolume) -> Json:
    claim = order.claim
    chosen = order.storage_class
    terms = [
        {
            "matchExpressions": [
                {"key": k, "operator": "In", "values": [v]} for k, v in sorted(labels.items())
            ]
        }
        for labels in created.topologies
    ]
    spec = {
        "capacity": _format_capacity(claim, created.capacity_bytes),
        "accessModes": claim.spec.access_modes,
        "volumeMode": claim.spec.volume_mode,
        "claimRef": reference(CLAIM, claim.metadata),
        "storageClassName": chosen.metadata.name,
        "persistentVolumeReclaimPolicy": chosen.reclaim_policy,
        "mountOptions": chosen.mount_options,
        "nodeAffinity": terms and {"required": {"nodeSelectorTerms": terms}},
    }
    annotations = {PROVISIONED_BY: chosen.provisioner, **created.annotations}
    return {
        "metadata": {"name": order.name, "annotations": annotations, "finalizers": [FINALIZER]},
        "spec": {field: value for field, value in spec.items() if value} | created.source,
    }


def _format_capacity(claim: PersistentVolumeClaim, size_bytes: int) -> Json:
    """Return a volume's `capacity`: the claim's own text if the size matches, else binary units."""
    if size_bytes == claim.requested_bytes:
        return {"storage": claim.spec.resources.requests["storage"]}
    return {"storage": format_bytes(size_bytes)}


class VolumeDeleter:
    """Deletes released volumes whose reclaim policy is Delete: the data first, then the object."""

    def __init__(self, name: str, backend: StorageBackend) -> None:
        self.name = f"{name}-deleter"
        self.sources = (Source(VOLUME, own_key), *backend.sources)
        self.indices = backend.indices
        self._backend = backend

    async def reconcile(self, key: str, env: Environment) -> Result:
        """If the volume `key` is released for deletion, delete its data, then the object."""
        volume: PersistentVolume | None = env.caches[VOLUME].get(key)
        if volume is None or not env.current:
            return NOTHING
        meta = volume.metadata
        if meta.annotations.get(PROVISIONED_BY) != self._backend.name:
            return NOTHING
        let_go = [remove_finalizer(VOLUME, meta, FINALIZER)] if FINALIZER in meta.finalizers else []
        if not volume.reclaimable:
            deletes = volume.spec.persistent_volume_reclaim_policy == "Delete"
            will_be = deletes and volume.status.phase not in ("Available", "Failed")
            return Result(let_go) if meta.deleting and not will_be else NOTHING
        if not await is_abandoned(volume, env):
            return Result(again_s=RETRY_S)
        try:
            step = None if meta.deleting and not let_go else await self._backend.delete(volume, env)
        except BackendError as error:
            return Result([warning(VOLUME, meta, "VolumeFailedDelete", str(error))], RETRY_S)
        return step or Result(let_go if meta.deleting else [Delete(VOLUME, "", key, meta.uid)])


class VolumeResizer:
    """Expands a volume when its claim requests more storage than the volume has."""

    indices = ()
    sources = _OF_CLAIMS

    def __init__(self, name: str, backend: StorageBackend) -> None:
        self.name = f"{name}-resizer"
        self._backend = backend

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Expand the volume of the bound claim `key` if the claim's request has grown."""
        claim: PersistentVolumeClaim | None = env.caches[CLAIM].get(key)
        if claim is None or claim.status.phase != "Bound" or not env.current:
            return NOTHING
        volume: PersistentVolume | None = env.caches[VOLUME].get(claim.spec.volume_name)
        if (
            volume is None
            or not volume.names(claim.metadata)
            or _backend_name_of_volume(volume) != self._backend.name
        ):
            return NOTHING
        has = (
            volume.capacity_bytes if claim.waits_for_node else storage_bytes(claim.status.capacity)
        )
        if claim.requested_bytes > has:
            return await self._expand(claim, volume, env)
        if claim.spec.volume_attributes_class_name != volume.spec.volume_attributes_class_name:
            text = "claim.spec.volumeAttributesClassName is not supported"
            return Result([warning(CLAIM, claim.metadata, "VolumeModifyFailed", text)])
        return NOTHING

    async def _expand(
        self, claim: PersistentVolumeClaim, volume: PersistentVolume, env: Environment
    ) -> Result:
        meta = claim.metadata
        wanted = max(claim.requested_bytes, volume.capacity_bytes)
        try:
            size_bytes, on_node = await self._backend.expand(volume, wanted, env)
        except BackendError as error:
            what = f'resize volume "{volume.metadata.name}" by resizer "{self._backend.name}"'
            return Result(
                [warning(CLAIM, meta, "VolumeResizeFailed", f"{what} failed: {error}")], RETRY_S
            )
        capacity = _format_capacity(claim, size_bytes)
        if on_node:
            pending = Condition(
                type=RESIZE_PENDING,
                status="True",
                last_transition_time=format_time(env.now),
                message=(
                    "Waiting for user to (re-)start a pod to finish file system resize of volume "
                    "on node."
                ),
            )
            status = expansion_status(claim, "NodeResizePending", pending)
            event = ("FileSystemResizeRequired", "Require file system resize of volume on node")
        else:
            status = expansion_status(claim) | {"capacity": capacity}
            event = ("VolumeResizeSuccessful", "Resize volume succeeded")
        return Result(
            [
                patch(VOLUME, volume.metadata, {"spec": {"capacity": capacity}}),
                patch_status(CLAIM, meta, status | {"allocatedResources": capacity}),
                normal(CLAIM, meta, *event),
            ]
        )


def _backend_name_of_volume(volume: PersistentVolume) -> str:
    """Return the name of a volume's backend: its CSI driver, or its `provisioned-by` annotation."""
    source = volume.spec.csi
    return volume.metadata.annotations.get(PROVISIONED_BY, "") if source is None else source.driver
