"""Carries out the VolumeAttachments of one CSI driver, as `external-attacher` does.

To detach, the driver needs the volume's handle and the node's id. Before it attaches, the
controller therefore puts a finalizer on volume and attachment, and notes the id, which may vanish
with its Node.
"""

import re
from typing import Final

from wherry.api.kinds import CSI_NODE
from wherry.api.kinds import PERSISTENT_VOLUME as VOLUME
from wherry.api.kinds import VOLUME_ATTACHMENT as ATTACHMENT
from wherry.api.objects.csi import RESOURCE_EXHAUSTED, VolumeAttachment
from wherry.api.objects.storage import PersistentVolume
from wherry.api.times import format_time
from wherry.control.framework import (
    NOTHING,
    Action,
    Controller,
    Environment,
    Result,
    Source,
    own_key,
)
from wherry.control.guarded import patch, patch_status, remove_finalizer
from wherry.controllers.volume.provisioning.backend import BackendError, WrongNodeError
from wherry.controllers.volume.provisioning.csi import BY_VOLUME, CSIBackend, attachment_volume_keys
from wherry.controllers.volume.provisioning.volume_controllers import build_lifecycle_controllers

NAME: Final = "csi-controller"
RETRY_S: Final = 5.0
_NODE_ID: Final = "csi.alpha.kubernetes.io/node-id"
_MAX_MESSAGE: Final = 1024


def csi_controllers(name: str, endpoint: str) -> tuple[Controller, ...]:
    """Return the provision, delete, resize and attach controllers of the CSI driver `name`."""
    driver = CSIBackend(name, endpoint)
    return (
        *build_lifecycle_controllers(NAME, driver),
        Attacher(driver),
        AttacherFinalizerRemover(name),
    )


def _attacher_finalizer(driver: str) -> str:
    return f"external-attacher/{re.sub('[^a-zA-Z0-9-]', '-', driver)}"


class Attacher:
    """Attaches and detaches the volumes of one CSI driver, as VolumeAttachments ask."""

    indices = ()
    sources = (Source(ATTACHMENT, own_key),)

    def __init__(self, driver: CSIBackend) -> None:
        self.name = f"{NAME}-attacher"
        self._driver = driver
        self._finalizer = _attacher_finalizer(driver.name)

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Attach the volume of the VolumeAttachment `key`, or detach it if that is terminating."""
        attachment: VolumeAttachment | None = env.caches[ATTACHMENT].get(key)
        if attachment is None or attachment.spec.attacher != self._driver.name or not env.current:
            return NOTHING
        meta = attachment.metadata
        step, field = (
            (self._detach, "detachError") if meta.deleting else (self._attach, "attachError")
        )
        try:
            return Result(await step(attachment, env))
        except BackendError as error:
            failure = {
                "time": format_time(env.now),
                "message": str(error)[:_MAX_MESSAGE],
                "errorCode": RESOURCE_EXHAUSTED if isinstance(error, WrongNodeError) else None,
            }
            return Result([patch_status(ATTACHMENT, meta, {field: failure})], RETRY_S, RETRY_S)

    async def _attach(self, attachment: VolumeAttachment, env: Environment) -> list[Action]:
        if attachment.status.attached:
            return []
        meta = attachment.metadata
        volume = _attachment_volume(attachment, env)
        node_id = self._node_id(attachment, env)
        if self._finalizer in meta.finalizers:
            context = await self._driver.attach(volume, node_id, env)
            status = {"attached": True, "attachmentMetadata": context or None, "attachError": None}
            return [patch_status(ATTACHMENT, meta, status)]
        if volume.metadata.deleting:
            raise BackendError(f'PersistentVolume "{volume.metadata.name}" is marked for deletion')
        held = list(dict.fromkeys([*volume.metadata.finalizers, self._finalizer]))
        own = {
            "finalizers": [*meta.finalizers, self._finalizer],
            "annotations": {_NODE_ID: node_id},
        }
        return [
            patch(VOLUME, volume.metadata, {"metadata": {"finalizers": held}}),
            patch(ATTACHMENT, meta, {"metadata": own}),
        ]

    async def _detach(self, attachment: VolumeAttachment, env: Environment) -> list[Action]:
        if self._finalizer not in attachment.metadata.finalizers:
            return []
        await self._driver.detach(
            _attachment_volume(attachment, env), self._node_id(attachment, env), env
        )
        return [remove_finalizer(ATTACHMENT, attachment.metadata, self._finalizer)]

    def _node_id(self, attachment: VolumeAttachment, env: Environment) -> str:
        if noted := attachment.metadata.annotations.get(_NODE_ID):
            return noted
        name = attachment.spec.node_name
        driver = self._driver.name
        node = env.caches[CSI_NODE].get(name)
        if node is None or (entry := node.driver(driver)) is None:
            raise BackendError(f"CSINode {name} does not contain driver {driver}")
        return str(entry.node_id)


def _attachment_volume(attachment: VolumeAttachment, env: Environment) -> PersistentVolume:
    name = attachment.spec.source.persistent_volume_name
    volume: PersistentVolume | None = env.caches[VOLUME].get(name)
    if volume is None:
        raise BackendError(f'persistentvolume "{name}" not found')
    return volume


class AttacherFinalizerRemover:
    """Takes the attacher's finalizer off a deleted volume that is attached nowhere."""

    indices = (BY_VOLUME,)
    sources = (Source(VOLUME, own_key), Source(ATTACHMENT, attachment_volume_keys))

    def __init__(self, driver: str) -> None:
        self.name = f"{NAME}-releaser"
        self._finalizer = _attacher_finalizer(driver)

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Remove the attacher's finalizer from the terminating volume `key` once it is detached."""
        volume: PersistentVolume | None = env.caches[VOLUME].get(key)
        if volume is None or env.caches[ATTACHMENT].by_index(BY_VOLUME.name, key):
            return NOTHING
        meta = volume.metadata
        held = meta.deleting and self._finalizer in meta.finalizers
        return Result([remove_finalizer(VOLUME, meta, self._finalizer)]) if held else NOTHING
