"""One search in a node's live and archived logs, in short steps that a thread performs.

A pass lists the files, and reads them in blocks, always from the container that is furthest behind.
Lines before that container's position are final and leave in the order of time. A file is opened
only when the merge reaches its first record, so a thousand ended Jobs need one descriptor. A
followed search makes pass after pass, and remembers how far it has read each file.
"""

import heapq
import itertools
import threading
import zlib
from collections import defaultdict
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from wherry.agent.logs.archive import LogArchive
from wherry.agent.logs.line_matching import Found, Pattern, Scanner, record_time_ns
from wherry.agent.logs.log_file_identity import (
    LiveFile,
    Segment,
    list_directory,
    live_segments,
    open_segment,
    parse_archive_name,
)
from wherry.agent.logs.pod_metadata import PodLogMetadata
from wherry.api.clock import Clock
from wherry.api.log_search import ALL_NAMESPACES, SECOND, Batch, LogLine, LogQuery, Selected

BLOCK_BYTES: Final = 128 << 10
_STEP_BLOCKS: Final = 64
_STEP_LINES: Final = 2000
_STEP_BYTES: Final = 1 << 20
_ALL: Final = 1 << 62
"""Stands for the offset in a file that was read to its end, and for the size of one that no
longer grows."""
_Files = list[tuple[Segment, LiveFile | None]]
_Blocks = Generator[tuple[int, list[Found]], None, None]


@dataclass(frozen=True, slots=True)
class CurrentLogs:
    """A start time of their own for the unrotated log files of the pods with these uids."""

    since_ns: int = 0
    uids: frozenset[str] = frozenset()


@dataclass(slots=True)
class _ContainerRunProgress:
    """One run of a container in a log search, with the offset read so far in each log file."""

    scanner: Scanner
    offsets: dict[Segment, int] = field(default_factory=dict)


@dataclass(slots=True)
class _PodProgress:
    """A log search's progress in one pod.

    `settled` lists the pod's archived files once it has no live ones.
    """

    attempts: dict[tuple[str, int], _ContainerRunProgress] = field(default_factory=dict)
    settled: list[str] | None = None


