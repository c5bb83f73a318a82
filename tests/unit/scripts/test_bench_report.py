"""A benchmark's goal means the same on every machine: it is a ratio, or a count of failures."""

import pytest

from benches._report import Report


@pytest.mark.parametrize(
    ("value", "unit", "goal", "holds"),
    [
        (0.4, "x", "<= 0.5", True),
        (0.6, "x", "<= 0.5", False),
        (0, "requests", "<= 0", True),
        (2, "requests", "<= 0", False),
        (25.0, "ms", "", None),
    ],
)
def test_ratios_and_counts_of_failures_decide_the_exit_code(value, unit, goal, holds):
    report = Report("test")
    report.add("a line", value, unit, goal)
    assert [line["holds"] for line in report.lines] == [holds]
    assert report.finish(None) == int(holds is False)


@pytest.mark.parametrize(
    ("value", "unit", "goal"),
    [(25.0, "ms", "< 30"), (66, "MB", "< 70"), (0.5, "", "<= 2"), (0.1, "s", "<= 0")],
)
def test_an_absolute_goal_is_refused(value, unit, goal):
    with pytest.raises(ValueError, match="a goal needs a ratio"):
        Report("test").add("a line", value, unit, goal)
