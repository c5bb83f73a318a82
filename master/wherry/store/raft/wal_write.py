"""One write to the log's files, which may run in the event loop or in a thread.

`Wal` decides all of it beforehand, so the thread touches no state of the log. If the loop needs the
result early, as for a vote, it calls `run` too: the first caller writes, and the second one waits.
"""

import threading
from collections.abc import Sequence
from dataclasses import dataclass

from wherry.store.raft.disk import Disk, DiskFile
from wherry.store.raft.wal_format import NEXT_RECORD


@dataclass(frozen=True, slots=True)
class NewSegment:
    """A segment to create, and its first records."""

    name: str
    reserve_bytes: int
    header: bytes


class WalWrite:
    """Appends and syncs `data`, then begins `segment`, then deletes the `obsolete` segments.

    Attributes:
        file: The log's last segment, open for appending.
        fsync_s: How long the sync of `data` took.
    """

    def __init__(
        self,
        disk: Disk,
        file: DiskFile,
        data: bytes,
        segment: NewSegment | None,
        obsolete: Sequence[str],
    ) -> None:
        self._disk = disk
        self.file = file
        self._data = data
        self._segment = segment
        self._obsolete = obsolete
        self._lock = threading.Lock()
        self._is_over = False
        self._error: BaseException | None = None
        self.fsync_s = 0.0

    def run(self) -> None:
        """Write once. Every caller gets the error, because a failed fsync must not be retried."""
        with self._lock:
            if self._error is not None:
                raise self._error
            if self._is_over:
                return
            self._is_over = True
            try:
                self._write()
            except BaseException as error:
                self._error = error
                raise

    def close(self) -> None:
        """Close the file. A write that is under way ends first, and none begins afterwards."""
        with self._lock:
            self._is_over = True
            self.file.close()

    def _write(self) -> None:
        if self._data:
            self.file.append(self._data)
            self.fsync_s = self.file.sync()
        if self._segment is not None:
            self._begin_segment(self._segment)
        for name in self._obsolete:
            self._disk.delete(name)

    def _begin_segment(self, segment: NewSegment) -> None:
        """Create a segment; write NEXT to the full one once the new one is durable."""
        full = self.file
        self.file = self._disk.create(segment.name, segment.reserve_bytes)
        self.file.append(segment.header)
        self.file.sync()
        full.append(NEXT_RECORD)
        full.sync()
        full.close()
