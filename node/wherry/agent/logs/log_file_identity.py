"""Identifies a pod's log files, live or archived, by a key that survives rotation.

    LOG-DIR/NAMESPACE_POD_UID/CONTAINER/ATTEMPT.log[.DATE]      live
    ARCHIVE/NAMESPACE_POD_UID/CONTAINER.ATTEMPT.FIRST.gz        archived

Rotation renames a file, and the archive compresses it, but the time of its first record (FIRST)
never changes. A reader that goes by this time reads each file once, also one that a killed agent
left in both places.
"""

import gzip
import os
import re
from contextlib import suppress
from io import BufferedIOBase
from pathlib import Path
from typing import Final, NamedTuple

from wherry.agent.logs.line_matching import record_time_ns

_LIVE: Final = re.compile(r"(\d+)\.log(?:\.\w+)?")
_ARCHIVED: Final = re.compile(r"([^.]+)\.(\d+)\.(\d+)\.gz")
_HEAD_BYTES: Final = 64


class Segment(NamedTuple):
    """Identifies a log file within its pod; `first_ns` is the time of its first record."""

    container: str
    attempt: int
    first_ns: int

    @property
    def archive_name(self) -> str:
        """Return the name of the compressed file."""
        return f"{self.container}.{self.attempt}.{self.first_ns}.gz"


class LiveFile(NamedTuple):
    """The path and size of a log file that is not archived yet, at the time of listing."""

    path: Path
    size_bytes: int


def list_directory(directory: Path) -> list[str]:
    """Return the sorted entries of `directory`; [] if it does not exist."""
    try:
        return sorted(os.listdir(directory))  # noqa: PTH208 - paths cost more than the call
    except (FileNotFoundError, NotADirectoryError):
        return []


def parse_archive_name(name: str) -> Segment | None:
    """Parse a file name of the log archive; return None if it is not that of a log."""
    found = _ARCHIVED.fullmatch(name)
    return Segment(found[1], int(found[2]), int(found[3])) if found else None


def open_live(path: Path) -> tuple[Segment, BufferedIOBase] | None:
    """Open a live log file, and return its `Segment` with the open file.

    Return None if the file is gone, empty, or not a container log.
    """
    named = _LIVE.fullmatch(path.name)
    if named is None or path.is_symlink() or not path.is_file():  # a collector may write here
        return None
    try:
        file = path.open("rb")
    except FileNotFoundError:
        return None
    head = file.read(_HEAD_BYTES)
    # After a power loss a file may begin with zeros; its later records still count.
    first_ns = record_time_ns(head) or (
        os.fstat(file.fileno()).st_ino if len(head) == _HEAD_BYTES else 0
    )
    if not first_ns:
        file.close()
        return None
    file.seek(0)
    return Segment(path.parent.name, int(named[1]), first_ns), file


def live_segments(pod_directory: Path) -> dict[Segment, LiveFile]:
    """Return a pod's log files that are not archived yet.

    Callers list the archive afterwards, so that they miss no file that is archived meanwhile.
    """
    found = {}
    for container in list_directory(pod_directory):
        directory = pod_directory / container
        listed = None
        while listed != (listed := list_directory(directory)):  # again after a rotation in between
            for name in listed:
                if opened := open_live(directory / name):
                    with opened[1] as file:
                        found[opened[0]] = LiveFile(directory / name, file.seek(0, os.SEEK_END))
    return found


def open_segment(
    segment: Segment, hint: Path | None, live: Path, archived: Path
) -> BufferedIOBase | None:
    """Open a log file whether it is live, rotated or archived; return None if it was deleted.

    `hint` is its last known live path. `live` and `archived` are the pod's two directories.
    """
    while hint is not None:
        if opened := open_live(hint):
            if opened[0] == segment:
                return opened[1]
            opened[1].close()
        moved = live_segments(live).get(segment)
        hint = moved.path if moved else None
    with suppress(FileNotFoundError):
        return gzip.open(archived / segment.archive_name)
    return None
