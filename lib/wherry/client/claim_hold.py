"""Holds a PersistentVolumeClaim, keeping its pods stopped, while its local-path volume moves.

`wherry.api.volumes.claim_hold` describes the protocol. No method waits for pods to stop, and each
may be repeated.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import msgspec
import orjson
from msgspec.structs import replace

from wherry.api import local_path
from wherry.api.errors import ConflictError, NotFoundError, WherryError
from wherry.api.kinds import NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, POD, Kind
from wherry.api.objects import Meta, ObjectMeta, Pod
from wherry.api.objects.storage import SELECTED_NODE, PersistentVolume, PersistentVolumeClaim
from wherry.api.volumes.claim_hold import (
    HOLD,
    NEXT,
    Next,
    Record,
    annotation_patch,
    next_of,
    record_of,
    volume_move_patch,
)
from wherry.client.api import Api


class HoldError(WherryError):
    """A claim's pods cannot be stopped or its volume moved; the message says what to do."""


class HoldBusyError(HoldError):
    """Another operation already holds the claim, or is still moving its volume."""


class HoldLostError(HoldError):
    """The hold has expired or was removed, so pods may have written to the volume."""


async def read_claim(api: Api, namespace: str, name: str) -> PersistentVolumeClaim:
    """Get a PersistentVolumeClaim from the API server, bypassing any cache."""
    raw = await api.get(PERSISTENT_VOLUME_CLAIM, name, namespace)
    return msgspec.json.decode(raw, type=PersistentVolumeClaim)


async def read_volume(api: Api, claim: PersistentVolumeClaim) -> PersistentVolume:
    """Get a claim's local-path volume from the API server; raise `HoldError` if it has none."""
    if not claim.bound:
        raise HoldError(f"PVC {claim.metadata.name} has no volume: no pod has used it yet")
    raw = await api.get(PERSISTENT_VOLUME, claim.spec.volume_name)
    volume = msgspec.json.decode(raw, type=PersistentVolume)
    if why := local_path.why_foreign(claim.metadata, volume):
        raise HoldError(why)
    return volume


async def pods_of(api: Api, namespace: str, claim: str) -> list[Pod]:
    """List the pods that name a claim and have not ended."""
    pods = (msgspec.json.decode(raw, type=Pod) for raw in (await api.list(POD, namespace)).items)
    return [pod for pod in pods if f"{namespace}/{claim}" in pod.claim_keys and not pod.finished]


async def provision(api: Api, namespace: str, claim: str, node: str | None) -> None:
    """Set a claim's selected-node annotation to provision on `node`; None removes it."""
    patch = {"metadata": {"annotations": {SELECTED_NODE: node}}}
    await api.patch(PERSISTENT_VOLUME_CLAIM, claim, orjson.dumps(patch), namespace)


def check_stoppable(pod: Pod) -> None:
    """Raise `HoldError` if deleting a pod would lose it, or count as a failure of its Job."""
    name = pod.metadata.name
    owner = pod.metadata.controller
    if not pod.spec.node_name or pod.metadata.deleting:
        return
    if owner is None:
        raise HoldError(f"pod {name} has no controller that would start it again: delete it first")
    if owner.kind == "Job":
        raise HoldError(f"pod {name} of Job {owner.name} uses the PVC: wait until it has finished")


