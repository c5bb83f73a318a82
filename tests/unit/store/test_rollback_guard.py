"""How long the guard after a start lasts."""

import pytest

from wherry.store.raft.protocol.rollback_guard import RollbackGuard


def started_guard(*, is_caught_up):
    guard = RollbackGuard(0.5, 1.0)
    for now in (100, 101):
        guard.record_tick(now)
    guard.is_caught_up = is_caught_up
    return guard


@pytest.mark.parametrize(
    ("told_s", "is_caught_up", "now", "is_unchecked"),
    [(0, False, 101.9, True), (0, False, 102, False), (4, False, 115, True), (4, True, 101, False)],
)
def test_guard_lasts_two_of_the_longest_timeouts(told_s, is_caught_up, now, is_unchecked):
    guard = started_guard(is_caught_up=is_caught_up)
    guard.record_told_timeout(told_s)
    assert guard.is_unchecked(0.5, now) is is_unchecked


@pytest.mark.parametrize(
    ("measured_s", "is_caught_up", "now", "stored_s"),
    [(3.2, False, 101, 4), (0.5, True, 129, 2), (0.5, False, 131, 2), (0.5, True, 131, 0)],
)
def test_stored_timeout_rises_at_once_and_falls_late(measured_s, is_caught_up, now, stored_s):
    assert started_guard(is_caught_up=is_caught_up).timeout_to_store(measured_s, 2, now) == stored_s
