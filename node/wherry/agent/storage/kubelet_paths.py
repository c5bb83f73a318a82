"""Bind-mounts pods' data volumes at the kubelet's paths, where backup agents look for them.

    <kubelet-dir>/pods/<uid>/volumes/kubernetes.io~<plugin>/<name of the volume or PersistentVolume>

Each is a second, bind mount. Containers get the volume from its own place, so an agent can add the
mount for a pod that is running. CSI drivers mount at these paths themselves.
"""

import contextlib
from pathlib import Path
from typing import Final

from wherry.agent.storage.directory_tree import is_mount
from wherry.agent.storage.mounts import Mounter

SHOWN: Final = ("kubernetes.io~empty-dir", "kubernetes.io~local-volume", "kubernetes.io~nfs")


def bind_at_kubelet_path(volume: Path, target: Path, mounter: Mounter) -> None:
    """Bind-mount `volume` on `target`, unless that is already a mount or the same path."""
    if target.resolve() == volume.resolve() or is_mount(target):
        return
    # The machine's other users stay out: many volumes have the mode 0777.
    target.parent.mkdir(mode=0o750, parents=True, exist_ok=True)
    target.mkdir(exist_ok=True)
    mounter.bind(volume, target)


def unmount_kubelet_paths(pod_dir: Path, mounter: Mounter) -> None:
    """Unmount a pod's bind mounts below `--kubelet-dir`, and remove the empty directories."""
    plugins = [pod_dir / "volumes" / plugin for plugin in SHOWN]
    for plugin in filter(Path.is_dir, plugins):
        for target in plugin.iterdir():
            mounter.unmount(target)
            target.rmdir()
    for directory in (*plugins, pod_dir / "volumes", pod_dir):
        with contextlib.suppress(OSError):  # a CSI volume may still be in it
            directory.rmdir()