@dataclass(frozen=True, slots=True)
class Hold:
    """A lock on a PersistentVolumeClaim that keeps its pods stopped, stored in an annotation.

    `id` is unique for each run, and of a-z and 0-9. `reason` completes "is held for ...".
    """

    api: Api
    namespace: str
    claim: str
    id: str
    reason: str

    async def take(self) -> None:
        """Set the claim's hold annotation, so that no new pod starts with the claim.

        Raise `HoldBusyError` if another holder has the claim.
        """

        def acquire_record(record: Record | None) -> Record:
            if record is not None and record.id != self.id:
                raise HoldBusyError(f"PVC {self.claim} is held for {record.reason}")
            return record or Record(self.id, self.reason)

        meta = (await self._get_claim()).metadata
        if meta.controller is not None and meta.controller.kind == POD.kind:
            raise HoldError(f"PVC {self.claim} is ephemeral, and would be deleted with its pod")
        if record_of(meta) is None:
            for pod in await self._list_pods():
                check_stoppable(pod)
        await self._update_hold_record(acquire_record)

    async def renew(self, pods: list[str] | None = None) -> Record:
        """Keep the hold for another `EXPIRES_S`; raise `HoldLostError` if it is gone."""

        def renew_record(record: Record | None) -> Record:
            if record is None or record.id != self.id:
                raise self._hold_lost_error()
            listed = pods if record.pods is None else record.pods
            return replace(record, renewals=record.renewals + 1, pods=listed)

        return await self._update_hold_record(renew_record) or Record()

    async def stop_pods(self, *, force: bool = False) -> list[str]:
        """Renew the hold, delete the claim's pods, and return the names of those not gone yet.

        With `force` they are removed at once, which is safe only if their node is dead.
        """
        placed = [pod for pod in await self._list_pods() if pod.spec.node_name]
        record = await self.renew([pod.metadata.uid for pod in placed])
        left = [pod for pod in placed if pod.metadata.uid in (record.pods or ())]
        for pod in left:
            check_stoppable(pod)
        for pod in left:
            await self._delete_pod(pod, force=force)
        return [pod.metadata.name for pod in left]

    async def prepare(self, node: str, path: str, first: str = "") -> PersistentVolume:
        """Annotate the claim's volume with the `node` and `path` it will move to; return it.

        Of several volumes that move together, `first` names the one that is switched first.
        """
        labels = msgspec.json.decode(await self.api.get(NODE, node), type=Meta).metadata.labels
        place = Next(self.id, node, labels.get(local_path.HOSTNAME, node), path, first)
        while True:
            await self.renew()
            volume = await read_volume(self.api, await self._get_claim())
            if (other := next_of(volume.metadata)) is not None and other.id != self.id:
                raise HoldBusyError(f"an earlier move of PVC {self.claim} is being cleaned up")
            if local_path.path_of(volume) == path:
                return volume
            if await self._patch(PERSISTENT_VOLUME, volume.metadata, annotation_patch(NEXT, place)):
                return volume

    async def switch(self) -> None:
        """Point the volume at the node and directory from `prepare`; the old directory stays."""
        while True:
            volume = await read_volume(self.api, await self._get_claim())
            if local_path.path_of(volume).endswith(f".{self.id}"):
                break
            place = next_of(volume.metadata)
            if place is None or place.id != self.id:
                raise self._hold_lost_error()
            if left := await self.stop_pods():
                raise HoldError(f"pod {left[0]} has not stopped yet")
            await self.delete_misplaced_pods(place.node)
            await self._patch(PERSISTENT_VOLUME, volume.metadata, volume_move_patch(volume, place))
        node = local_path.owner(volume.metadata.annotations)
        await provision(self.api, self.namespace, self.claim, node)

    async def delete_misplaced_pods(self, node: str) -> None:
        """Delete the pods that a scheduler, seeing the hold late, has not placed on `node`."""
        for pod in await self._list_pods():
            if pod.spec.node_name not in ("", node) and pod.metadata.controller:
                await self._delete_pod(pod, force=False)

    async def release(self) -> None:
        """Remove the claim's hold annotation so that pods can start, unless it is another's."""
        with suppress(NotFoundError):
            await self._update_hold_record(
                lambda record: record if record and record.id != self.id else None
            )

    def _hold_lost_error(self) -> HoldLostError:
        return HoldLostError(f"the hold on PVC {self.claim} has expired or was removed")

    async def _get_claim(self) -> PersistentVolumeClaim:
        return await read_claim(self.api, self.namespace, self.claim)

    async def _list_pods(self) -> list[Pod]:
        return await pods_of(self.api, self.namespace, self.claim)

    async def _delete_pod(self, pod: Pod, *, force: bool) -> None:
        meta = pod.metadata
        grace_s = 0 if force else None
        if force or not meta.deleting:
            with suppress(NotFoundError, ConflictError):
                await self.api.delete(POD, meta.name, meta.namespace, uid=meta.uid, grace_s=grace_s)

    async def _update_hold_record(
        self, change: Callable[[Record | None], Record | None]
    ) -> Record | None:
        while True:
            meta = (await self._get_claim()).metadata
            old = record_of(meta)
            new = change(old)
            if new == old or await self._patch(
                PERSISTENT_VOLUME_CLAIM, meta, annotation_patch(HOLD, new)
            ):
                return new

    async def _patch(self, kind: Kind, meta: ObjectMeta, body: dict[str, Any]) -> bool:
        """Patch an object at the resourceVersion in `meta`; return False on a conflict."""
        body["metadata"]["resourceVersion"] = meta.resource_version
        try:
            await self.api.patch(kind, meta.name, orjson.dumps(body), meta.namespace)
        except ConflictError:
            return False
        return True
