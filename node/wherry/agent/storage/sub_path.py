"""subPath mounts that no symbolic link leads out of.

To check a path and hand it to the runtime is not enough: another container of the pod can replace a
directory by a link to `/` in between (CVE-2017-1002101). The agent resolves the path, opens it one
name at a time without following links, and bind-mounts the open file where no container can write.
"""

import contextlib
import os
import stat
from pathlib import Path

from wherry.agent.storage.directory_tree import open_path_fd, proc_fd_path
from wherry.agent.storage.drivers.base import unmount_and_remove
from wherry.agent.storage.mounts import Mounter
from wherry.agent.storage.projection import MountError


def bind_sub_path(volume: Path, sub_path: str, target: Path, mounter: Mounter) -> None:
    """Mount `volume/sub_path` on `target`; missing directories get the volume's mode.

    Raises:
        MountError: the path leads out of the volume.
        OSError: the path cannot be opened or made.
    """
    root, resolved = (Path(os.path.realpath(path)) for path in (volume, volume / sub_path))
    if not resolved.is_relative_to(root):
        raise MountError("it points outside the volume")
    if not root.exists():
        root.mkdir(parents=True)  # a hostPath without a type, which the runtime would make too
    with contextlib.ExitStack() as held:
        fd = held.enter_context(open_path_fd(root))
        mode = stat.S_IMODE(os.fstat(fd).st_mode)
        for name in resolved.relative_to(root).parts:
            made = _make_directory(name, fd)
            fd = held.enter_context(open_path_fd(name, fd))
            if stat.S_ISLNK(os.fstat(fd).st_mode):
                raise MountError("it has a symbolic link that cannot be resolved")
            if made and proc_fd_path(fd).is_dir():
                proc_fd_path(fd).chmod(mode)
        unmount_and_remove(target, mounter)  # the mount of the container's last run
        target.parent.mkdir(mode=0o750, parents=True, exist_ok=True)
        if proc_fd_path(fd).is_dir():
            target.mkdir()
        else:
            target.touch()
        mounter.bind(proc_fd_path(fd), target)


def _make_directory(name: str, parent: int) -> bool:
    try:
        os.mkdir(name, dir_fd=parent)
    except FileExistsError:
        return False
    return True
