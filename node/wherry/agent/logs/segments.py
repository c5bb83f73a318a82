"""A pod's log files, live or archived, under a name that stays the same.

    LOG-DIR/NAMESPACE_POD_UID/CONTAINER/ATTEMPT.log[.DATE]      live
    ARCHIVE/NAMESPACE_POD_UID/CONTAINER.ATTEMPT.FIRST.gz        archived

Rotation renames a file, and the archive compresses it, but the time of its first record (FIRST) never
changes. A reader that goes by this time reads each file once, also one that a killed agent left in
both places.
"""

import gzip
import os
import re
from contextlib import suppress
from io import BufferedIOBase
from pathlib import Path
from typing import Final, NamedTuple

from wherry.agent.logs.records import time_of

_LIVE: Final = re.compile(r"(\d+)\.log(?:\.\w+)?")
_ARCHIVED: Final = re.compile(r"([^.]+)\.(\d+)\.(\d+)\.gz")
_HEAD_BYTES: Final = 64


class Segment(NamedTuple):
    """The identity of a log file within its pod."""

    container: str
    attempt: int
    first_ns: int

    @property
    def archive_name(self) -> str:
        """Return the name of the compressed file."""
        return f"{self.container}.{self.attempt}.{self.first_ns}.gz"


class LiveFile(NamedTuple):
    """Where a live segment was found, and its size then."""

    path: Path
    size_bytes: int


def names(directory: Path) -> list[str]:
    """List a directory, which may be gone."""
    try:
        return sorted(os.listdir(directory))  # noqa: PTH208 - paths cost more than the call
    except (FileNotFoundError, NotADirectoryError):
        return []


def parse_archived(name: str) -> Segment | None:
    """Return the segment that a file of the archive holds."""
    found = _ARCHIVED.fullmatch(name)
    return Segment(found[1], int(found[2]), int(found[3])) if found else None


def open_live(path: Path) -> tuple[Segment, BufferedIOBase] | None:
    """Open a live log file; None if it is gone, empty, or no log."""
    named = _LIVE.fullmatch(path.name)
    if named is None or path.is_symlink() or not path.is_file():  # a collector may write here
        return None
    try:
        file = path.open("rb")
    except FileNotFoundError:
        return None
    head = file.read(_HEAD_BYTES)
    # After a power loss a file may begin with zeros; its later records still count.
    first_ns = time_of(head) or (os.fstat(file.fileno()).st_ino if len(head) == _HEAD_BYTES else 0)
    if not first_ns:
        file.close()
        return None
    file.seek(0)
    return Segment(path.parent.name, int(named[1]), first_ns), file


def live_segments(pod_directory: Path) -> dict[Segment, LiveFile]:
    """Return the live files of a pod. List the archive afterwards: files move only that way."""
    found = {}
    for container in names(pod_directory):
        directory, listed = pod_directory / container, None
        while listed != (listed := names(directory)):  # again after a rotation in between
            for name in listed:
                if opened := open_live(directory / name):
                    with opened[1] as file:
                        found[opened[0]] = LiveFile(directory / name, file.seek(0, os.SEEK_END))
    return found


def open_segment(
    segment: Segment, hint: Path | None, live: Path, archived: Path
) -> BufferedIOBase | None:
    """Open a segment wherever it is now; `hint` is where it was live. None if it was given up."""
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
