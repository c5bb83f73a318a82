"""The volume driver that hands volumes to CSI drivers.

    set up:     record -> volumesInUse -> wait for the VolumeAttachment -> stage -> publish
                -> fsGroup
    tear down:  unpublish -> hand the record to the node, if no other pod has the volume -> unstage

A staged volume belongs to the node. So a pod ends although its volume cannot be unstaged: the
record stays in `csi-staged`, the volume stays in `volumesInUse`, and the agent tries again.

CSI's calls are idempotent, so an agent that died in between repeats the sequence. A volume that is
still mounted needs neither driver nor master. After a reboot an attachable volume waits for a
master, because it may have moved to another node.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from wherry.agent.plugins.interface import Rejection
from wherry.agent.spec.views import Pod
from wherry.agent.storage.csi.calls import Can, NodeServiceCalls
from wherry.agent.storage.csi.plugins import CSIPlugins
from wherry.agent.storage.csi.volume_record import (
    CSIVolumeRecord,
    allows_fs_group,
    csi_source,
    new_record,
)
from wherry.agent.storage.directory_tree import (
    apply_fs_group,
    file_system_usage,
    is_mount,
    remove_tree,
)
from wherry.agent.storage.expansion import VolumeExpander
from wherry.agent.storage.interface import MountedVolume, VolumeRequest, VolumeUsage
from wherry.agent.storage.projection import MountError
from wherry.agent.storage.tokens import TokenSource
from wherry.agent.storage.volume_io_threads import NamedLocks, VolumeThreads
from wherry.api.errors import ForbiddenError, NotFoundError, UnavailableError, WherryError
from wherry.api.kinds import VOLUME_ATTACHMENT
from wherry.api.objects import Node
from wherry.api.objects.csi import RESOURCE_EXHAUSTED, VolumeAttachment, attachment_name
from wherry.api.objects.storage import CSISource
from wherry.client.api import Api
from wherry.client.csi import CALL_TIMEOUT_S
from wherry.client.informer import Informer
from wherry.client.plugin import PluginError
from wherry.process.files import atomic_write
from wherry.wire.csi import csi_pb2 as pb

log = logging.getLogger(__name__)
PLUGIN: Final = "kubernetes.io~csi"
ATTACH_POLLS_S: Final = (0.1, 0.2, 0.5, *(1.0,) * 10, *(5.0,) * 10)
REFRESH_S: Final = 30.0
"""How often volumes are republished where that is asked for, and a failed unstage is repeated."""
_STAGED: Final = "csi-staged"
_RECORD: Final = "volume.json"


class CSIVolumes:
    """Stages, publishes and tears down the node's CSI volumes.

    Args:
        api: The API server.
        node: The node's name.
        nodes: An informer whose items include the node; the caller runs it.
        root: The agent's directory, which has the records.
        kubelet_dir: The directory below which drivers mount.
        tokens: ServiceAccount tokens.
        threads: Run the file system calls on volumes.
        expansion: Decides when a mounted volume grows.
        event: Records an event about a pod: (pod, type, reason, message).
        reject: Ends the pod of a uid as Failed.
    """

    def __init__(
        self,
        api: Api,
        node: str,
        nodes: Informer[Node],
        root: Path,
        kubelet_dir: Path,
        tokens: TokenSource,
        threads: VolumeThreads,
        expansion: VolumeExpander,
        event: Callable[[Pod, str, str, str], None],
        reject: Callable[[str, Rejection], None],
    ) -> None:
        self._api = api
        self._node = node
        self._kubelet_dir = kubelet_dir
        self._tokens = tokens
        self._threads = threads
        self._event = event
        self._reject = reject
        self._expansion = expansion
        self._staged_dir = root / _STAGED
        self._records = dict(_load_records(root, f"pods/*/volumes/{PLUGIN}/*"))
        self._staged = dict(_load_records(root, f"{_STAGED}/*"))
        self._mounted: dict[Path, VolumeRequest] = {}
        self._suspended: set[Path] = set()
        self._locks = NamedLocks()
        self._wake = asyncio.Event()
        self.plugins = CSIPlugins(api, node, nodes, self._in_use)

    def _in_use(self) -> set[str]:
        records = (*self._records.values(), *self._staged.values())
        return {record.source.unique_name for record in records if record.attached}

    async def set_up(self, request: VolumeRequest) -> MountedVolume:
        """Stage and publish the volume, unless it is mounted."""
        source = csi_source(request)
        async with self._locks.lock_for(source.unique_name):
            self._suspended.discard(request.directory)
            record = self._records.get(request.directory)
            if record is not None and record.source.unique_name != source.unique_name:
                raise MountError("an inline volume of the pod has the name of a PersistentVolume")
            if record is None or not record.called:  # the CSIDriver may have come, or changed
                record = await self._create_record(request, source)
            target = Path(record.target)
            if not (record.published and await self._threads.call(target, is_mount, target)):
                await self._mount(request, record)
            self._mounted[request.directory] = request
        self._expansion.track_volume(
            request, partial(self._grow, request), partial(self._can_grow, source)
        )
        self._wake.set()
        return MountedVolume(target, source.read_only, relabel=allows_fs_group(request, record))

    async def _create_record(self, request: VolumeRequest, source: CSISource) -> CSIVolumeRecord:
        plugin = await self.plugins.get(source.driver)
        spec = await self.plugins.get_driver_spec(source.driver)
        stages = Can.STAGE_UNSTAGE_VOLUME in plugin.can
        return new_record(request, spec, self._kubelet_dir, stages=stages)

    async def _mount(self, request: VolumeRequest, record: CSIVolumeRecord) -> None:
        await self._save(request.directory, replace(record, published=False))
        if record.attached:
            await self.plugins.report_volumes_in_use()
            record = await self._wait_for_attachment(request.pod, record)
        before = replace(record, published=False)
        record = replace(record, called=True, published=False)
        calls = await self._node_service_calls(request, record)
        target = Path(record.target)
        await self._save(request.directory, record)
        self.plugins.schedule_volumes_in_use()
        if record.staging:
            staging = Path(record.staging)
            await self._threads.call(staging, _make_directory, staging)
            try:
                await calls.stage()
            except PluginError as error:
                if error.final:
                    await self._save(request.directory, before)
                raise
        await asyncio.to_thread(_make_directory, target.parent)
        await calls.publish()
        security = request.pod.spec.security_context
        ours = allows_fs_group(request, record) and Can.VOLUME_MOUNT_GROUP not in calls.plugin.can
        if ours and security.fs_group is not None:
            policy = security.fs_group_change_policy
            await self._threads.call(target, apply_fs_group, target, security.fs_group, policy)
        await self._save(request.directory, replace(record, published=True))

    async def _node_service_calls(
        self, request: VolumeRequest, record: CSIVolumeRecord
    ) -> NodeServiceCalls:
        plugin = await self.plugins.get(record.source.driver)
        return NodeServiceCalls(self._api, self._tokens, plugin, request, record)

    async def _save(self, directory: Path, record: CSIVolumeRecord) -> None:
        self._records[directory] = record
        await asyncio.to_thread(_write_record, directory, record)

    async def _wait_for_attachment(self, pod: Pod, record: CSIVolumeRecord) -> CSIVolumeRecord:
        """Wait until the VolumeAttachment is attached; return `record` with its publish context.

        The wait also ends if the CSIDriver now has `attachRequired: false`. If the node can take no
        further volume and the driver updates its limit, the pod fails, so that its successor is
        scheduled by the new limit.
        """
        source = record.source
        name = attachment_name(source, self._node)
        for pause_s in ATTACH_POLLS_S:
            if not record.called:
                spec = await self.plugins.get_driver_spec(source.driver)
                record = replace(record, driver=spec, attached=spec.attach_required)
            if not record.attached:
                return record
            # The Node authorizer forbids an attachment that does not exist yet.
            with contextlib.suppress(NotFoundError, ForbiddenError):
                raw = await self._api.get(VOLUME_ATTACHMENT, name)
                found = msgspec.json.decode(raw, type=VolumeAttachment)
                if found.status.attached and not found.metadata.deleting:
                    return replace(record, publish_context=found.status.attachment_metadata)
                if (error := found.status.attach_error) is not None:
                    updates = record.driver.node_allocatable_update_period_seconds
                    if updates and error.error_code == RESOURCE_EXHAUSTED:
                        await self.plugins.update_volume_limit(source.driver)
                        why = (
                            "Pod was rejected: Node has reached its volume attachment limit: "
                            f"{error.message}"
                        )
                        self._reject(
                            pod.metadata.uid, Rejection("VolumeAttachmentLimitExceeded", why)
                        )
                    raise MountError(f"volume is not attached: {error.message}")
            await asyncio.sleep(pause_s)
        raise MountError(
            f"timed out waiting for external-attacher of {source.driver} CSI driver "
            f"to attach volume {source.volume_handle}"
        )

    async def suspend(self, directory: Path) -> None:
        """Tear the volume down, but keep its record, with which it mounts without a master."""
        record = self._records.get(directory)
        await self.tear_down(directory)
        if record is not None:
            self._suspended.add(directory)
            await self._save(directory, replace(record, published=False))

    async def tear_down(self, directory: Path) -> None:
        """Unpublish a pod's CSI volume, and unstage it if no other pod uses it.

        Only the driver unmounts, so the tear-down cannot finish while the driver is not registered.
        """
        self._mounted.pop(directory, None)
        self._suspended.discard(directory)
        self._expansion.forget(directory)
        if (record := self._records.get(directory)) is None:
            if (directory / _RECORD).exists():
                raise MountError(
                    f"{directory / _RECORD} cannot be read, so the volume may still be mounted: "
                    "unmount it, then delete that file"
                )
            await self._threads.call(directory, remove_tree, directory)
            return
        async with self._locks.lock_for(record.source.unique_name):
            if record.called:
                await self._unpublish(record)
            own = self._staged_dir / "-".join(Path(record.staging).parts[-3:-1])  # driver and hash
            if record.called and record.staging:
                self._staged[own] = record
                await asyncio.to_thread(_write_record, own, record)
            await self._threads.call(directory, remove_tree, directory)
            self._records.pop(directory, None)
            if own in self._staged:
                await self._unstage(own)
        self._wake.set()
        self.plugins.schedule_volumes_in_use()

    async def _unpublish(self, record: CSIVolumeRecord) -> None:
        plugin = await self.plugins.get(record.source.driver)
        handle = record.source.volume_handle
        with _ignore_not_found():
            async with plugin.connect_node_service() as node:
                message = pb.NodeUnpublishVolumeRequest(volume_id=handle, target_path=record.target)
                await node.NodeUnpublishVolume(message, timeout=CALL_TIMEOUT_S)
        target = Path(record.target)
        await self._threads.call(target, _remove_mount_point, target, parents=4)

    async def _unstage(self, directory: Path) -> None:
        """Call NodeUnstageVolume if no pod uses the volume, and delete its record in `directory`.

        After a failure the record stays, for a retry.
        """
        record = self._staged[directory]
        staging = Path(record.staging)
        handle = record.source.volume_handle
        active = (each for path, each in self._records.items() if path not in self._suspended)
        if any(each.called and each.staging == record.staging for each in active):
            return
        try:
            plugin = await self.plugins.get(record.source.driver)
            message = pb.NodeUnstageVolumeRequest(
                volume_id=handle, staging_target_path=record.staging
            )
            with _ignore_not_found():
                async with plugin.connect_node_service() as node:
                    await node.NodeUnstageVolume(message, timeout=CALL_TIMEOUT_S)
            await self._threads.call(staging, _remove_mount_point, staging, parents=1)
            await asyncio.to_thread(remove_tree, directory)
        except (WherryError, OSError) as error:
            log.warning(
                'UnmountDevice failed for volume "%s" : %s', record.source.unique_name, error
            )
        else:
            del self._staged[directory]
            self.plugins.schedule_volumes_in_use()

    def _can_grow(self, source: CSISource) -> bool:
        plugin = self.plugins.by_name().get(source.driver)
        return plugin is not None and Can.EXPAND_VOLUME in plugin.can

    async def _grow(self, request: VolumeRequest, size_bytes: int) -> bool:
        async with self._locks.lock_for(csi_source(request).unique_name):
            if request.directory not in self._mounted:
                return False
            await (
                await self._node_service_calls(request, self._records[request.directory])
            ).expand(size_bytes)
            return True

    async def usage(self, request: VolumeRequest, path: Path) -> VolumeUsage | None:
        """Return the volume's usage from NodeGetVolumeStats; None if the driver offers none."""
        record = self._records.get(request.directory)
        plugin = self.plugins.by_name().get(csi_source(request).driver)
        if record is None or plugin is None or Can.GET_VOLUME_STATS not in plugin.can:
            return None
        # On a dead share this fails at once, while each call to the driver waits for its timeout.
        with contextlib.suppress(OSError):
            await self._threads.call(path, file_system_usage, path)
        return await (await self._node_service_calls(request, record)).usage()

    async def run(self) -> None:
        """Retry failed unstages and republish `requiresRepublish` volumes, until cancelled.

        That happens after each change and every 30 s; no pod's worker waits for it.
        """
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(REFRESH_S if self._mounted or self._staged else None):
                    await self._wake.wait()
            self._wake.clear()
            for directory, record in list(self._staged.items()):
                async with self._locks.lock_for(record.source.unique_name):
                    if directory in self._staged and record.source.driver in self.plugins.by_name():
                        await self._unstage(directory)
            for request in list(self._mounted.values()):
                async with self._locks.lock_for(csi_source(request).unique_name):
                    if request.directory in self._mounted:
                        await self._republish(request, self._records[request.directory])

    async def _republish(self, request: VolumeRequest, record: CSIVolumeRecord) -> None:
        if (
            not record.driver.requires_republish
            or record.source.driver not in self.plugins.by_name()
        ):
            return
        try:
            await (await self._node_service_calls(request, record)).publish()
        except UnavailableError as error:
            log.debug("MountVolume.SetUp: %s", error)
        except WherryError as error:
            text = f'MountVolume.SetUp failed for volume "{request.directory.name}" : {error}'
            self._event(request.pod, "Warning", "FailedMount", text)


