"""Local PersistentVolumes: a node's directory, or a block device, raw or formatted."""

import contextlib
import os
import stat
from collections.abc import Callable
from functools import partial
from pathlib import Path

from wherry.agent.spec.views import Pod
from wherry.agent.storage.directory_tree import apply_fs_group, file_system_usage, is_mount
from wherry.agent.storage.drivers.base import BuiltInDriver
from wherry.agent.storage.drivers.local_path import LocalPathDirectories
from wherry.agent.storage.expansion import VolumeExpander
from wherry.agent.storage.interface import STATE, MountedVolume, VolumeRequest, VolumeUsage
from wherry.agent.storage.mounts import Mounter
from wherry.agent.storage.projection import MountError
from wherry.agent.storage.volume_io_threads import NamedLocks, VolumeThreads
from wherry.api import local_path


class LocalDriver(BuiltInDriver):
    """Sets up local volumes; `event` records an event about a pod: (pod, type, reason, message)."""

    def __init__(
        self,
        mounter: Mounter,
        threads: VolumeThreads,
        provisioned: LocalPathDirectories,
        expansion: VolumeExpander,
        event: Callable[[Pod, str, str, str], None],
    ) -> None:
        super().__init__(mounter, threads)
        self._event = event
        self._expansion = expansion
        self._provisioned = provisioned
        self._locks = NamedLocks()

    async def set_up(self, request: VolumeRequest) -> MountedVolume:
        """Set up a local PersistentVolume: format and mount it if needed, and apply `fsGroup`."""
        volume = request.persistent
        if volume is None or volume.spec.local is None:
            raise ValueError("only a PersistentVolume can be local")
        path = Path("/", volume.spec.local.path)
        async with self._locks.lock_for(str(path)):  # two pods must not both format a device
            await self._threads.call(path, self._provisioned.make, volume)
            mode = (await self._threads.call(path, path.stat)).st_mode
            if stat.S_ISBLK(mode) and request.is_block:
                self._expansion.track_volume(request, _grow_nothing)
                return MountedVolume(path)
            if stat.S_ISBLK(mode):
                if not request.read_only:
                    await self._mounter.format(path, volume.spec.local.fs_type or "ext4")
                device = path
                path = await self._mount(request, str(device), volume.spec.local.fs_type or "auto")
                self._expansion.track_volume(request, partial(self._grow, device, path))
            elif request.is_block or not stat.S_ISDIR(mode):
                wanted = "a block device" if request.is_block else "a directory or block device"
                raise MountError(f'path "{path}" is not {wanted}')
            else:
                if request.mount_options:
                    path = await self._mount(request, str(path), "none", "bind")
                if not local_path.owner(volume.metadata.annotations):
                    self._expansion.track_volume(request, _grow_nothing)
            if warning := await self._threads.call(path, _apply_fs_group, request, path):
                self._event(request.pod, "Warning", "AlreadyMountedVolume", warning)
        return MountedVolume(path, relabel=True)

    async def _grow(self, device: Path, path: Path, size_bytes: int) -> bool:
        if not await self._threads.call(path, is_mount, path):
            return False
        if (has_bytes := await self._threads.call(device, _size_bytes, device)) < size_bytes:
            raise MountError(f"{device} has only {has_bytes} bytes: grow the device first")
        await self._mounter.grow(device, path)
        return True

    async def tear_down(self, directory: Path) -> None:
        """Stop expanding the volume, then unmount and remove the pod's `directory` for it."""
        self._expansion.forget(directory)
        await super().tear_down(directory)

    async def usage(self, request: VolumeRequest, path: Path) -> VolumeUsage | None:
        """Return the usage of the file system that holds the volume; None for a raw device.

        The file system's size is the volume's only limit.
        """
        return None if request.is_block else await self._threads.call(path, file_system_usage, path)


async def _grow_nothing(_size_bytes: int) -> bool:
    """Report success: a directory or raw device has no file system that the node could grow."""
    return True


def _size_bytes(device: Path) -> int:
    try:
        with device.open("rb") as file:
            return file.seek(0, os.SEEK_END)
    except OSError as error:
        raise MountError(f"{device}: {error.strerror}") from error


def is_used_by_pod(pods: Path, volume: str) -> bool:
    """Tell whether a pod in the directory `pods` has set `volume` up, and not yet torn it down."""
    return any(pods.glob(f"*/{STATE}/group-*/{volume}"))


def _apply_fs_group(request: VolumeRequest, path: Path) -> str:
    """Apply fsGroup unless a pod uses the volume already; return a warning if the groups differ.

    A restart of the agent or a second pod must not change the files under a running program:
    PostgreSQL, for one, refuses a data directory that its group may write. Each pod that uses the
    volume has a mark in its directory, until its volumes are torn down.
    """
    security = request.pod.spec.security_context
    name = request.directory.name
    group = None if request.read_only or "ro" in request.mount_options else security.fs_group
    pod_dir = request.directory.parents[2]
    mark = pod_dir / STATE / f"group-{'none' if group is None else group}" / name
    warning = ""
    if group is not None and not mark.exists():
        if not is_used_by_pod(pod_dir.parent, name):
            apply_fs_group(path, group, security.fs_group_change_policy)
        elif (actual := path.stat().st_gid) != group:
            warning = (
                f"The requested fsGroup is {group}, but the volume {name} has GID {actual}. "
                "The volume may not be shareable."
            )
    with contextlib.suppress(FileNotFoundError):  # the pod was deleted during the walk
        mark.parent.mkdir(exist_ok=True)
        mark.mkdir(exist_ok=True)
    return warning
