"""Sets of completion indexes as a Job's status writes them: `0-3,7`. Pure.

A Job may have millions of indexes of which nearly all are done, so a set is kept as its
intervals, ends included, in order, with a gap between any two.
"""

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from wherry.kinds.job_policy import IndexesError, parse_indexes

_ANY: Final = 1 << 31


@dataclass(frozen=True, slots=True)
class IndexSet:
    """A set of completion indexes, kept as intervals."""

    intervals: tuple[tuple[int, int], ...] = ()

    @classmethod
    def parse(cls, text: str | None, completions: int) -> "IndexSet":
        """Parse text such as `0-3,7`, dropping invalid parts and indexes >= `completions`."""
        found: list[tuple[int, int]] = []
        for part in (text or "").split(","):
            try:
                found += parse_indexes(part, _ANY)
            except IndexesError:
                continue
        return cls(
            _merge_intervals(
                (first, min(last, completions - 1)) for first, last in found if first < completions
            )
        )

    def __contains__(self, index: int) -> bool:
        at = bisect_right(self.intervals, (index, _ANY)) - 1
        return at >= 0 and self.intervals[at][1] >= index

    def __len__(self) -> int:
        return sum(last - first + 1 for first, last in self.intervals)

    def __str__(self) -> str:
        return ",".join(map(_format_interval, self.intervals))

    def __or__(self, other: "IndexSet") -> "IndexSet":
        return IndexSet(_merge_intervals([*self.intervals, *other.intervals]))

    def intersection_size(self, other: "IndexSet") -> int:
        """Count the indexes that are in both sets."""
        return len(self) + len(other) - len(self | other)

    def first_missing(self, completions: int, count: int) -> list[int]:
        """Return the first `count` indexes below `completions` that are not in the set."""
        found: list[int] = []
        begin = 0
        for first, last in (*self.intervals, (completions, completions)):
            found += range(begin, min(first, completions, begin + count - len(found)))
            begin = last + 1
            if len(found) >= count:
                break
        return found


def build_index_set(numbers: Iterable[int]) -> IndexSet:
    """Return the `IndexSet` set that contains `numbers`."""
    return IndexSet(_merge_intervals((number, number) for number in numbers))


def _merge_intervals(intervals: Iterable[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    """Sort intervals, and merge adjacent ones."""
    joined: list[tuple[int, int]] = []
    for first, last in sorted(intervals):
        if joined and first <= joined[-1][1] + 1:
            joined[-1] = joined[-1][0], max(joined[-1][1], last)
        else:
            joined.append((first, last))
    return tuple(joined)


def _format_interval(interval: tuple[int, int]) -> str:
    first, last = interval
    if first == last:
        return str(first)
    return f"{first},{last}" if last == first + 1 else f"{first}-{last}"
