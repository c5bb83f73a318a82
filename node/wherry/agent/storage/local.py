"""Local PersistentVolumes: a directory of the node, or a block device, raw or with a file system."""

import asyncio
import stat
from pathlib import Path

from wherry.agent.mounts import Mounter
from wherry.agent.projection import MountError
from wherry.agent.storage.built_in import BuiltInDriver
from wherry.agent.storage.driver import STATE, Mounted, Request, VolumeUsage
from wherry.agent.storage.local_path import LocalPathDirectories
from wherry.agent.storage.locks import Locks
from wherry.agent.storage.tree import file_system_usage, give_to_group


class LocalDriver(BuiltInDriver):
    """See the module."""

    def __init__(self, mounter: Mounter, provisioned: LocalPathDirectories) -> None:
        super().__init__(mounter)
        self._provisioned = provisioned
        self._locks = Locks()

    async def set_up(self, request: Request) -> Mounted:
        """Mount the volume if it needs that, and apply the pod's fsGroup."""
        volume = request.persistent
        if volume is None or volume.spec.local is None:
            raise ValueError("only a PersistentVolume can be local")
        path = Path("/", volume.spec.local.path)
        async with self._locks.of(str(path)):  # two pods must not both format a device
            await asyncio.to_thread(self._provisioned.make, volume)
            mode = (await asyncio.to_thread(path.stat)).st_mode
            if stat.S_ISBLK(mode) and request.block:
                return Mounted(path)
            if stat.S_ISBLK(mode):
                if not request.read_only:
                    await self._mounter.format(path, volume.spec.local.fs_type or "ext4")
                path = await self._mount(request, str(path), volume.spec.local.fs_type or "auto")
            elif request.block or not stat.S_ISDIR(mode):
                wanted = "a block device" if request.block else "a directory or block device"
                raise MountError(f'path "{path}" is not {wanted}')
            elif request.mount_options:
                path = await self._mount(request, str(path), "none", "bind")
            await asyncio.to_thread(_apply_group, request, path)
        return Mounted(path, relabel=True)

    async def usage(self, request: Request, path: Path) -> VolumeUsage | None:
        """Return the figures of the file system, which is all that bounds the volume."""
        return None if request.block else await asyncio.to_thread(file_system_usage, path)


def _apply_group(request: Request, path: Path) -> None:
    """Apply fsGroup unless a pod that uses the volume has applied its own, which a file tells.

    A restart of the agent or a second pod must not change the files under a running program:
    PostgreSQL, for one, refuses a data directory that its group may write.
    """
    security = request.pod.spec.security_context
    if security.fs_group is None or request.read_only or "ro" in request.mount_options:
        return
    pod_dir = request.directory.parents[2]
    mark = Path(STATE, f"group-{security.fs_group}", request.directory.name)
    if not any(pod_dir.parent.glob(f"*/{STATE}/group-*/{mark.name}")):
        give_to_group(path, security.fs_group, security.fs_group_change_policy)
    (pod_dir / mark).mkdir(parents=True, exist_ok=True)
