"""emptyDir volumes: on the node's disk, in memory, or of huge pages.

The kernel limits a volume in memory. On disk, `sizeLimit` is enforced by eviction.
"""

from collections.abc import Callable
from pathlib import Path

from wherry.agent.spec.views import Pod
from wherry.agent.spec.volume_views import EmptyDirSource
from wherry.agent.storage.directory_tree import (
    directory_usage,
    file_system_usage,
    make_world_writable_dir,
)
from wherry.agent.storage.drivers.base import BuiltInDriver
from wherry.agent.storage.interface import MountedVolume, VolumeRequest, VolumeUsage
from wherry.agent.storage.mounts import Mounter
from wherry.agent.storage.projection import MountError
from wherry.agent.storage.volume_io_threads import VolumeThreads
from wherry.api.quantity import parse_whole_units


class EmptyDirDriver(BuiltInDriver):
    """Creates emptyDir volumes; `memory_bytes` returns a pod's memory limit, 0 if unknown."""

    def __init__(
        self, mounter: Mounter, threads: VolumeThreads, memory_bytes: Callable[[Pod], int]
    ) -> None:
        super().__init__(mounter, threads)
        self._memory_bytes = memory_bytes

    async def set_up(self, request: VolumeRequest) -> MountedVolume:
        """Create the emptyDir: a directory on disk, a tmpfs or a hugetlbfs, by its `medium`."""
        await self._threads.call(request.directory, self._create_empty_dir, request)
        return MountedVolume(request.directory, relabel=True)

    def _create_empty_dir(self, request: VolumeRequest) -> None:
        pod = request.pod
        path = request.directory
        source = _empty_dir_source(request)
        group = pod.spec.security_context.fs_group
        mode = 0o1777 if source.medium == "Memory" else 0o777  # sticky, as programs want /tmp
        owner = [f"mode={mode:o}"] if group is None else [f"mode={mode | 0o2000:o}", f"gid={group}"]
        if not source.medium:
            make_world_writable_dir(path, group)
        elif source.medium == "Memory":
            limits = (parse_whole_units(str(source.size_limit or 0)), self._memory_bytes(pod))
            self._mounter.mount_tmpfs(path, min(filter(None, limits), default=0), *owner)
        elif source.medium.partition("-")[0] == "HugePages":
            self._mounter.mount_hugetlbfs(path, _page_bytes(pod, source.medium), *owner)
        else:
            raise MountError(f'unknown storage medium "{source.medium}"')

    async def usage(self, request: VolumeRequest, path: Path) -> VolumeUsage:
        """Return the bytes and inodes that the emptyDir uses."""
        if _empty_dir_source(request).medium:
            return file_system_usage(path)
        return await self._threads.call(path, directory_usage, path)


def _empty_dir_source(request: VolumeRequest) -> EmptyDirSource:
    return request.volume.empty_dir or EmptyDirSource()


def _page_bytes(pod: Pod, medium: str) -> int:
    """Return the page size in bytes for an emptyDir `medium` such as `HugePages-2Mi`.

    Raise `MountError` unless exactly one size in the pod's huge page limits fits.
    """
    containers = (*pod.spec.init_containers, *pod.spec.containers)
    sizes = {
        parse_whole_units(name.removeprefix("hugepages-"))
        for resources in (pod.spec.resources, *(each.resources for each in containers))
        if resources is not None
        for name in resources.limits
        if name.startswith("hugepages-")
    }
    if named := medium.partition("-")[2]:
        sizes &= {parse_whole_units(named)}
    if not sizes:
        raise MountError(
            f"medium {medium}: hugePages storage requested, but there is no resource request for "
            "huge pages"
        )
    if len(sizes) > 1:
        raise MountError(
            f"medium: {medium} can't be used if container requests multiple huge page sizes"
        )
    return sizes.pop()
