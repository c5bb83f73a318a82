"""The verdict of an experiment: what breaks the failure contract and what does not."""

import json

import pytest

from lablib.chaos.clients import Probe, Report, Second, manifest, parse, witness
from lablib.chaos.contract import Clause
from lablib.chaos.verdict import (
    Fault,
    Row,
    Verdict,
    Window,
    excuse_names,
    judge_evidence,
    judge_gap,
    judge_primaries,
    judge_resumption,
    judge_traffic,
    judge_witnesses,
    judge_writes,
    longest_gap,
    resumed_after,
)
from lablib.chaos.writers import Ack, Ledger


def ledger(created: set[str], counters: dict[str, int]) -> Ledger:
    acks = [Ack(0.0, 0.1)] * (len(created) + sum(counters.values()))
    return Ledger(acks=acks, created=created, counters=counters, attempts=len(acks))


@pytest.mark.parametrize(
    ("kept", "broken"),
    [
        ({"a": 2, "b": 0}, []),
        ({"a": 3, "b": 1, "unknown": 0}, []),  # unacknowledged writes may have been applied
        ({"a": 2}, ["durability: 4 acknowledged writes; gone: 1, reverted: 0 (b)"]),
        ({"a": 1, "b": 0}, ["durability: 4 acknowledged writes; gone: 0, reverted: 1 (a)"]),
    ],
)
def test_lost_acknowledged_write_breaks_the_contract(
    kept: dict[str, int], broken: list[str]
) -> None:
    verdict = Verdict()
    judge_writes(verdict, ledger({"a", "b"}, {"a": 2}), kept)
    assert verdict.broken == broken


def test_experiment_without_load_fails() -> None:
    verdict = Verdict()
    judge_writes(verdict, Ledger(), {})
    judge_traffic(verdict, Clause.SERVICES, [Report("node-1")])
    assert len(verdict.broken) == 2


def report(*, http_failed: int = 0, dns_failed: int = 0) -> Report:
    return Report("node-1", [Second(100, 20, http_failed, 20, dns_failed, ("http: refused",))])


@pytest.mark.parametrize(
    ("given", "complete", "broken"),
    [
        (report(), True, []),
        (report(http_failed=1), True, ["services"]),
        (report(dns_failed=1), True, ["dns"]),
        (report(), False, ["services", "dns"]),
    ],
)
def test_one_failed_request_or_missing_samples_break_the_clause(given, complete, broken) -> None:
    verdict = Verdict()
    for clause in (Clause.SERVICES, Clause.DNS):
        judge_traffic(verdict, clause, [given], complete=complete)
    assert [line.partition(":")[0] for line in verdict.broken] == broken
    assert ("    http: refused" in verdict.lines) == (broken == ["services"])


@pytest.mark.parametrize(
    ("samples", "awake", "dead", "problem"),
    [
        ("xxxxxxxxx", "xxxxxxxx", [], ""),
        ("xx...xxxx", "xxxxxxxx", [], ""),  # one slow request
        ("x......xx", "xx....xx", [], ""),  # the whole machine stalled
        ("xF.....xx", "xxxxxxxx", [], ""),  # an attempt hung, and counts as a failure
        ("xx....xxx", "xxxxxxxx", [], "have a gap of 4 s"),
        (".....xxxx", "xxxxxxxx", [], "have a gap of 5 s"),  # the log of a restarted container
        ("x......xx", "xxx..xxx", [], "have a gap of 4 s"),
        ("Fx....xxx", "xxxxxxxx", [], "have a gap of 4 s"),
        ("xxxxxxx..", "xxxxxxxx", [], "end early"),
        ("xF.......", "xxxxxxxx", [], "end early"),
        (".........", "........", [], "end early"),
        ("xxxxxxxxx", "xxxxxxxx", ["node-1"], "died"),
    ],
)
def test_dead_probe_pod_or_gap_in_samples_is_a_failure(samples, awake, dead, problem) -> None:
    seconds = [Second(at, int(s == "x"), int(s == "F"), 20, 0) for at, s in enumerate(samples, 100)]
    verdict = Verdict()
    complete = judge_evidence(
        verdict,
        [Report("node-1", seconds)],
        [Probe.HTTP, Probe.DNS],
        awake=[at for at, state in enumerate(awake, 100) if state == "x"],
        ended=107.5,
        dead=dead,
    )
    assert complete == (not problem)
    assert "".join(verdict.broken).partition("node-1 ")[2] == problem


def test_a_clause_without_a_measurement_is_broken() -> None:
    verdict = Verdict()
    verdict.record(Clause.PODS, "8 of 8")
    verdict.require([Clause.PODS, Clause.RESTARTS])
    assert verdict.broken == ["restarts: nothing was tested"]


