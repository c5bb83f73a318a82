"""The date of a condition."""

import pytest

from wherry.api.conditions import transition_time
from wherry.api.objects import Condition

THEN = "1970-01-01T00:00:01Z"
NOW = "1970-01-01T00:01:00Z"


@pytest.mark.parametrize(
    ("old", "date"),
    [
        (None, NOW),
        ({}, NOW),
        ({"status": "True"}, NOW),
        ({"status": "False", "lastTransitionTime": THEN}, NOW),
        ({"status": "True", "lastTransitionTime": THEN}, THEN),
        (Condition(status="True"), NOW),
        (Condition(status="Unknown", last_transition_time=THEN), NOW),
        (Condition(status="True", last_transition_time=THEN), THEN),
    ],
)
def test_transition_time_is_kept_while_the_status_is_the_same(old, date):
    assert transition_time(old, "True", 60) == date
