"""Judges an experiment: lost writes, failed requests, duration of the outage. Pure."""

import statistics
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import combinations, groupby, pairwise, takewhile
from typing import Final

from lablib.chaos.clients import Probe, Report
from lablib.chaos.contract import Clause
from lablib.chaos.writers import Ack, Ledger

PROBES: Final = {Clause.POD_TRAFFIC: Probe.POD, Clause.SERVICES: Probe.HTTP, Clause.DNS: Probe.DNS}
MAX_GAP_S: Final = 3
"""A request that succeeds may take 2 s to connect and 2 s to be answered."""
MAX_HANG_S: Final = 45
"""How long a failed attempt may block its probe: the resolver tries each search domain twice."""


@dataclass(frozen=True, slots=True)
class Measurement:
    clause: Clause
    value: str
    holds: bool


@dataclass(slots=True)
class Verdict:
    """Lines to print, and the promises that were broken."""

    lines: list[str] = field(default_factory=list)
    broken: list[str] = field(default_factory=list)
    measurements: list[Measurement] = field(default_factory=list)

    def record(self, clause: Clause, value: str, *, holds: bool = True) -> None:
        """Add a measured value of a clause."""
        self.measurements.append(Measurement(clause, value, holds))
        self.demand(holds, f"{clause}: {value}")

    def has_measured(self, clause: Clause) -> bool:
        return any(each.clause is clause for each in self.measurements)

    def require(self, clauses: Sequence[Clause]) -> None:
        """Fail each of the clauses that has no measurement."""
        for clause in clauses:
            if not self.has_measured(clause):
                self.record(clause, "nothing was tested", holds=False)

    def render(self, clauses: Sequence[Clause]) -> list[str]:
        """Return a line for each measurement of these clauses, and then the other lines."""
        measured = [
            f"{'✓' if each.holds else '✗'} {clause!s:<16}{each.value}"
            for clause in clauses
            for each in self.measurements
            if each.clause is clause
        ]
        return ["Measured:", *measured, *self.lines]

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
    value = f"{len(ledger.acks)} acknowledged writes; gone: {len(missing)}, reverted: {len(older)}"
    if lost := missing + older:
        value += f" ({' '.join(lost[:10])})"
    if not ledger.acks:
        value = "no write was acknowledged: nothing was tested"
    verdict.record(Clause.DURABILITY, value, holds=bool(ledger.acks) and not lost)
    if ledger.unanswered:
        verdict.say(
            f"Writes retried after a 5xx, a 429 or no answer: {ledger.unanswered}. "
            "Only an acknowledged write can be lost."
        )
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
        f"{deletions} forced deletions; pods that shared a claim: "
        f"{shared}, that ran without their policy: {len(escaped)}"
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


def longest_silence(report: Report, probe: Probe, awake: Collection[int]) -> int:
    """Return the most seconds of `awake` in a row in which a client began no attempt.

    `awake` has the seconds in which the experiment's own process ran on time. A machine that stalls
    silences the client too, but it hides nothing, since the cluster stalls with it:

        second    1 2 3 4 5 6 7 8
        awake     x x . . . x x x
        sampled   x . . . . . . x      the silence is 3 s: the seconds 2, 6 and 7

    The wait of an attempt that failed is no silence either, because that failure is judged.
    """
    sampled = {each.second for each in report.seconds if sum(each.counts(probe))}
    failed = {each.second for each in report.seconds if each.counts(probe)[1]}
    longest = silence = hangs_until = 0
    for second in sorted({*sampled, *awake}):
        if second in sampled:
            silence = 0
            hangs_until = second + MAX_HANG_S if second in failed else 0
        elif second > hangs_until:
            silence += 1
            longest = max(longest, silence)
    return longest


def judge_evidence(
    verdict: Verdict,
    reports: Sequence[Report],
    probes: Collection[Probe],
    *,
    awake: Collection[int],
    ended: float,
    dead: Collection[str],
) -> bool:
    """Check that each client lived and sampled until `ended`; `dead` has the nodes of dead ones."""
    problems = []
    longest = 0
    for report in reports:
        gap_s = max(longest_silence(report, probe, awake) for probe in probes)
        longest = max(longest, gap_s)
        if report.node in dead:
            problems.append(f"the client on {report.node} died")
        elif gap_s > MAX_GAP_S:
            problems.append(f"the samples from {report.node} have a gap of {gap_s} s")
        elif not report.reaches(ended, probes):
            problems.append(f"the samples from {report.node} end early")
    value = "; ".join(problems) or f"every client lived; longest gap in the samples: {longest} s"
    verdict.record(Clause.EVIDENCE, value, holds=not problems)
    return not problems


def judge_traffic(
    verdict: Verdict, clause: Clause, reports: Sequence[Report], *, complete: bool = True
) -> None:
    """Check that no attempt of the clause's probe failed; samples that are not `complete` fail
    it.
    """
    probe = PROBES[clause]
    total = 0
    failures = 0
    details = []
    for report in reports:
        ok = sum(each.counts(probe)[0] for each in report.seconds)
        failed = sum(each.counts(probe)[1] for each in report.seconds)
        total = total + ok + failed
        failures = failures + failed
        if failed:
            details.append(f"{failed} from {report.node}")
        elif not ok:
            details.append(f"nothing was tested from {report.node}")
        errors = {e for each in report.seconds if each.counts(probe)[1] for e in each.errors}
        for error in sorted(e for e in errors if e.startswith(probe.name.lower()))[:5]:
            verdict.say(f"    {error}")
    if not (complete and reports):
        details.append("samples are missing")
    value = f"{failures} of {total} {probe.value} failed"
    verdict.record(clause, "; ".join([value, *details]), holds=not details)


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
        if excused:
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
        verdict.record(Clause.FAILOVER, "writes never resumed", holds=False)
        return
    p50 = statistics.median(outages_s)
    worst = max(outages_s)
    value = f"writes resumed after {p50:.2f} s (median of {len(outages_s)}), at worst {worst:.2f} s"
    verdict.record(Clause.FAILOVER, value, holds=p50 < p50_s and worst < worst_s)