def test_probe_pod_is_never_restarted_so_its_log_survives() -> None:
    assert witness("chaos-1", "node-1", "10.96.0.7", [])["spec"]["restartPolicy"] == "Never"


def test_resumption_counts_only_writes_sent_after_the_fault() -> None:
    acks = [Ack(1.0, 1.1), Ack(9.9, 10.3), Ack(10.1, 10.4), Ack(10.5, 10.6), Ack(10.4, 10.9)]
    fault = Fault(began_s=10.0, done_s=10.2)  # what was sent in between may have met the victim
    assert resumed_after(acks, fault) == pytest.approx(0.6)
    assert resumed_after(acks[:3], fault) is None


@pytest.mark.parametrize(
    ("outages", "broken"),
    [([0.5, 0.9, 1.9], 0), ([0.5, 0.6, 2.1], 1), ([1.1, 1.2, 1.3], 1), ([1.1, 2.5], 1), ([], 1)],
)
def test_write_outages_are_judged_against_median_and_worst_limits(
    outages: list[float], broken: int
) -> None:
    verdict = Verdict()
    judge_resumption(verdict, outages, p50_s=1.0, worst_s=2.0)
    assert len(verdict.broken) == broken


@pytest.mark.parametrize(("worst_s", "broken"), [(0.5, 1), (1.0, 0)])
def test_longest_gap_between_writes_is_judged_against_its_limit(
    worst_s: float, broken: int
) -> None:
    verdict = Verdict()
    gap_s = longest_gap([Ack(0.0, 1.0), Ack(1.2, 1.3), Ack(1.4, 2.0), Ack(2.0, 2.1)])
    assert gap_s == pytest.approx(0.7)
    judge_gap(verdict, gap_s, worst_s=worst_s)
    assert len(verdict.broken) == broken


@pytest.mark.parametrize(
    ("window", "left"),
    [
        (Window("node-1", 100.9, 103.0), 0),
        (Window("node-1", 101.0, 103.0), 1),
        (Window("node-2", 100.0, 103.0), 1),
    ],
)
def test_dns_failures_are_ignored_while_the_nodes_own_dns_is_down(
    window: Window, left: int
) -> None:
    (kept,) = excuse_names(Verdict(), [report(http_failed=1, dns_failed=1)], [window])
    assert [(s.http_failed, s.dns_failed) for s in kept.seconds] == [(1, left)]


def test_client_log_is_parsed_into_per_second_samples() -> None:
    line = {"second": 7, "http": [20, 1], "dns": [19, 0], "errors": ["http: timed out"]}
    found = parse("node-1", ["Traceback ...", json.dumps(line)])
    assert found.seconds == [Second(7, 20, 1, 19, 0, ("http: timed out",))]
    assert found.between(8, 9).seconds == []


def test_a_client_pod_is_pinned_to_its_node_and_tolerates_everything() -> None:
    pod = json.loads(manifest("chaos-1", "node-2", "10.96.0.7"))
    assert pod["spec"]["nodeName"] == "node-2"
    assert pod["spec"]["containers"][0]["resources"]["requests"]["cpu"], "it is BestEffort"
    assert pod["spec"]["containers"][0]["command"][3:] == [
        "10.96.0.7",
        "echo.demo.svc.cluster.local",
    ]
    compile(pod["spec"]["containers"][0]["command"][2], "client", "exec")


@pytest.mark.parametrize(
    ("written", "heard", "broken"),
    [
        ("aaabb", "f", []),
        ("aabab", "f", ["pods wrote to the claim csi at once: a b"]),
        ("aaabb", "fa", ["pods ran without their policy: a"]),
        ("aaa", "f", ["no successor wrote to the claim csi: nothing was tested"]),
        ("aaabb", "", ["the pod without a policy was not heard: nothing was tested"]),
    ],
)
def test_forced_deletion_is_judged_from_volume_writes_and_pods_heard(
    written: str, heard: str, broken: list[str]
) -> None:
    verdict = Verdict()
    judge_witnesses(verdict, {"csi": "ab", "free": "f"}, {"csi": written}, set(heard))
    assert verdict.broken == broken


@pytest.mark.parametrize(
    ("writes", "broken"),
    [
        ("a1 a1 b2 b2 a3", []),
        ("a1 b2 a1 b2 b2 b2", ["two primaries accepted writes: a and b"]),
        ("a1 a1 b2 . . .", ["0 primaries accept writes at the end"]),
        (". . . . a1 b1", ["2 primaries accept writes at the end"]),
    ],
)
def test_two_primaries_or_none_break_the_contract(writes: str, broken: list[str]) -> None:
    seconds = [(at, each) for at, each in enumerate(writes.split()) if each != "."]
    rows = [Row(each[0], each[1], sent=at, acked=at + 0.1) for at, each in seconds]
    verdict = Verdict()
    judge_primaries(verdict, rows, now=5.5)
    assert verdict.broken == broken
