"""When the take-over of a load balancer's address counts as good."""

import pytest

from lablib.chaos.announcer import Request, judge_take_over
from lablib.chaos.verdict import Verdict

OUTAGE = [Request(10.0, 10.1, "victim"), Request(10.2, 12.2, "")]


@pytest.mark.parametrize(
    ("then", "broken"),
    [
        ([Request(11.5, 11.6, "other")], []),
        ([], ["x: no node took over from victim"]),
        ([Request(12.5, 13.5, "other")], ["x: 3.50 s are not under 3 s"]),
        (
            [Request(11, 11, "other"), Request(12, 14, "")],
            ["x: 1 requests failed after the take-over"],
        ),
    ],
)
def test_address_takeover_is_judged_from_requests_after_the_outage(
    then: list[Request], broken: list[str]
) -> None:
    verdict = Verdict()
    judge_take_over(verdict, [*OUTAGE, *then], "victim", 10.0, "x")
    assert verdict.broken == broken
