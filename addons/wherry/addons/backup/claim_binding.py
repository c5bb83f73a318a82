"""Creates the PVC of a restore, and has it bound to the volume that `restore_target.py` chooses."""

import asyncio
from typing import Final

import msgspec
import orjson

from wherry.addons.backup.backup_runs import BackupRun
from wherry.addons.backup.restore_target import (
    STATIC_VOLUME,
    BackupOrigin,
    choose_volume,
)
from wherry.addons.backup.save import RECORD, claim_manifest
from wherry.addons.backup.task_attempt import TaskAttempt
from wherry.addons.backup.views import TaskError
from wherry.api import Json
from wherry.api.kinds import PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, STORAGE_CLASS
from wherry.api.objects import Decoder
from wherry.api.objects.storage import PersistentVolume, PersistentVolumeClaim, StorageClass
from wherry.api.volumes.kept import BOUND_BY_TASK
from wherry.client.claim_hold import provision, read_claim

_BIND_S: Final = 90.0


def origin_of(run: BackupRun, claim: str) -> BackupOrigin:
    """Return what the backup `run` tells of the former volume of the PVC named `claim`."""
    if run.tag_value("claim") != claim:
        return BackupOrigin()
    return BackupOrigin(run.tag_value("uid"), run.tag_value(STATIC_VOLUME))


async def create_or_mark_claim(
    work: TaskAttempt, name: str, claim: PersistentVolumeClaim | None, run: BackupRun
) -> None:
    """Create a missing PVC or patch an unbound one, with `BOUND_BY_TASK` and its `volumeName`.

    Raises:
        TaskError: it can get no volume to which the task may write; nothing was changed.
    """
    api = work.api
    origin = origin_of(run, name)
    listed = map(Decoder(PersistentVolume), (await api.list(PERSISTENT_VOLUME)).items)
    volumes = {each.metadata.name: each for each in listed}
    classes = [*map(Decoder(StorageClass), (await api.list(STORAGE_CLASS)).items)]
    if claim is not None:
        patch: Json = {
            "metadata": {"uid": claim.metadata.uid, "annotations": {BOUND_BY_TASK: work.id}}
        }
        if chosen := choose_volume(claim, origin, volumes, classes):
            patch["spec"] = {"volumeName": chosen}
        await api.patch(PERSISTENT_VOLUME_CLAIM, name, orjson.dumps(patch), work.namespace)
        return
    body = await _read_manifest(work, name, run)
    named = body["spec"].get("volumeName")
    if named and not origin.static_volume and (named not in volumes or volumes[named].reclaimable):
        del body["spec"]["volumeName"]
        work.warnings.append(
            f"PVC {name} named the provisioned volume {named}, which is deleted, and gets a new "
            "one: remove spec.volumeName from its manifest"
        )
    if chosen := choose_volume(
        msgspec.convert(body, PersistentVolumeClaim), origin, volumes, classes
    ):
        body["spec"]["volumeName"] = chosen
    # A pod that waits for the claim must not start on its empty volume.
    body["metadata"]["annotations"] |= work.hold_annotation("a restore") | {BOUND_BY_TASK: work.id}
    await api.create(PERSISTENT_VOLUME_CLAIM, orjson.dumps(body), work.namespace)


async def _read_manifest(work: TaskAttempt, name: str, run: BackupRun) -> Json:
    """Return the manifest in a backup for the PVC `name`, without the volume of another PVC."""
    if run.record is None:
        raise TaskError(f"that backup is incomplete and has no manifest: create PVC {name} first")
    saved = await work.restic.run("dump", "--no-lock", run.record.id, RECORD)
    body = claim_manifest(orjson.loads(saved))
    if body["metadata"]["name"] != name:
        body["spec"].pop("volumeName", None)
    body["metadata"] |= {"name": name, "namespace": work.namespace}
    return body


async def wait_until_bound(work: TaskAttempt, name: str, node: str) -> PersistentVolumeClaim:
    """Return the PVC once it is bound; a new volume is provisioned on `node`."""
    await work.report_progress(f"waiting for the volume of PVC {name}")
    until = work.clock.monotonic() + _BIND_S
    await provision(work.api, work.namespace, name, node)
    while not (claim := await read_claim(work.api, work.namespace, name)).bound:
        if work.clock.monotonic() > until:
            raise TaskError(f"PVC {name} gets no volume: see 'wherry why pvc/{name}'")
        await work.renew_holds()
        await asyncio.sleep(1)
    return claim
