"""scripts/compare pods: its pods, what it takes for a difference, and what the manual excuses."""

from random import Random

import pytest

from comparelib.known import Known
from comparelib.pods.__main__ import PATTERNS
from comparelib.pods.generate import pod_spec
from comparelib.pods.outcome import differences, is_throttled, outcome


def seen(node: int, *, code: int = 1, restarts: int = 0, events: tuple[str, ...] = ()):
    ended = {
        "exitCode": code,
        "finishedAt": f"2026-01-01T00:00:0{node}Z",
        "containerID": f"containerd://{str(node) * 64}",
    }
    status = {"name": "app0", "restartCount": restarts, "state": {"terminated": ended}}
    pod = {
        "metadata": {},
        "status": {
            "podIP": f"10.244.{node}.2",
            "containerStatuses": [
                status | {"lastState": {"terminated": ended} if restarts else {}}
            ],
        },
    }
    about = {"fieldPath": "spec.containers{app0}"}
    return outcome(
        pod,
        [
            {"type": "Warning", "reason": "Unhealthy", "message": text, "involvedObject": about}
            for text in events
        ],
    )


def test_same_seed_generates_the_same_pod() -> None:
    assert pod_spec(Random(1)) == pod_spec(Random(1)) != pod_spec(Random(2))


def test_node_and_timing_specific_details_are_not_differences() -> None:
    early = "Readiness probe failed: dial tcp 10.244.1.2:8080: connect: connection refused"
    assert differences(seen(1, events=(early,)), seen(2)) == []
    assert differences(seen(1, restarts=2), seen(2, restarts=3)) == []


@pytest.mark.parametrize(
    ("theirs", "ours"),
    [
        ({}, {"code": 0}),
        ({}, {"restarts": 1}),
        ({"restarts": 1}, {"restarts": 2}),
        ({"restarts": 2}, {"restarts": 2, "code": 2}),
        ({}, {"events": ("Readiness probe failed: dial tcp 10.244.1.2:81: connection refused",)}),
    ],
)
@pytest.mark.parametrize("stage", ["at rest", "deleted"])
def test_different_pod_outcome_is_never_a_known_difference(theirs, ours, stage) -> None:
    lines = differences(seen(1, **theirs), seen(2, **ours))
    known = Known(PATTERNS.read_text())
    assert [line for line in lines if not known.pattern_of(f"pod {stage}: {line}")]


@pytest.mark.parametrize(("normal", "compared"), [(23, True), (24, False)])
def test_missing_killing_event_is_a_difference_unless_events_are_throttled(
    normal, compared
) -> None:
    def event(type_, message, count):
        return {
            "type": type_,
            "reason": "R",
            "message": message,
            "count": count,
            "involvedObject": {},
        }

    status = {"name": "app0", "restartCount": 0, "state": {}}
    pod = {"metadata": {}, "status": {"containerStatuses": [status]}}
    both = [event("Normal", "Container started", normal), event("Warning", "unwell", 30)]
    theirs = [*both, event("Normal", "Stopping container app0", 1)]
    sides = [outcome(pod, each, throttled=is_throttled(theirs)) for each in (theirs, both)]
    assert bool(differences(*sides)) is compared


def test_each_known_difference_has_one_reason_in_the_manual() -> None:
    pages = ("docs/differences.md", "tests/compare.md")
    page = "".join((PATTERNS.parents[3] / name).read_text() for name in pages)
    entries = Known(PATTERNS.read_text()).entries
    assert entries
    assert [entry.reason for entry in entries if page.count(f"\n* {entry.reason}") != 1] == []
