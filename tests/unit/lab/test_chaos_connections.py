"""The verdict of `kill_host`, from made-up connections around a death at 100 s."""

import pytest

from lablib.chaos import connections
from lablib.chaos.connections import Attempt
from lablib.chaos.verdict import Verdict


def attempts(failing=(), missing=(), back_at=125):
    return [
        Attempt(
            "w", at, "dead" if at >= back_at else "living", "timed out" if at in failing else ""
        )
        for at in range(95, 150)
        if at not in missing
    ]


@pytest.mark.parametrize(
    ("made", "broken"),
    [
        (attempts(failing=(100, 105)), ""),
        (attempts(failing=(106,)), "the last one 6.0 s after the death (timed out)"),
        (attempts(failing=(130,)), "the last one 30.0 s after the death"),
        (attempts(missing=(110, 111)), "samples are missing for 3.0 s"),
        ([], "samples are missing"),
        (attempts(back_at=143), "its pod again 21.0 s after"),
        (attempts(back_at=200), "no connection again by w"),
    ],
)
def test_late_failures_gaps_and_a_late_return_break_the_contract(made, broken):
    verdict = Verdict()
    connections.judge_detour(verdict, {"w": made}, 100, 149)
    connections.judge_return(verdict, connections.returned_after_s({"w": made}, "dead", 120, 122))
    assert broken in " ".join(verdict.broken)
    assert bool(verdict.broken) is bool(broken)
