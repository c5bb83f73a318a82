"""Tells which of a node's directories no PersistentVolume uses, and whose they were. Pure."""

from collections.abc import Sequence
from pathlib import PurePosixPath

from msgspec.structs import replace

from wherry.api import local_path
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes.claim_hold import next_of
from wherry.api.volumes.kept import KeptVolume, origin_of, owner_key


def without_used_directories(
    entries: Sequence[KeptVolume], node: str, volumes: Sequence[PersistentVolume]
) -> list[KeptVolume]:
    """Return a node's entries, except the directories that a volume has or is being moved to."""
    used = used_paths(node, volumes)
    by_owner = {owner_key(each): each for each in volumes}
    return [
        _with_claim(each, by_owner.get(each.owners[-1])) if each.in_place else each
        for each in entries
        if not (each.in_place and each.directory in used)
    ]


def used_paths(node: str, volumes: Sequence[PersistentVolume]) -> set[str]:
    """Return the paths on a node that volumes use, and the directories above them.

    A static volume may name any directory, and counts for every node.
    """
    paths = []
    for volume in volumes:
        source = volume.spec.local or volume.spec.host_path
        if source is not None and local_path.owner(volume.metadata.annotations) in ("", node):
            paths.append(PurePosixPath(source.path))
        if (place := next_of(volume.metadata)) is not None and place.node == node:
            paths.append(PurePosixPath(place.path))
    return {str(each) for path in paths for each in (path, *path.parents)}


def _with_claim(entry: KeptVolume, volume: PersistentVolume | None) -> KeptVolume:
    """Name the PVC of a directory without a record, if its volume still belongs to that PVC."""
    if entry.claim or volume is None or (ref := volume.spec.claim_ref) is None:
        return entry
    return replace(
        entry,
        namespace=ref.namespace,
        namespace_uid=origin_of(volume).namespace_uid,
        claim=ref.name,
        storage_class=volume.class_name,
        capacity=str(volume.spec.capacity.get("storage", "")),
        access_modes=tuple(volume.spec.access_modes),
    )
