"""Runs one measurement on Wherry and on its peer at once, and reports the pair."""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from _report import Report

Side = TypeVar("Side")
T = TypeVar("T")
LONGEST_S = 150.0


def side_by_side(sides: Sequence[Side], measure: Callable[[Side], T]) -> list[T]:
    with ThreadPoolExecutor(len(sides)) as threads:
        return list(threads.map(measure, sides))


def seconds_until(condition: Callable[[], bool], began: float) -> float | None:
    """Poll, and return the time since `began`; None after `LONGEST_S`."""
    while not condition():
        if time.perf_counter() - began > LONGEST_S:
            return None
        time.sleep(0.3)
    return time.perf_counter() - began


def add_times(report: Report, line: str, times_s: Sequence[float | None]) -> None:
    """Report Wherry's time and the peer's; None stands for a failure."""
    ours, theirs = times_s
    if ours is None:
        report.add(f"{line}: Wherry", 1, "failures", "" if theirs is None else "<= 0")
    else:
        report.add(f"{line}: Wherry", ours, "s")
    if theirs is None:
        report.add(f"{line}: peer", 1, "failures")
    else:
        report.add(f"{line}: peer", theirs, "s")
    if ours is not None and theirs is not None:
        report.add(line, ours / (2 * theirs + 2), "x", "<= 1")


def add_counts(
    report: Report, line: str, counts: Sequence[float], unit: str, goal: str = ""
) -> None:
    report.add(f"{line}: Wherry", counts[0], unit, goal)
    report.add(f"{line}: peer", counts[1], unit)
