"""Decides which files are deleted from the container log archive. Pure.

Files beyond the age or the number go first, oldest first. If the rest is too large, the namespace
that holds the most bytes loses the oldest file of its largest pod, again and again. So a noisy pod
loses its own beginning and keeps its last lines, and a noisy namespace harms no other. Pod sizes
are rounded to powers of two: of a CronJob's similar pods the oldest goes, not the one with a line
more.
"""

import heapq
from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Final, NamedTuple

MAX_FILES: Final = 10_000
"""The most files in the archive, because each search lists them all."""


class ArchivedFile(NamedTuple):
    """A file of the archive; a pod's files sort oldest first. `pod` is `NAMESPACE_NAME_UID`."""

    archived: float
    first_ns: int
    pod: str
    name: str
    size_bytes: int


def files_to_remove(
    files: Iterable[ArchivedFile], *, oldest: float, most_bytes: int, most_files: int = MAX_FILES
) -> list[ArchivedFile]:
    """Return the archived log files to delete so that age, size and count stay in bounds.

    Files archived before `oldest`, a Unix time, are always among them.
    """
    ordered = sorted(files)
    expired = max(sum(file.archived < oldest for file in ordered), len(ordered) - most_files)
    removed = ordered[:expired]
    pods: dict[str, list[ArchivedFile]] = defaultdict(list)
    pod_bytes = Counter[str]()
    namespace_bytes = Counter[str]()
    for file in reversed(ordered[expired:]):
        pods[file.pod].append(file)
        pod_bytes[file.pod] += file.size_bytes
        namespace_bytes[file.pod.partition("_")[0]] += file.size_bytes

    def removal_priority(pod: str) -> tuple[int, ArchivedFile]:
        return -pod_bytes[pod].bit_length(), pods[pod][-1]

    queues: dict[str, list[tuple[int, ArchivedFile]]] = defaultdict(list)
    for pod in pods:
        heapq.heappush(queues[pod.partition("_")[0]], removal_priority(pod))
    while namespace_bytes.total() > max(most_bytes, 0):
        namespace = max(namespace_bytes, key=namespace_bytes.__getitem__)
        _, file = heapq.heappop(queues[namespace])
        removed.append(pods[file.pod].pop())
        pod_bytes[file.pod] -= file.size_bytes
        namespace_bytes[namespace] -= file.size_bytes
        if pods[file.pod]:
            heapq.heappush(queues[namespace], removal_priority(file.pod))
    return removed
