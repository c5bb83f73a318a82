"""Keeps the log files that the agent deletes: compressed, and bounded by age, bytes and free disk.

    ARCHIVE/NAMESPACE_POD_UID/pod.json      the pod's `PodLogMetadata`, written when the pod starts
    ARCHIVE/NAMESPACE_POD_UID/*.gz          see `log_file_identity.py`

A file is compressed, synced and renamed before its original is deleted, so a killed agent loses
nothing. The archive never keeps a pod from starting or ending: its failures are warnings.
"""

import asyncio
import gzip
import logging
import os
import shutil
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from wherry.agent.logs.log_file_identity import list_directory, open_live, parse_archive_name
from wherry.agent.logs.pod_metadata import PodLogMetadata, pod_log_metadata
from wherry.agent.logs.retention import ArchivedFile, files_to_remove
from wherry.agent.runtime.config import log_directory, pod_ref
from wherry.agent.spec.views import Pod
from wherry.api.clock import Clock

log = logging.getLogger(__name__)
PERIOD_S: Final = 300.0
DESCRIPTION: Final = "pod.json"
_PARTIAL: Final = "partial"
_BLOCK: Final = 4096
_LEVEL: Final = 3
"""The level of gzip; higher ones take several times as long, and a pod's deletion waits."""


@dataclass(frozen=True, slots=True)
class ArchivePolicy:
    """The size and age limits of the container log archive; `most_bytes` 0 turns it off."""

    most_bytes: int = 1 << 30
    most_age_s: float = 7 * 86400.0


class LogArchive:
    """The archive, in `root`, of the container logs that are deleted from `live_root`.

    All methods but `run` block.

    `spare_bytes` returns how much more the disk can take; it is negative while the disk is short.
    """

    def __init__(
        self,
        root: Path,
        live_root: Path,
        policy: ArchivePolicy,
        clock: Clock,
        spare_bytes: Callable[[], int],
    ) -> None:
        self.root = root
        self.live_root = live_root
        self._policy = policy
        self._clock = clock
        self._spare_bytes = spare_bytes
        self._used_bytes: int | None = None
        self._changing = threading.Lock()
        self._describing = threading.Lock()  # of its own: a pod's start waits for no compression
        self._relabelled = asyncio.Event()

    async def run(self, pods: Callable[[], Iterable[Pod]]) -> None:
        """Keep the archived metadata of `pods` current, and trim the archive, until cancelled."""
        while True:
            await asyncio.to_thread(self.trim)
            with suppress(TimeoutError):
                async with asyncio.timeout(PERIOD_S):
                    while True:
                        self._relabelled.clear()
                        await asyncio.to_thread(self.write_pod_metadata, list(pods()))
                        await self._relabelled.wait()

    def pod_changed(self, old: Pod | None, new: Pod | None) -> None:
        """Wake `run` when a pod's labels or ownerReferences change; a pod informer calls this."""
        if old is not None and new is not None:
            was = old.metadata
            now = new.metadata
            if was.labels != now.labels or was.owner_references != now.owner_references:
                self._relabelled.set()

    def read_pod_metadata(self, directory: str) -> PodLogMetadata | None:
        """Read a pod's archived metadata; return None if it is missing or unreadable.

        `directory` is the name of the pod's log directory, NAMESPACE_POD_UID.
        """
        try:
            raw = (self.root / directory / DESCRIPTION).read_bytes()
            return msgspec.json.decode(raw, type=PodLogMetadata)
        except (OSError, ValueError):
            return None

    def write_pod_metadata(self, pods: Iterable[Pod]) -> None:
        """Write pod.json for each of `pods` that has a log directory and changed metadata."""
        for pod in pods:
            live = Path(log_directory(pod_ref(pod), str(self.live_root)))
            try:
                with self._describing:
                    current = pod_log_metadata(pod, self._clock.now())
                    if current != self.read_pod_metadata(live.name) and live.exists():
                        self.root.mkdir(mode=0o700, parents=True, exist_ok=True)
                        (self.root / live.name).mkdir(exist_ok=True)
                        new = self.root / live.name / f"{DESCRIPTION}.new"
                        new.write_bytes(msgspec.json.encode(current))
                        new.rename(new.with_name(DESCRIPTION))
            except OSError as error:
                log.warning("the logs of pod %s cannot be searched: %s", pod.full_name, error)

    def archive_file(self, path: Path) -> None:
        """Copy a log file that is about to be deleted into the archive, if there is room for it."""
        directory = self.root / path.parent.parent.name
        try:
            with self._changing:
                if self._policy.most_bytes and (directory / DESCRIPTION).exists():
                    self._compress(path, directory)
        except OSError as error:
            log.warning("%s is not archived: %s", path, error)
        used = self._used_bytes
        if used is None or used > self._policy.most_bytes or self.should_free_space():
            self.trim()

    def _compress(self, path: Path, directory: Path) -> None:
        room = min(self._policy.most_bytes, self._spare_bytes() + (self._used_bytes or 0))
        if (opened := open_live(path)) is None:
            return
        partial = self.root / _PARTIAL
        try:
            with opened[1] as source, partial.open("wb") as target:
                with gzip.GzipFile("", "wb", _LEVEL, target) as packing:
                    while block := source.read(1 << 20):
                        if target.tell() > room:
                            raise OSError("the archive or its disk has no room for it")
                        packing.write(block)
                target.flush()
                os.fsync(target.fileno())
                size = _disk_usage_bytes(target.tell())
            now = self._clock.now()
            os.utime(partial, (now, now))
            partial.rename(directory / opened[0].archive_name)
        finally:
            partial.unlink(missing_ok=True)
        if self._used_bytes is not None:
            self._used_bytes += size

    def should_free_space(self) -> bool:
        """Tell whether the disk is low on space and trimming the archive might free some.

        The call does not block.
        """
        try:
            return self._used_bytes != 0 and self._spare_bytes() < 0
        except OSError:
            return False

    def trim(self) -> None:
        """Delete archived logs beyond the age and size limits, and pod directories without logs."""
        try:
            with self._changing:
                self._trim()
        except OSError as error:
            log.warning("cannot trim the log archive: %s", error)

    def _trim(self) -> None:
        (self.root / _PARTIAL).unlink(missing_ok=True)
        pods = list_directory(self.root)
        files = {file for pod in pods for file in self._archived_files(pod)}
        used = sum(file.size_bytes for file in files)
        room = min(self._policy.most_bytes, used + self._spare_bytes())
        if used > room:
            room = room * 9 // 10  # or every further file would need this scan
        oldest = self._clock.now() - self._policy.most_age_s
        for file in files_to_remove(files, oldest=oldest, most_bytes=room):
            (self.root / file.pod / file.name).unlink(missing_ok=True)
            files.remove(file)
        self._used_bytes = sum(file.size_bytes for file in files)
        for pod in set(pods) - {file.pod for file in files}:
            with self._describing:
                if not (self.live_root / pod).exists():
                    shutil.rmtree(self.root / pod, ignore_errors=True)

    def _archived_files(self, pod: str) -> Iterable[ArchivedFile]:
        for name in list_directory(self.root / pod):
            if segment := parse_archive_name(name):
                stat = (self.root / pod / name).stat()
                yield ArchivedFile(
                    stat.st_mtime, segment.first_ns, pod, name, _disk_usage_bytes(stat.st_size)
                )


def _disk_usage_bytes(size_bytes: int) -> int:
    """Estimate the disk usage of an archived file in bytes.

    The size is rounded up to whole blocks, plus two for the pod's directory and its pod.json.
    """
    return (size_bytes // _BLOCK + 3) * _BLOCK
