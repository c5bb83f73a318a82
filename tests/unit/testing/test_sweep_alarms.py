"""When the sweep raises an alarm, and what the alarm says."""

import pytest

from wherry.testing.command.sweep import last_informative_line
from wherry.testing.faults.end_state import differences, rollout_cause
from wherry.testing.faults.fault import ApiCall, Effect, parse_fault
from wherry.testing.faults.plan import RunOutcome
from wherry.testing.faults.runs import SweepRun, SweepSeries, SweepSettings
from wherry.testing.faults.verdict import find_regressions, find_warnings
from wherry.testing.no_proxy import no_proxy_variables

WRITE = ApiCall("create", "configmaps", "default", "db")
ROLL = ApiCall("patch", "statefulsets.apps", "default", "db", rolls="spec.template.image")
CRASH, TIMEOUT = (parse_fault(f"{effect} at {WRITE}") for effect in ("crash", "timeout"))


def state(value):
    return {"configmaps default/db": {("data", "primary"): f'"{value}"'}}


def outcome(value, calls=(WRITE,), *, reached=True):
    return RunOutcome(state(value), calls=calls, reached=reached)


def series(*faulty, calls=(WRITE,)):
    return SweepSeries(SweepSettings(), [outcome("a", calls), outcome("a", calls)], list(faulty))


def workload(*names, **spec):
    return {"spec": {"template": {"env": [{"name": name} for name in names]}, **spec}}


@pytest.mark.parametrize(
    ("resource", "new", "rolls"),
    [
        ("statefulsets.apps", workload("B", "A"), "the order of spec.template.env"),
        ("deployments.apps", workload("A", "B", "C"), "spec.template.env.C"),
        ("deployments.apps", workload("A", "B", replicas=3), ""),
        ("deployments.apps", workload("B", paused=True), ""),
        ("daemonsets.apps", workload("B", updateStrategy={"type": "OnDelete"}), ""),
        ("replicasets.apps", workload("B"), ""),
    ],
)
def test_writes_that_trigger_a_rollout_are_detected(resource, new, rolls):
    assert rollout_cause(resource, workload("A", "B"), new) == rolls


@pytest.mark.parametrize(("effect", "is_alarm"), [(Effect.CRASH, True), (Effect.STALE_READ, False)])
def test_needless_rollout_is_an_alarm_unless_the_operator_read_stale_data(effect, is_alarm):
    once = RunOutcome(calls=(ROLL,))
    twice = RunOutcome(calls=(ROLL, ROLL))
    said = (find_regressions if is_alarm else find_warnings)([once, once], twice, effect)
    assert ["replaced the pods of statefulsets.apps default/db twice" in line for line in said] == [
        True
    ]
    assert (find_warnings if is_alarm else find_regressions)([once, once], twice, effect) == []
    assert find_regressions([once, twice], twice, effect) == []


def test_difference_is_no_alarm_if_another_clean_run_also_produces_it():
    runs = series(SweepRun(CRASH, outcome=outcome("b")))
    assert runs.needs_clean_run
    runs.add(SweepRun(outcome=outcome("b")))
    assert not runs.needs_clean_run
    assert runs.verdict(str).failure == ""


def test_alarm_is_confirmed_after_eight_clean_runs():
    runs = series(SweepRun(CRASH, outcome=outcome("b")))
    while runs.needs_clean_run:
        runs.add(SweepRun(outcome=outcome("a")))
    assert len(runs.clean) == 8
    assert 'data.primary is "b", expected "a"' in runs.verdict(str).failure


def test_runs_with_the_same_differences_are_one_alarm():
    runs = series(
        *(
            SweepRun(f, outcome=outcome(v))
            for f, v in ((CRASH, "b"), (TIMEOUT, "b"), (TIMEOUT, "c"))
        )
    )
    head, first, second = runs.verdict(str).failure.split("\n\n")
    assert head == "3 of 3 runs with a fault ended differently"
    assert (f"the same after: {TIMEOUT}" in first, "the same after" in second) == (True, False)


@pytest.mark.parametrize(
    ("runs", "is_empty"),
    [
        (series(), True),
        (series(SweepRun(CRASH, outcome=outcome("a", reached=False))), True),
        (series(SweepRun(CRASH, outcome=outcome("a")), calls=(ApiCall("list", "pods"),)), True),
        (series(SweepRun(CRASH, outcome=outcome("a"))), False),
    ],
    ids=["no fault", "none happened", "nobody wrote", "one fault"],
)
def test_sweep_that_tested_nothing_is_marked_empty(runs, is_empty):
    assert runs.verdict(str).is_empty is is_empty


@pytest.mark.parametrize(
    ("end", "other"), [("standby", "primary"), ("", "primary"), ("x" * 99, "y")]
)
def test_a_long_value_is_shown_where_it_differs(end, other):
    same = "shared_buffers = 128MB, " * 9
    (line,) = differences([state(same + other)], state(same + end))
    actual, expected = line.split(", expected ")
    assert (f"128MB, {end[:20]}" in actual, f"128MB, {other}" in expected) == (True, True)
    assert len(line) < 200


@pytest.mark.parametrize(
    ("output", "words"),
    [
        ("", ""),
        ("Traceback:\r\nWaitError: pod/web\r\n\r\n", "WaitError: pod/web"),
        ("--- FAIL: TestA\n    a_test.go:9: no pod\nFAIL\nexit status 1\n", "a_test.go:9: no pod"),
        ("\x1b[31mFAILED t.py - no pod\x1b[0m\n=== 1 failed in 2s ===\n", "FAILED t.py - no pod"),
    ],
)
def test_failure_summary_is_extracted_from_the_test_output(output, words):
    assert last_informative_line(output) == words


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"NO_PROXY": "a"}, None),
        ({"https_proxy": "p"}, "127.0.0.1,localhost"),
        (
            {"HTTPS_PROXY": "p", "NO_PROXY": "a, localhost", "no_proxy": "b"},
            "b,a,localhost,127.0.0.1",
        ),
        ({"ALL_PROXY": "p", "NO_PROXY": "*"}, "*"),
    ],
)
def test_loopback_bypasses_a_proxy(given, expected):
    assert no_proxy_variables(given) == (
        {"no_proxy": expected, "NO_PROXY": expected} if expected else {}
    )
