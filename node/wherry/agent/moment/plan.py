"""Decides which directories of a volume are read in place, and which need a local copy. Pure.

A directory in which nothing has changed for a while will probably not change during the backup
either. It needs no room on the node, and restic skips its files without reading them:

    photos/      900 GiB   last changed yesterday     read in place
    database/      2 GiB   last changed a second ago  copied
    server.log     1 MiB   last changed a minute ago  copied

That is a guess, so such a directory is compared with its `digest` after it was read.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

MIN_BYTES: Final = 16 << 20
"""A smaller subdirectory is always copied: each one that is read in place costs a mount."""
MAX_DIRECTORIES: Final = 32


@dataclass(slots=True)
class DirectorySummary:
    """What a walk has found in a directory and below it.

    Attributes:
        size_bytes: What the files take on the disk.
        changed_ns: The latest ctime; infinite if a process can write to a file through mmap.
        digest: Of all names, inodes, sizes and times. Only one process can compare two digests.
        large: By name, the subdirectories of at least `MIN_BYTES`.
    """

    size_bytes: int = 0
    inodes: int = 0
    changed_ns: float = 0
    digest: int = 0
    large: dict[str, "DirectorySummary"] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class VolumePlan:
    """How one volume is read; `in_place` has relative paths, of which "" is the whole volume."""

    in_place: Mapping[str, DirectorySummary]
    copy_bytes: int
    copy_inodes: int

    @property
    def needs_copy(self) -> bool:
        """Whether any part of the volume is copied."""
        return "" not in self.in_place


def plan_volume(volume: DirectorySummary, quiet_since_ns: float, *, in_parts: bool) -> VolumePlan:
    """Plan to read in place what has not changed since `quiet_since_ns`, and to copy the rest.

    Without `in_parts`, the volume is read in place as a whole or not at all.
    """
    quiet = sorted(
        _quiet_directories(volume, "", quiet_since_ns), key=lambda each: -each[1].size_bytes
    )
    in_place = {path: found for path, found in quiet[:MAX_DIRECTORIES] if in_parts or not path}
    return VolumePlan(
        in_place,
        volume.size_bytes - sum(each.size_bytes for each in in_place.values()),
        volume.inodes - sum(each.inodes for each in in_place.values()),
    )


def _quiet_directories(
    directory: DirectorySummary, path: str, since_ns: float
) -> Iterator[tuple[str, DirectorySummary]]:
    if directory.changed_ns < since_ns:
        yield path, directory
        return
    for name, child in directory.large.items():
        if name.isprintable():  # it becomes a pod's subPath
            yield from _quiet_directories(child, f"{path}/{name}" if path else name, since_ns)