class LogSearch:
    """A search in the logs of those pods of `namespace` that `selected` accepts.

    Raises:
        BadRequestError: the pattern is invalid.
    """

    def __init__(
        self,
        archive: LogArchive,
        node: str,
        namespace: str,
        selected: Callable[[PodLogMetadata], bool],
        query: LogQuery,
        clock: Clock,
        current: CurrentLogs | None = None,
    ) -> None:
        self._current = current or CurrentLogs()
        self._archive = archive
        self._node = node
        self._prefix = "" if namespace == ALL_NAMESPACES else f"{namespace}_"
        self._selected = selected
        self._query = query
        self._until_ns = query.until_ns or 1 << 63
        self._clock = clock
        self._pattern = Pattern(query.pattern)
        self._pods: dict[str, _PodProgress] = {}
        self._problems: list[str] = []
        self._found_pods = 0
        self._found_containers: set[str] = set()
        self._batches = self._scan_repeatedly()
        self._stepping = threading.Lock()

    def next_batch(self) -> Batch:
        """Return the next batch of matching lines.

        After a batch marked `complete`, the next call starts another pass over the log files.
        """
        with self._stepping:
            return next(self._batches, Batch([], 0))

    def close(self) -> None:
        """Close the open log files, after waiting for a `next_batch` that may still be running."""
        with self._stepping:
            self._batches.close()

    def _scan_repeatedly(self) -> Generator[Batch, None, None]:
        while True:
            began_ns = int(self._clock.now() * SECOND)
            with ExitStack() as stack:
                readers = [
                    (files[0][0].first_ns, n, pod, files[0][0], stack.enter_context(closing(read)))
                    for n, (pod, files, read) in enumerate(self._container_readers())
                ]
                yield from self._merge_by_time(readers)
            problems = tuple(self._problems)
            self._problems = []
            selected = Selected(self._found_pods, frozenset(self._found_containers))
            self._found_pods = 0
            self._found_containers = set()
            yield Batch([], began_ns, complete=True, problems=problems, selected=selected)

    def _merge_by_time(
        self, readers: list[tuple[int, int, PodLogMetadata, Segment, _Blocks]]
    ) -> Iterator[Batch]:
        heapq.heapify(readers)
        waiting: list[tuple[int, int, LogLine]] = []
        ready: list[LogLine] = []
        order = itertools.count()
        blocks = 0
        size = 0
        while readers:
            _, number, pod, segment, reader = readers[0]
            position, found = next(reader, (None, []))
            if position is None:
                heapq.heappop(readers)
            else:
                heapq.heapreplace(readers, (position, number, pod, segment, reader))
            source = (self._node, pod.name, pod.uid, segment.container, segment.attempt)
            for at, stream, text in found:
                if at < self._until_ns:
                    texts = stream.decode(errors="replace"), text.decode(errors="replace")
                    line = LogLine(at, *source, *texts, pod.namespace)
                    heapq.heappush(waiting, (at, next(order), line))
            while waiting and (not readers or waiting[0][0] <= readers[0][0]):
                ready.append(line := heapq.heappop(waiting)[2])
                size += len(line.text)
                if len(ready) >= _STEP_LINES or size >= _STEP_BYTES:
                    yield Batch(ready, line.time_ns)
                    ready = []
                    blocks = 0
                    size = 0
            if readers and (blocks := blocks + 1) >= _STEP_BLOCKS:
                yield Batch(ready, readers[0][0])
                ready = []
                blocks = 0
                size = 0
        if ready:
            yield Batch(ready, ready[-1].time_ns)

    def _container_readers(self) -> Iterator[tuple[PodLogMetadata, _Files, _Blocks]]:
        """Yield pod, log files and block reader for each container run that the search selects."""
        listed = [
            name for name in list_directory(self._archive.root) if name.startswith(self._prefix)
        ]
        self._pods = {name: self._pods.get(name) or _PodProgress() for name in listed}
        for name, state in self._pods.items():
            live = self._archive.live_root / name
            archived = self._archive.root / name
            if (
                state.settled is not None
                and not live.exists()
                and state.settled == list_directory(archived)
            ):
                continue
            pod = self._archive.read_pod_metadata(name)
            if pod is None or not self._selected(pod):
                state.settled = None if live.exists() else list_directory(archived)
                continue
            growing = live_segments(live)
            kept = list_directory(archived)
            state.settled = None if growing else kept
            files = {**growing, **dict.fromkeys(filter(None, map(parse_archive_name, kept)))}
            self._found_pods += 1
            self._found_containers.update(
                list_directory(live), (segment.container for segment in files)
            )
            attempts: dict[tuple[str, int], _Files] = defaultdict(list)
            for segment in sorted(files):
                if self._query.container in ("", segment.container):
                    attempts[segment[:2]].append((segment, files[segment]))
            state.attempts = {
                key: state.attempts.get(key) or _ContainerRunProgress(Scanner(self._pattern))
                for key in attempts
            }
            for key, own in attempts.items():
                yield pod, own, self._scan_run_logs(pod, state.attempts[key], own, live, archived)

    def _scan_run_logs(
        self,
        pod: PodLogMetadata,
        attempt: _ContainerRunProgress,
        files: _Files,
        live: Path,
        archived: Path,
    ) -> _Blocks:
        """Yield (latest timestamp in ns, matching lines) for each unread block of a run's logs."""
        attempt.offsets = {segment: attempt.offsets.get(segment, 0) for segment, _ in files}
        position = 0
        since_ns = self._query.since_ns
        for segment, file in files:
            path = file.path if file else archived / segment.archive_name
            is_current = path.suffix == ".log" and pod.uid in self._current.uids
            since_ns = self._current.since_ns if is_current else self._query.since_ns
            if segment.first_ns >= self._until_ns or self._is_older_than_query(path):
                continue
            try:
                for block in _read_unread_blocks(attempt.offsets, segment, file, live, archived):
                    last = record_time_ns(block, block.rfind(b"\n", 0, -1) + 1)
                    position = max(position, last)
                    wanted = not 0 < last < since_ns
                    found = attempt.scanner.scan(block) if wanted else []
                    yield position, [line for line in found if line[0] >= since_ns]
            except (OSError, EOFError, zlib.error) as error:
                attempt.offsets[segment] = _ALL
                self._problems.append(f"cannot read {path}: {error}")
        if not self._query.follow or not any(file for _, file in files):
            found = attempt.scanner.flush_partial_lines()
            yield position, [line for line in found if line[0] >= since_ns]

    def _is_older_than_query(self, path: Path) -> bool:
        """Tell whether a log file was last written before the query's `since_ns`.

        A margin of 2 s allows for file times that lag.
        """
        if self._query.since_ns and path.suffix != ".log":  # that name may be a newer file's by now
            with suppress(FileNotFoundError):
                return path.stat().st_mtime_ns + 2 * SECOND < self._query.since_ns
        return False


def _read_unread_blocks(
    offsets: dict[Segment, int], segment: Segment, file: LiveFile | None, live: Path, archived: Path
) -> Iterator[bytes]:
    """Yield the unread part of a log file in blocks of whole records, advancing `offsets`.

    For a live file, reading stops at about the size that the file was listed with.
    """
    size = file.size_bytes if file else _ALL
    if offsets[segment] >= size:
        return
    source = open_segment(segment, file.path if file else None, live, archived)
    if source is None:
        return
    with source:
        source.seek(offsets[segment])
        unfinished = b""
        while offsets[segment] < size and (data := source.read(BLOCK_BYTES)):
            data = unfinished + data
            end = data.rfind(b"\n") + 1
            offsets[segment] += end
            unfinished = data[end:]
            if end:
                yield data[:end]
    if file is None:
        offsets[segment] = _ALL