@contextlib.contextmanager
def _ignore_not_found() -> Iterator[None]:
    """Suppress a CSI driver's NotFound, so that a pod whose volume never existed can end."""
    try:
        yield
    except PluginError as error:
        if error.code != "NotFound":
            raise


def _write_record(directory: Path, record: CSIVolumeRecord) -> None:
    _make_directory(directory)
    atomic_write(directory / _RECORD, msgspec.json.encode(record))


def _load_records(root: Path, directories: str) -> Iterator[tuple[Path, CSIVolumeRecord]]:
    for path in root.glob(f"{directories}/{_RECORD}"):
        try:
            yield path.parent, msgspec.json.decode(path.read_bytes(), type=CSIVolumeRecord)
        except (OSError, msgspec.MsgspecError) as error:
            log.warning("%s cannot be read: %s", path, error)


def _make_directory(path: Path) -> None:
    with contextlib.suppress(FileExistsError):  # without a stat, which a broken mount would fail
        path.mkdir(mode=0o750, parents=True)


def _remove_mount_point(path: Path, parents: int) -> None:
    """Remove a path that the driver has unmounted, and up to `parents` empty directories above it.

    Files in `path` are an error: if the driver's mount never reached the node, they are the pod's
    data.
    """
    with contextlib.suppress(FileNotFoundError):
        (path.rmdir if path.is_dir() and not path.is_symlink() else path.unlink)()
    for parent in path.parents[:parents]:
        with contextlib.suppress(OSError):
            parent.rmdir()
