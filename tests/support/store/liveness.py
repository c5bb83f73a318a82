"""The property of liveness, its bounds and its judge. Pure.

While a majority of the members is healthy and connected, writes at those members finish in bounded
time. And a member that says "ready" answers reads and sends events, however sick it is.

Both are promises for a stretch of time. A request must be answered within the promise's limit,
counted from when it was made, or from when the promise began if that is later. If the promise ends
before that, nothing is demanded. With healthy disks of 0.01 s:

    at 20 s     the leader's fsync rises to 3 s
    at 30 s     the promise to the other members begins (`SETTLE_S`)
    at 32.02 s  a write of 25 s must be acknowledged, unless its client has given up before
    at 42.02 s  a write of 40 s must be acknowledged

A member is healthy while no fault touches it. A fault between two members touches both, although
either still makes a majority with the third. Disks that are all equally slow are healthy.
"""

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final, Literal

SETTLE_S: Final = 10.0
"""The time to notice a change and to elect another leader: the longest election timeout."""

WRITE_S: Final = 2.0
"""The limit of a write, plus `WRITE_FSYNCS`. A slower leader is worse than a failover, of 2 s."""

WRITE_FSYNCS: Final = 2
"""A write waits for the fsync that is under way on the healthy disks, and for its own."""

READY_S: Final = 8.0
"""The limit of a read or an event at a ready member.

Word of a commit may travel for 4 s on the slowest simulated link, the member may lack the entry for
3 s before it stops saying "ready", and the answer to a probe may take `PROBE_S`.
"""

PROBE_S: Final = 1.0
"""A member that does not answer for so long is not ready, as with a kubelet's default timeout."""

Kind = Literal["write", "read", "event"]


@dataclass(frozen=True, slots=True)
class Phase:
    """The cluster's health from `at_s` until the next phase.

    Attributes:
        healthy: The members that no fault touches; empty if there is no healthy majority.
        fsync_s: How long their disks take.
    """

    at_s: float
    healthy: frozenset[str]
    fsync_s: float


@dataclass(frozen=True, slots=True)
class ProbeResult:
    """Whether a member said "ready" when it was asked."""

    member: str
    at_s: float
    is_ready: bool


@dataclass(slots=True)
class Request:
    """What a client wanted of a member. An event is wanted from when its write is acknowledged."""

    kind: Kind
    member: str
    began_s: float
    ended_s: float = math.inf
    failed: bool = False


@dataclass(frozen=True, slots=True)
class Verdict:
    """The stalls, the earliest first, and how many requests of each kind met a deadline."""

    stalls: list[str]
    in_time: Counter[str]


@dataclass(frozen=True, slots=True)
class _Promise:
    kinds: tuple[Kind, ...]
    member: str
    from_s: float
    until_s: float
    limit_s: float
    why: str


def judge(
    phases: Sequence[Phase],
    probes: Iterable[ProbeResult],
    requests: Sequence[Request],
    end_s: float,
) -> Verdict:
    """Hold the requests of a run, which ended at `end_s`, against the promises."""
    stalls: list[tuple[float, str]] = []
    in_time: Counter[str] = Counter()
    for promise in (*_promises_of_health(phases, end_s), *_promises_of_readiness(probes)):
        for request in requests:
            if request.member != promise.member or request.kind not in promise.kinds:
                continue
            due_s = max(request.began_s, promise.from_s) + promise.limit_s
            if due_s > promise.until_s:
                continue
            is_covered = request.began_s >= promise.from_s
            if request.ended_s > due_s or (request.failed and is_covered):
                stalls.append((due_s, _describe(request, promise, due_s)))
            elif is_covered:
                in_time[request.kind] += 1
    return Verdict([text for _, text in sorted(stalls)], in_time)


def _promises_of_health(phases: Sequence[Phase], end_s: float) -> Iterator[_Promise]:
    ends = [*(phase.at_s for phase in phases[1:]), end_s]
    for phase, until_s in zip(phases, ends, strict=False):
        limit_s = WRITE_S + WRITE_FSYNCS * phase.fsync_s
        why = f"it is one of a healthy majority, and nothing has changed since {phase.at_s:.3f}"
        for member in sorted(phase.healthy):
            yield _Promise(("write",), member, phase.at_s + SETTLE_S, until_s, limit_s, why)


def _promises_of_readiness(probes: Iterable[ProbeResult]) -> Iterator[_Promise]:
    ordered = sorted(probes, key=lambda one: (one.member, one.at_s))
    for (member, is_ready), alike in groupby(ordered, lambda one: (one.member, one.is_ready)):
        if is_ready:
            times = [one.at_s for one in alike]
            why = f"it said ready from {times[0]:.3f} to {times[-1]:.3f}"
            yield _Promise(("read", "event"), member, times[0], times[-1], READY_S, why)


def _describe(request: Request, promise: _Promise, due_s: float) -> str:
    if math.isinf(request.ended_s):
        end = "never came through"
    elif request.failed:
        end = f"failed at {request.ended_s:.3f}"
    else:
        end = f"came through at {request.ended_s:.3f}"
    return (
        f"stall: the {request.kind} of {request.began_s:.3f} at {request.member} was due at "
        f"{due_s:.3f} and {end}; {promise.why}"
    )
