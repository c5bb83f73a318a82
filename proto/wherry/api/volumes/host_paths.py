"""Finds the data that pods write to hostPath volumes, which no backup has. Pure.

The add-on `backup` saves PVCs. A hostPath volume has no owner, no size and no node of its own, and
may be a share of many terabytes, so it is named instead of being saved.
"""

import re
from collections.abc import Iterable
from pathlib import PurePosixPath
from typing import Final

from wherry.api.objects import ObjectMeta, View
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes import backup

_SYSTEM: Final = re.compile(
    r"/(etc|var)?|/etc/(localtime|machine-id|os-release|passwd|group|hostname|hosts|ssl/certs)"
    r"|/(dev|proc|sys|run|boot|lib|var/(run|log)|tmp/\.X11-unix)(/.*)?"
    r"|/usr/(src|lib|share/(zoneinfo|ca-certificates|fonts))(/.*)?"
)
_OF_THE_NODE: Final = re.compile(
    r"/(tmp|(etc|opt)/cni|var/lib/(kubelet|containerd|cni))(/.*)?|.*\.sock"
)
_NOT_DATA: Final = ("Socket", "CharDevice", "BlockDevice")


class _HostPath(View, frozen=True, kw_only=True):
    path: str = ""
    type: str = ""


class _Volume(View, frozen=True, kw_only=True):
    name: str = ""
    host_path: _HostPath | None = None


class _Mount(View, frozen=True, kw_only=True):
    name: str = ""
    read_only: bool = False


class _Container(View, frozen=True, kw_only=True):
    volume_mounts: tuple[_Mount, ...] = ()


class _Spec(View, frozen=True, kw_only=True):
    node_name: str = ""
    volumes: tuple[_Volume, ...] = ()
    containers: tuple[_Container, ...] = ()
    init_containers: tuple[_Container, ...] = ()


class HostPathPod(View, frozen=True, kw_only=True):
    """A pod or a pod template, with its hostPath volumes and their mounts."""

    metadata: ObjectMeta = ObjectMeta()
    spec: _Spec = _Spec()


def is_system_path(path: str) -> bool:
    """Tell whether a path belongs to the operating system, so that every node has its own."""
    return _SYSTEM.fullmatch(path) is not None


def written_paths(pod: HostPathPod, namespace: str) -> list[str]:
    """Return the paths of a node to which a pod may write data.

    Pods of kube-system and of DaemonSets serve the node itself. Others opt out as PVCs do.
    """
    owner = pod.metadata.controller
    serves_node = namespace == backup.NAMESPACE or (owner is not None and owner.kind == "DaemonSet")
    if serves_node or backup.left_out(pod.metadata.annotations):
        return []
    containers = (*pod.spec.containers, *pod.spec.init_containers)
    written = {m.name for each in containers for m in each.volume_mounts if not m.read_only}
    sources = (v.host_path for v in pod.spec.volumes if v.host_path and v.name in written)
    paths = {str(PurePosixPath(each.path)) for each in sources if each.type not in _NOT_DATA}
    return sorted(p for p in paths if not (is_system_path(p) or _OF_THE_NODE.fullmatch(p)))


def without_saved(paths: Iterable[str], volumes: Iterable[PersistentVolume]) -> list[str]:
    """Return `paths` without those in a volume that has a backup."""
    saved = [
        source.path
        for each in volumes
        if backup.SAVED in each.metadata.annotations
        and (source := each.spec.local or each.spec.host_path)
    ]
    return [p for p in paths if not any(PurePosixPath(p).is_relative_to(top) for top in saved)]
