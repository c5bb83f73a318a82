"""From the counts of many equal requests to the cost of one.

Timers, garbage collection and the first use of a cache fall into some requests, and add to their
counts. So a process's cost is its lowest count, which is steady once three requests have had it.

On a busy machine, a count is also too low now and then, because a process does its part late. Such
a count would never be confirmed, so one low count is dropped for every fifty requests.
"""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

_AGREEING: Final = 3
_REQUESTS_PER_OUTLIER: Final = 50
_TOLERANCE: Final = 0.002
"""Of the whole request. Instructions differ a little each time, with the state of the allocator."""


@dataclass(frozen=True)
class Cost:
    by_process: Mapping[str, float]
    is_steady: bool
    """Whether requests have agreed on the count of each process."""

    @property
    def total(self) -> float:
        return sum(self.by_process.values())


class Samples:
    def __init__(self) -> None:
        self._counts: dict[str, list[int]] = defaultdict(list)

    def add(self, counts: Mapping[str, int]) -> None:
        for process, count in counts.items():
            self._counts[process].append(count)

    def cost(self) -> Cost:
        kept = {
            process: sorted(counts)[len(counts) // _REQUESTS_PER_OUTLIER :]
            for process, counts in self._counts.items()
        }
        lowest = {process: counts[0] for process, counts in kept.items()}
        slack = _TOLERANCE * sum(lowest.values())
        is_steady = all(
            sum(count <= lowest[process] + slack for count in counts) >= _AGREEING
            for process, counts in kept.items()
        )
        return Cost(lowest, is_steady)
