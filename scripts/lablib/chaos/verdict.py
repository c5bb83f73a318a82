"""Judges an experiment: lost writes, failed requests, duration of the outage. Pure."""

import statistics
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import combinations, groupby, pairwise, takewhile

from lablib.chaos.clients import Report
from lablib.chaos.writers import Ack, Ledger


@dataclass(slots=True)
class Verdict:
    """Lines to print, and the promises that were broken."""

    lines: list[str] = field(default_factory=list)
    broken: list[str] = field(default_factory=list)

    def say(self, line: str) -> None:
        """Add a line."""
        self.lines.append(line)

    def demand(self, holds: bool, otherwise: str) -> None:  # noqa: FBT001  # like an assertion
        """Record a broken promise, unless it holds."""
        if not holds:
            self.broken.append(otherwise)


@dataclass(frozen=True, slots=True)
class Fault:
    """The monotonic times before and after something was broken."""

    began_s: float
    done_s: float


def judge_writes(verdict: Verdict, ledger: Ledger, kept: Mapping[str, int]) -> None:
    """Check that no acknowledged object or value is missing."""
    missing = sorted(ledger.created - kept.keys())
    older = sorted(
        name for name, value in ledger.counters.items() if name in kept and kept[name] < value
    )
    verdict.say(
        f"writes: {len(ledger.acks)} acknowledged of {ledger.attempts} sent, "
        f"{ledger.unanswered} without an answer; "
        f"acknowledged and gone: {len(missing)}, acknowledged and reverted: {len(older)}"
    )
    verdict.demand(bool(ledger.acks), "no write was acknowledged at all: nothing was tested")
    verdict.demand(not missing, f"acknowledged objects are gone: {' '.join(missing[:10])}")
    verdict.demand(not older, f"acknowledged changes are gone: {' '.join(older[:10])}")
    verdict.demand(not ledger.refused, f"writes were refused: {ledger.refused[:3]}")


def judge_witnesses(
    verdict: Verdict,
    started: Mapping[str, Sequence[str]],
    written: Mapping[str, Sequence[str]],
    heard: Collection[str],
) -> None:
    """Check that no two pods shared a claim, and that none ran without its NetworkPolicy.

    Args:
        verdict: Gets the result.
        started: The uids of the pods of each name, in their order; `free` has no policy.
        written: The uids in each claim, as they were appended; the claim has the name of its pods.
        heard: The uids whose datagrams have arrived.
    """
    shared = 0
    for name, uids in written.items():
        turns = [uid for uid, _ in groupby(uids)]
        twice = sorted({uid for uid in turns if turns.count(uid) > 1})
        shared += len(twice)
        verdict.demand(not twice, f"pods wrote to the claim {name} at once: {' '.join(twice[:10])}")
        verdict.demand(
            len(turns) > 1, f"no successor wrote to the claim {name}: nothing was tested"
        )
    free = set(started["free"])
    escaped = sorted(set(heard) - free)
    verdict.demand(not escaped, f"pods ran without their policy: {' '.join(escaped[:10])}")
    verdict.demand(free <= set(heard), "the pod without a policy was not heard: nothing was tested")
    deletions = sum(len(uids) - 1 for uids in started.values())
    verdict.say(
        f"{deletions} forced deletions; pods that shared a claim: {shared}, that ran without their policy: {len(escaped)}"
    )


@dataclass(frozen=True, slots=True)
class Row:
    """A row that a PostgreSQL has committed, with the Unix times of request and answer."""

    member: str
    timeline: str
    sent: float
    acked: float


def judge_primaries(verdict: Verdict, rows: Sequence[Row], now: float) -> None:
    """Check that no primary accepted a write after its successor had, and that one writes `now`.

    A promotion begins a timeline, so a member and a timeline name one primary's time in office.
    """
    first: dict[tuple[str, str], Row] = {}
    last: dict[tuple[str, str], Row] = {}
    for row in sorted(rows, key=lambda each: each.acked):
        first.setdefault((row.member, row.timeline), row)
        last[row.member, row.timeline] = row
    both = [
        f"{earlier[0]} and {later[0]}"
        for earlier, later in combinations(first, 2)
        if earlier[0] != later[0] and last[earlier].sent > first[later].acked
    ]
    writing = {row.member for row in rows if row.acked > now - 2}
    verdict.say(
        f"PostgreSQL: {len(rows)} rows from {len(first)} primaries in turn; two at once: "
        f"{len(both)} times; primaries at the end: {len(writing)}"
    )
    verdict.demand(not both, f"two primaries accepted writes: {', '.join(both)}")
    verdict.demand(len(writing) == 1, f"{len(writing)} primaries accept writes at the end")


