"""The rule by which a client chooses its store."""

import pytest

from wherry.store.rpc.choice import GRACE_S, Health, Report, choose, grace_until

NOW = 100.0
READY = Report(Health.READY, NOW)
BEHIND = Report(Health.BEHIND, NOW)
ELECTING = Report(Health.NOT_READY, NOW, grace_until=NOW + 0.5)
NOT_READY = Report(Health.NOT_READY, NOW)
DOWN = Report(Health.UNREACHABLE, NOW)
ONCE_READY = Report(Health.READY, NOW - 60)
NEVER_ASKED = Report()


@pytest.mark.parametrize(
    ("in_use", "own", "b", "c", "chosen"),
    [
        ("own", NEVER_ASKED, NEVER_ASKED, NEVER_ASKED, "own"),
        ("own", ONCE_READY, READY, READY, "own"),
        ("own", BEHIND, READY, READY, "own"),
        ("own", ELECTING, READY, READY, "own"),
        ("own", NOT_READY, READY, READY, "b"),
        ("own", NOT_READY, BEHIND, READY, "c"),
        ("own", NOT_READY, NOT_READY, DOWN, "own"),
        ("own", DOWN, DOWN, NOT_READY, "c"),
        ("own", DOWN, ONCE_READY, NEVER_ASKED, "own"),
        ("c", DOWN, READY, READY, "c"),
        ("c", READY, READY, READY, "own"),
        ("c", ONCE_READY, READY, READY, "c"),
        ("c", BEHIND, READY, READY, "c"),
        ("c", ELECTING, READY, READY, "c"),
        ("c", BEHIND, DOWN, DOWN, "own"),
        ("c", NOT_READY, NOT_READY, NOT_READY, "c"),
        ("c", DOWN, DOWN, DOWN, "c"),
        ("removed", DOWN, READY, READY, "b"),
    ],
)
def test_choice_follows_the_reports(in_use, own, b, c, chosen):
    assert choose({"own": own, "b": b, "c": c}, in_use, NOW) == chosen


def test_grace_is_given_once_and_only_to_a_store_that_was_ready():
    assert grace_until(READY, Health.NOT_READY, NOW) == NOW + GRACE_S
    assert grace_until(ELECTING, Health.NOT_READY, NOW) == ELECTING.grace_until
    assert grace_until(DOWN, Health.NOT_READY, NOW) < NOW
    assert grace_until(ELECTING, Health.UNREACHABLE, NOW) < NOW
