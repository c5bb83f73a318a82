"""Has the drivers prepare a pod's ResourceClaims, and gives its containers their CDI devices.

A claim is prepared for its first pod on the node and unprepared after its last. Its file in
`<root>/dra` is written before the first call to a driver and removed after the last, so a restarted
agent can undo every call that may have been made. Source: the kubelet's `cm/dra`.
"""

import asyncio
import logging
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

import msgspec

from wherry.agent.plugins.interface import ContainerEdits, PodPlugin, PrepareError
from wherry.agent.resources.dra.drivers import DraDrivers
from wherry.agent.runtime.config import PodRef
from wherry.agent.runtime.interface import Runtime
from wherry.agent.spec.environment import ContainerConfigError
from wherry.agent.spec.views import Container, Pod
from wherry.api.errors import WherryError
from wherry.api.kinds import RESOURCE_CLAIM
from wherry.api.objects import ObjectReference
from wherry.api.objects.pod import PodResourceClaim, why_not_claim_owner
from wherry.api.objects.resource_claim import ResourceClaim, claim_name
from wherry.client.api import Api
from wherry.process.files import atomic_write

log = logging.getLogger(__name__)
FAILED: Final = "FailedPrepareDynamicResources"
_NO_CDI: Final = (
    "the container runtime has no CDI devices: it needs containerd 1.7 with enable_cdi, or 2.0"
)


class _PreparedDevice(msgspec.Struct):
    requests: list[str]
    """The claim's requests that the device is for; empty means all."""
    cdi_ids: list[str]


class _ClaimRecord(msgspec.Struct):
    claim: ObjectReference
    drivers: list[str]
    pods: set[str] = set()
    devices: list[_PreparedDevice] | None = None


def _claim_entries(pod: Pod) -> list[PodResourceClaim]:
    """Return `spec.resourceClaims`, and an entry without a name for the extended resources."""
    entries = list(pod.spec.resource_claims)
    if extended := pod.status.extended_resource_claim_status:
        entries.append(PodResourceClaim(resource_claim_name=extended.resource_claim_name))
    return entries


def _wanted_requests(pod: Pod, entry: PodResourceClaim, container: Container) -> set[str]:
    """Return the requests of one claim whose devices the container gets; "" stands for all."""
    extended = pod.status.extended_resource_claim_status
    if entry.name or extended is None:
        return {each.request for each in container.resources.claims if each.name == entry.name}
    mappings = extended.request_mappings
    return {each.request_name for each in mappings if each.container_name == container.name}


