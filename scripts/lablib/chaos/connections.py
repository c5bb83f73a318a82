"""Judges the connections that clients opened around the death and return of a host. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from lablib.chaos.contract import DETOUR_S, RETURN_S, Clause
from lablib.chaos.verdict import Verdict

MAX_GAP_S: Final = 1.0
"""A longer pause between two attempts could hide a failure."""
UDP_FLOW: Final = "UDP flow"
"""The way whose flows stay with their pods, so that none returns to the host."""


@dataclass(frozen=True, slots=True)
class Attempt:
    """One connection: when it began, and the node of the pod that answered, or the error."""

    way: str
    began_s: float
    node: str
    error: str


def by_way(attempts: Iterable[Attempt]) -> dict[str, list[Attempt]]:
    """Return each way's attempts, in the order in which they began."""
    found = defaultdict[str, list[Attempt]](list)
    for each in sorted(attempts, key=lambda each: each.began_s):
        found[each.way].append(each)
    return dict(sorted(found.items()))


def last_failure_s(attempts: Sequence[Attempt], died_s: float) -> float:
    """Return how long after the death the last failed connection began; 0 if none failed."""
    return max([0.0, *(each.began_s - died_s for each in attempts if each.error)])


def judge_detour(
    verdict: Verdict, ways: Mapping[str, Sequence[Attempt]], died_s: float, ended_s: float
) -> None:
    """Check that each way was tried all the time, and that nothing failed after `DETOUR_S`."""
    for way, attempts in ways.items():
        during = [each for each in attempts if died_s <= each.began_s <= ended_s]
        failed = [each for each in during if each.error]
        last_s = last_failure_s(during, died_s)
        value = f"{way}: {len(failed)} of {len(during)} failed"
        if failed:
            value += f", the last one {last_s:.1f} s after the death"
        if last_s > DETOUR_S:
            value += f" ({failed[-1].error})"
        times = (died_s, *(each.began_s for each in during), ended_s)
        gap_s = max(later - earlier for earlier, later in pairwise(times))
        if gap_s > MAX_GAP_S:
            value += f"; samples are missing for {gap_s:.1f} s"
        verdict.record(Clause.DETOUR, value, holds=last_s <= DETOUR_S and gap_s <= MAX_GAP_S)


def returned_after_s(
    ways: Mapping[str, Sequence[Attempt]], node: str, healed_s: float, ready_s: float
) -> dict[str, float | None]:
    """Return for each way how long after `ready_s` the pod on `node` got a connection again."""
    found: dict[str, float | None] = {}
    for way, attempts in ways.items():
        served = [each.began_s for each in attempts if each.node == node]
        first_s = next((began_s for began_s in served if began_s > healed_s), None)
        if not way.startswith(UDP_FLOW):
            found[way] = None if first_s is None else max(0.0, first_s - ready_s)
    return found


def judge_return(verdict: Verdict, after_s: Mapping[str, float | None]) -> None:
    """Check the result of `returned_after_s`."""
    if unused := [way for way, seconds in after_s.items() if seconds is None]:
        value = f"its pod got no connection again by {', '.join(unused)}"
        verdict.record(Clause.RETURN, value, holds=False)
        return
    latest_s = max(seconds or 0.0 for seconds in after_s.values())
    value = f"every way led to its pod again {latest_s:.1f} s after that was Ready"
    verdict.record(Clause.RETURN, value, holds=latest_s <= RETURN_S)
