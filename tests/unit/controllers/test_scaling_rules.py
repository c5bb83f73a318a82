"""How far and how fast an autoscaler follows its metrics."""

from dataclasses import dataclass, field
from typing import Any, Final

import pytest
from hypothesis import given
from hypothesis import strategies as st

from support.objects.workloads import Json, view
from wherry.controllers.autoscaler.scaling_rules import (
    AllowedReplicas,
    Recommendation,
    ScaleEvent,
    apply_scaling_rules,
)
from wherry.controllers.autoscaler.views import AutoscalerSpec

NOW: Final = 10_000.0
WINDOW_S: Final = 300.0


def allowed(
    asked: int,
    current: int,
    *,
    least: int = 1,
    most: int = 100,
    behavior: Json | None = None,
    recent: tuple[tuple[int, float], ...] = (),
    changes: tuple[tuple[int | None, float], ...] = (),
) -> AllowedReplicas:
    """Ask the rules; `recent` and `changes` have ages in seconds."""
    spec = {"minReplicas": least, "maxReplicas": most, "behavior": behavior}
    return apply_scaling_rules(
        view(AutoscalerSpec, spec),
        asked,
        current=current,
        recent=[Recommendation(replicas, NOW - age) for replicas, age in recent],
        changes=[ScaleEvent(by, NOW - age) for by, age in changes],
        window_s=WINDOW_S,
        now=NOW,
    )


def policy(type_: str, value: int, period_s: int = 60) -> Json:
    return {"type": type_, "value": value, "periodSeconds": period_s}


def up(*policies: Json, window_s: int = 0, select: str = "Max") -> Json:
    rules = {"policies": policies, "selectPolicy": select}
    return {"behavior": {"scaleUp": {**rules, "stabilizationWindowSeconds": window_s}}}


def down(*policies: Json, window_s: int | None = 0, select: str = "Max") -> Json:
    rules = {"policies": policies, "selectPolicy": select}
    return {"behavior": {"scaleDown": {**rules, "stabilizationWindowSeconds": window_s}}}


@dataclass(frozen=True)
class Case:
    id: str
    asked: int
    current: int
    want: int
    limited: str = "DesiredWithinRange"
    able: str = "ReadyForNewScale"
    rest: dict[str, Any] = field(default_factory=dict)


PODS = policy("Pods", 3)
PERCENT = policy("Percent", 100)
CASES = [
    Case("up", 6, 4, 6),
    Case("at most twice as many at once", 30, 10, 20, "ScaleUpLimit"),
    Case("or four", 30, 1, 4, "ScaleUpLimit"),
    Case("the maximum", 30, 10, 12, "TooManyReplicas", rest={"most": 12}),
    Case("the minimum", 1, 5, 3, "TooFewReplicas", rest={"least": 3}),
    Case(
        "down only to the most of five minutes",
        1,
        8,
        5,
        able="ScaleDownStabilized",
        rest={"recent": ((9, 301), (5, 300), (2, 15))},
    ),
    Case("up by pods", 30, 10, 13, "ScaleUpLimit", rest=up(PODS)),
    Case("the largest of two policies", 30, 10, 20, "ScaleUpLimit", rest=up(PODS, PERCENT)),
    Case("the smallest", 30, 10, 13, "ScaleUpLimit", rest=up(PODS, PERCENT, select="Min")),
    Case("none", 30, 10, 10, "ScaleUpLimit", rest=up(PODS, select="Disabled")),
    Case(
        "what was added in the period counts",
        30,
        10,
        11,
        "ScaleUpLimit",
        rest={**up(PODS), "changes": ((2, 59), (2, 61))},
    ),
    Case(
        "and what was removed",
        30,
        10,
        14,
        "ScaleUpLimit",
        rest={**up(PODS), "changes": ((-1, 30),)},
    ),
    Case(
        "nothing is taken back", 30, 10, 10, "ScaleUpLimit", rest={**up(PODS), "changes": ((9, 1),)}
    ),
    Case(
        "one replica can grow by a little", 9, 1, 2, "ScaleUpLimit", rest=up(policy("Percent", 10))
    ),
    Case(
        "an unknown change", 30, 10, 10, "ScaleUpLimit", rest={**up(PODS), "changes": ((None, 9),)}
    ),
    Case("down by pods", 1, 10, 7, "ScaleDownLimit", rest=down(PODS)),
    Case("down by percent", 1, 10, 5, "ScaleDownLimit", rest=down(policy("Percent", 50))),
    Case("down not below the minimum", 1, 10, 9, "TooFewReplicas", rest={**down(PODS), "least": 9}),
    Case("never down", 1, 10, 10, "ScaleDownLimit", rest=down(PODS, select="Disabled")),
    Case(
        "up only to the least of the window",
        9,
        2,
        5,
        able="ScaleUpStabilized",
        rest={**up(PERCENT, policy("Pods", 9), window_s=60), "recent": ((5, 59), (3, 61))},
    ),
    Case(
        "down without a window of its own",
        1,
        10,
        8,
        able="ScaleDownStabilized",
        rest={**down(PERCENT, window_s=None), "recent": ((8, 299),)},
    ),
]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.id)
def test_replicas_are_limited_by_bounds_stabilization_and_policies(case: Case) -> None:
    answer = allowed(case.asked, case.current, **case.rest)
    said = (answer.replicas, answer.limited.reason, answer.able.reason)
    assert said == (case.want, case.limited, case.able)
    assert answer.is_limited == (case.limited != "DesiredWithinRange")


replicas = st.integers(1, 40)
past = st.lists(st.tuples(replicas, st.floats(0, 4000)), max_size=5).map(tuple)
rules = st.fixed_dictionaries(
    {
        "selectPolicy": st.sampled_from(["Min", "Max", "Disabled"]),
        "stabilizationWindowSeconds": st.none() | st.integers(0, 3600),
        "policies": st.lists(
            st.builds(policy, st.sampled_from(["Pods", "Percent"]), replicas, st.integers(1, 1800)),
            max_size=3,
        ),
    }
)


@given(
    asked=st.integers(0, 10**6),
    bounds=st.tuples(replicas, replicas, replicas).map(sorted),
    behavior=st.none() | st.fixed_dictionaries({"scaleUp": rules, "scaleDown": rules}),
    recent=past,
    changes=st.lists(
        st.tuples(st.none() | st.integers(-40, 40), st.floats(0, 4000)), max_size=5
    ).map(tuple),
)
def test_replicas_stay_within_min_and_max_for_any_history(
    asked: int, bounds: list[int], behavior: Json | None, recent: Any, changes: Any
) -> None:
    least, current, most = bounds
    answer = allowed(
        asked, current, least=least, most=most, behavior=behavior, recent=recent, changes=changes
    )
    assert least <= answer.replicas <= most
