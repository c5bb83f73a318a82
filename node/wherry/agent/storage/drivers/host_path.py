"""hostPath volumes, of pods and of PersistentVolumes."""

from pathlib import Path

from wherry.agent.storage.drivers.base import BuiltInDriver
from wherry.agent.storage.interface import MountedVolume, VolumeRequest
from wherry.agent.storage.projection import MountError
from wherry.api.objects.storage import HostPathSource


class HostPathDriver(BuiltInDriver):
    """Sets up hostPath volumes, without changing their owner or SELinux label."""

    async def set_up(self, request: VolumeRequest) -> MountedVolume:
        """Return the hostPath, after checking or creating it as its `type` demands."""
        source = request.source.host_path or HostPathSource()
        path = Path(source.path)
        if source.type:
            await self._threads.call(path, _check_type, source)
        return MountedVolume(path)


def _check_type(source: HostPathSource) -> None:
    path = Path(source.path)
    kind = source.type
    if kind == "DirectoryOrCreate":
        path.mkdir(mode=0o755, parents=True, exist_ok=True)
    elif kind == "FileOrCreate" and not path.exists():
        path.touch(mode=0o644)
    tests = {
        "Directory": ("a directory", path.is_dir),
        "DirectoryOrCreate": ("a directory", path.is_dir),
        "File": ("a file", path.is_file),
        "FileOrCreate": ("a file", path.is_file),
        "Socket": ("a socket", path.is_socket),
        "CharDevice": ("a character device", path.is_char_device),
        "BlockDevice": ("a block device", path.is_block_device),
    }
    if kind in tests:
        name, holds = tests[kind]
        if not holds():
            raise MountError(f"hostPath type check failed: {path} is not {name}")
