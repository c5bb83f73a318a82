"""Builds the volume drivers of a real node, and runs their tasks."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Annotated

from wherry.agent.plugins.events import Event, PodEvents
from wherry.agent.plugins.interface import ContainerEdits, PodPlugin, Rejection
from wherry.agent.plugins.registration_watcher import PluginHandler, PluginWatcher
from wherry.agent.runtime.config import PodRef, pod_ref
from wherry.agent.spec.views import Container, Pod
from wherry.agent.storage.csi.driver import CSIVolumes
from wherry.agent.storage.drivers.empty_dir import EmptyDirDriver
from wherry.agent.storage.drivers.host_path import HostPathDriver
from wherry.agent.storage.drivers.local import LocalDriver
from wherry.agent.storage.drivers.local_path import LocalPathDirectories, Reclaimer
from wherry.agent.storage.drivers.local_path_survey import DirectorySurvey
from wherry.agent.storage.drivers.nfs import NFSDriver
from wherry.agent.storage.drivers.projected import ProjectedDriver
from wherry.agent.storage.expansion import VolumeExpander
from wherry.agent.storage.interface import VolumeDriver
from wherry.agent.storage.kept.flags import DEFAULT_KEEP_S, KeepSeconds
from wherry.agent.storage.kept.volumes import KeptVolumes
from wherry.agent.storage.lost_volumes import KnownMountPoints, LostVolumeGuard
from wherry.agent.storage.mark_writer import MarkWriter
from wherry.agent.storage.mounts import Mounter
from wherry.agent.storage.moved_directories import MovedDirectories
from wherry.agent.storage.pod_volume_directories import Volumes
from wherry.agent.storage.projection import MountError
from wherry.agent.storage.tokens import TokenSource
from wherry.agent.storage.volume_io_threads import VolumeThreads
from wherry.api.clock import Clock
from wherry.api.objects import Node
from wherry.client.api import Api
from wherry.client.informer import Informer
from wherry.process.task_restart import keep_running


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageFlags:
    """The flags for the directories of volumes; None is a place in the agent's own directory."""

    kubelet_dir: Annotated[
        Path | None, "Where CSI and DRA drivers register, and backup agents find volumes."
    ] = Path("/var/lib/kubelet")
    local_path_dir: Annotated[
        Path | None,
        "Volumes of the StorageClass local-path; default: ROOT-DIR/storage, hollow: none.",
    ] = None
    keep_deleted_volumes: KeepSeconds = DEFAULT_KEEP_S
    store_dir: Annotated[
        Path | None, "The --data-dir of this machine's store, for which kept volumes leave room."
    ] = None


class NodeStorage(PodPlugin):
    """The volume drivers of a real node, and the plugin that tears a pod's volumes down.

    Args:
        flags: The directories of volumes.
        root: The agent's directory.
        node: The node's name.
        api: The API server.
        nodes: An informer whose items include the node; the caller runs it.
        mounter: The node's mounts.
        tokens: ServiceAccount tokens.
        memory_bytes: Tells how much memory a pod may use.
        event: Records an event.
        reject: Ends the pod of a uid as Failed.
        clock: The date of conditions.
        rng: Jitter.
        threads: Run the calls on volumes.
    """

    def __init__(
        self,
        flags: StorageFlags,
        root: Path,
        node: str,
        *,
        api: Api,
        nodes: Informer[Node],
        mounter: Mounter,
        tokens: TokenSource,
        memory_bytes: Callable[[Pod], int],
        event: Event,
        reject: Callable[[str, Rejection], None],
        clock: Clock,
        rng: Random,
        threads: VolumeThreads | None = None,
    ) -> None:
        threads = threads or VolumeThreads()
        root = root.absolute()
        self.kubelet_dir = (flags.kubelet_dir or root).absolute()
        self.local_path_dir = (flags.local_path_dir or root / "storage").resolve()
        self._event = event
        self.store_dir = flags.store_dir
        self.kept = KeptVolumes(
            node, self.local_path_dir, flags.keep_deleted_volumes, event, clock, rng, threads
        )
        self.directories = directories = LocalPathDirectories(self.kept)
        survey = DirectorySurvey(api, directories, root / "pods")
        nodes.add_relist_listener(lambda _: survey.look_again())
        moved = MovedDirectories(root / "volume-handles", self.local_path_dir)
        self.guard = LostVolumeGuard(api, survey, KnownMountPoints(root / "volume-disks"), moved)
        self._reclaimer = Reclaimer(api, nodes, [node], {node: directories}, rng)
        self.mark_writer = MarkWriter(api, nodes, {node: self.guard})
        self._expansion = expansion = VolumeExpander(api, node, clock, self._record_pod_event)
        self._csi = CSIVolumes(
            api,
            node,
            nodes,
            root,
            self.kubelet_dir,
            tokens,
            threads,
            expansion,
            self._record_pod_event,
            reject,
        )
        self.plugin_handlers: dict[str, PluginHandler] = {"CSIPlugin": self._csi.plugins}
        drivers: dict[str, VolumeDriver] = {
            "config_map": ProjectedDriver(mounter, threads, in_memory=False),
            "downward_api": ProjectedDriver(mounter, threads, in_memory=False),
            "secret": ProjectedDriver(mounter, threads, in_memory=True),
            "projected": ProjectedDriver(mounter, threads, in_memory=True),
            "empty_dir": EmptyDirDriver(mounter, threads, memory_bytes),
            "host_path": HostPathDriver(mounter, threads),
            "local": LocalDriver(mounter, threads, directories, expansion, self._record_pod_event),
            "nfs": NFSDriver(mounter, threads),
            "csi": self._csi,
        }
        self.volumes = Volumes(root, self.kubelet_dir, mounter, api, drivers, threads, self.guard)

    def _record_pod_event(self, pod: Pod, type_: str, reason: str, message: str) -> None:
        PodEvents(pod_ref(pod), self._event).record_pod_event(type_, reason, message)

    async def container_edits(self, pod: Pod, container: Container) -> ContainerEdits | None:
        """Return the container's `volumeDevices` and the pod's PV group ids; None if neither."""
        devices = self.volumes.devices(pod, container)
        groups = self.volumes.supplemental_gids(pod)
        return ContainerEdits(devices=devices, groups=groups) if devices or groups else None

    async def suspend(self, pod: PodRef) -> None:
        """Unmount the pod's NFS and CSI volumes before a reboot."""
        try:
            await self.volumes.unmount_network_volumes(pod.uid)
        except MountError as error:
            PodEvents(pod, self._event).record_pod_event("Warning", "FailedUnMount", str(error))
            raise

    async def release(self, pod: PodRef) -> None:
        """Tear down an ended pod's volumes, so that its claims can be deleted or used elsewhere."""
        try:
            await self.volumes.tear_down(pod.uid)
        except MountError as error:
            PodEvents(pod, self._event).record_pod_event("Warning", "FailedUnMount", str(error))
            raise

    async def run(self) -> None:
        """Run plugin registration, CSI upkeep, volume expansion and local-path reclaiming."""
        watcher = PluginWatcher(self.kubelet_dir, self.plugin_handlers)
        async with asyncio.TaskGroup() as tasks:
            local = (self._reclaimer, self.kept, self.guard.survey, self.mark_writer)
            for part in (*local, self._csi, self._csi.plugins, self._expansion, watcher):
                tasks.create_task(keep_running(part.run), name=type(part).__name__)
            tasks.create_task(
                keep_running(self._csi.plugins.poll_volume_limits), name="volume limits"
            )