class ResourceClaims(PodPlugin):
    """Prepares and unprepares the ResourceClaims of the node's pods."""

    def __init__(self, root: Path, api: Api, drivers: DraDrivers, runtime: Runtime) -> None:
        self._directory = root / "dra"
        self._api = api
        self._drivers = drivers
        self._runtime = runtime
        self._records: dict[str, _ClaimRecord] = {}
        self._prepared: set[str] = set()
        """The claims that this process has prepared; their files outlive a reboot, but prepared
        devices do not."""
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        for path in self._directory.glob("*.json"):
            try:
                self._records[path.stem] = msgspec.json.decode(path.read_bytes(), type=_ClaimRecord)
            except (OSError, msgspec.DecodeError) as error:
                log.warning("%s is ignored: %s", path, error)

    async def prepare(self, pod: Pod) -> None:
        """Have DRA drivers prepare all the pod's ResourceClaims, even those no container uses."""
        try:
            for entry in _claim_entries(pod):
                if record := await self._find_claim_record(pod, entry):
                    await self._prepare(record, pod.metadata.uid)
        except (WherryError, OSError) as error:
            raise PrepareError(FAILED, f"Failed to prepare dynamic resources: {error}") from error

    async def container_edits(self, pod: Pod, container: Container) -> ContainerEdits | None:
        """Return the CDI devices of the container's claims and extended resources.

        Return None if the container has no claim and its pod has none for extended resources.
        """
        if not container.resources.claims and pod.status.extended_resource_claim_status is None:
            return None
        try:
            ids = [
                cdi_id
                for entry in _claim_entries(pod)
                for cdi_id in await self._cdi_device_ids(pod, entry, container)
            ]
        except (WherryError, OSError) as error:
            raise ContainerConfigError(str(error)) from error
        if ids and not (await self._runtime.features()).cdi:
            raise ContainerConfigError(_NO_CDI)
        return ContainerEdits(cdi_devices=tuple(dict.fromkeys(ids)))

    async def release(self, pod: PodRef) -> None:
        """Unprepare the claims that no other pod of the node uses."""
        for uid in [uid for uid, record in self._records.items() if pod.uid in record.pods]:
            async with self._locks.setdefault(uid, asyncio.Lock()):
                record = self._records.get(uid)
                if record is None:
                    continue
                if others := record.pods - {pod.uid}:
                    self._save(msgspec.structs.replace(record, pods=others))
                    continue
                self._prepared.discard(uid)
                for driver in record.drivers:
                    await self._drivers.unprepare(driver, record.claim)
                self._record_path(uid).unlink(missing_ok=True)
                del self._records[uid]

    async def _cdi_device_ids(
        self, pod: Pod, entry: PodResourceClaim, container: Container
    ) -> list[str]:
        wanted = _wanted_requests(pod, entry, container)
        if not wanted or (record := await self._find_claim_record(pod, entry)) is None:
            return []
        if record.devices is None:  # the sandbox is of an older agent, or the file was damaged
            record = await self._prepare(record, pod.metadata.uid)
        return [
            cdi_id
            for device in record.devices or ()
            if "" in wanted or not device.requests or wanted.intersection(device.requests)
            for cdi_id in device.cdi_ids
        ]

    async def _find_claim_record(self, pod: Pod, entry: PodResourceClaim) -> _ClaimRecord | None:
        """Return the record of a pod's ResourceClaim; None if the pod needs no claim for `entry`.

        The API server is read only at the pod's first use of the claim.
        """
        meta = pod.metadata
        name = claim_name(entry, pod.status.resource_claim_statuses)
        if name is None:
            raise WherryError(f'pod "{meta.key}": ResourceClaim not created yet')
        if not name:
            return None
        for record in self._records.values():
            if meta.uid in record.pods and record.claim.name == name:
                return record
        raw = await self._api.get(RESOURCE_CLAIM, name, meta.namespace)
        claim = msgspec.json.decode(raw, type=ResourceClaim)
        foreign = why_not_claim_owner(meta, "ResourceClaim", claim.metadata)
        if foreign and entry.resource_claim_template_name:
            raise WherryError(foreign)
        if not claim.is_reserved_for(meta.uid):
            why = "it is not reserved for the pod"
            raise WherryError(f"pod {meta.name} is not allowed to use ResourceClaim {name}: {why}")
        # A record would hold back the pod's deletion until the driver is installed.
        drivers = sorted({self._drivers.find(result.driver).name for result in claim.results})
        ref = ObjectReference(namespace=meta.namespace, name=name, uid=claim.metadata.uid)
        return _ClaimRecord(ref, drivers)

    async def _prepare(self, found: _ClaimRecord, pod_uid: str) -> _ClaimRecord:
        uid = found.claim.uid
        async with self._locks.setdefault(uid, asyncio.Lock()):
            if uid not in self._records:
                self._require_no_predecessor(found.claim)
            record = self._records.get(uid, found)
            if pod_uid not in record.pods:
                record = msgspec.structs.replace(record, pods=record.pods | {pod_uid})
                self._save(record)
            if uid not in self._prepared:
                record.devices = [
                    _PreparedDevice(
                        [n.partition("/")[0] for n in d.request_names], list(d.cdi_device_ids)
                    )
                    for driver in record.drivers
                    for d in await self._drivers.prepare(driver, record.claim)
                ]
                self._save(record)
                self._prepared.add(uid)
            return record

    def _require_no_predecessor(self, claim: ObjectReference) -> None:
        """Raise an error while a deleted claim of the same name still holds its devices.

        The new claim may have the same devices, which the late release would reset under its pod.
        """
        for old in (record.claim for record in self._records.values()):
            if (old.namespace, old.name) == (claim.namespace, claim.name):
                raise WherryError(
                    f"old ResourceClaim with same name {old.name} and different UID {old.uid} "
                    "still exists (previous pod force-deleted?!)"
                )

    def _record_path(self, uid: str) -> Path:
        return self._directory / f"{uid}.json"

    def _save(self, record: _ClaimRecord) -> None:
        """Write a claim's record to disk synchronously, since a thread outlives a cancellation."""
        self._directory.mkdir(mode=0o750, parents=True, exist_ok=True)
        atomic_write(self._record_path(record.claim.uid), msgspec.json.encode(record), mode=0o600)
        self._records[record.claim.uid] = record