def judge_traffic(verdict: Verdict, reports: Sequence[Report], *, allowed: bool = False) -> None:
    """Check that no request and no DNS query failed; `allowed` failures are only reported."""
    for report in reports:
        http_ok = sum(s.http_ok for s in report.seconds)
        http_failed = sum(s.http_failed for s in report.seconds)
        dns_ok = sum(s.dns_ok for s in report.seconds)
        dns_failed = sum(s.dns_failed for s in report.seconds)
        verdict.say(
            f"from {report.node}: {http_ok + http_failed} requests to the Service, {http_failed} "
            f"failed; {dns_ok + dns_failed} names asked, {dns_failed} not resolved"
        )
        errors = sorted({error for s in report.seconds for error in s.errors})
        for error in errors[:5]:
            verdict.say(f"    {error}")
        if not allowed:
            verdict.demand(http_failed == 0, f"{http_failed} requests from {report.node} failed")
            verdict.demand(dns_failed == 0, f"{dns_failed} names on {report.node} not resolved")
        verdict.demand(
            http_ok + dns_ok > 0, f"the client on {report.node} got no answer: nothing was tested"
        )


@dataclass(frozen=True, slots=True)
class Window:
    """The time in which a node's dns process was down, in Unix time."""

    node: str
    first_s: float
    last_s: float

    def covers(self, node: str, second: int) -> bool:
        """Whether a query of a node's pod in that second may have failed because of it."""
        return node == self.node and int(self.first_s) <= second <= self.last_s


def excuse_names(
    verdict: Verdict, reports: Sequence[Report], windows: Sequence[Window]
) -> list[Report]:
    """The reports without DNS failures in these windows, which are only reported."""
    kept = []
    for report in reports:
        excused = {
            s.second
            for s in report.seconds
            if any(w.covers(report.node, s.second) for w in windows)
        }
        failed = sum(s.dns_failed for s in report.seconds if s.second in excused)
        verdict.say(f"from {report.node}: {failed} names not resolved while its dns was away")
        seconds = [replace(s, dns_failed=0) if s.second in excused else s for s in report.seconds]
        kept.append(Report(report.node, seconds))
    return kept


def resumed_after(acks: Sequence[Ack], fault: Fault) -> float | None:
    """Seconds from a fault to the first acknowledged write that was sent when it was done.

    A write that was on its way at the time may have been acknowledged by the victim.
    """
    recent = takewhile(lambda ack: ack.acked_s >= fault.done_s, reversed(acks))
    later = [ack.acked_s for ack in recent if ack.sent_s >= fault.done_s]
    return min(later) - fault.began_s if later else None


def longest_gap(acks: Sequence[Ack]) -> float:
    """The longest time in seconds in which no write was acknowledged."""
    return max((after.acked_s - before.acked_s for before, after in pairwise(acks)), default=0.0)


def judge_gap(verdict: Verdict, gap_s: float, *, worst_s: float) -> None:
    """Check that no pause between writes was longer than the loss of a master may cause."""
    verdict.say(f"longest time without an acknowledged write: {gap_s:.2f} s")
    verdict.demand(gap_s < worst_s, f"{gap_s:.2f} s without a write are not under {worst_s:g} s")


def judge_resumption(
    verdict: Verdict, outages_s: Sequence[float], *, p50_s: float, worst_s: float
) -> None:
    """Check that writes resumed in time after each kill."""
    if not outages_s:
        verdict.demand(holds=False, otherwise="writes never resumed")
        return
    p50, worst = statistics.median(outages_s), max(outages_s)
    each = " ".join(f"{outage:.2f}" for outage in outages_s)
    verdict.say(f"writes resumed after: p50 {p50:.2f} s, worst {worst:.2f} s (each: {each})")
    verdict.demand(p50 < p50_s, f"p50 of {p50:.2f} s is not under {p50_s:g} s")
    verdict.demand(worst < worst_s, f"worst of {worst:.2f} s is not under {worst_s:g} s")
