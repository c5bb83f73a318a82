"""Generated stories of mistakes and their undo lose no row; `support/lost_rows` has the
promises.
"""

from collections.abc import Sequence
from pathlib import Path

import pytest

from support.lost_rows.batch import Plot, play

AT_ONCE = 15


def assert_no_row_is_lost(
    seeds: Sequence[int], home: Path, plots: dict[int, Plot] | None = None
) -> None:
    failures = play(seeds, home, plots)
    assert not failures, "\n".join(f"=== story {seed}\n{text}" for seed, text in failures.items())


def test_a_few_stories_lose_no_row(tmp_path):
    assert_no_row_is_lost(range(4), tmp_path)


def test_a_restored_store_never_starts_a_pod_on_superseded_files(tmp_path):
    """A seed that leaves 2 when divided by 3 has a set; an even one has an operator that owns."""
    plots = {
        1: Plot(between=["move"]),
        3: Plot(between=["delete_database", "undo", "move", "expect_the_undone_rows"]),
        4: Plot(["delete_database", "apply"], ["undo", "expect_the_undone_rows"]),
        2: Plot(between=["move", "move"]),
        5: Plot(between=["restore", "erase_old_directories"]),
        8: Plot(between=["move", "delete_and_take_kept_files", "move"]),
    }
    assert_no_row_is_lost(list(plots), tmp_path, plots)


def test_a_restore_takes_the_whole_set_or_says_what_to_run(tmp_path):
    plots = {
        2: Plot(between=["restore"]),
        5: Plot(between=["restore_by_the_advice_for_a_part"]),
        8: Plot(between=["restore_by_the_advice_for_two_claims"]),
    }
    assert_no_row_is_lost(list(plots), tmp_path, plots)


def test_undo_leads_to_the_copy_that_a_move_has_left_when_the_last_files_have_expired(tmp_path):
    lose = ["move", "delete_database", "let_a_day_pass"]
    plots = dict.fromkeys((0, 1), Plot(between=[*lose, "undo"]))
    plots |= dict.fromkeys((3, 4), Plot(between=[*lose, "apply", "undo"]))
    plots[6] = Plot(["move", "move"], ["delete_database", "let_a_day_pass"])
    assert_no_row_is_lost(list(plots), tmp_path, plots)


@pytest.mark.release
@pytest.mark.parametrize("first", range(35_000, 35_060, AT_ONCE))
def test_60_stories_lose_no_row(tmp_path, first):
    assert_no_row_is_lost(range(first, first + AT_ONCE), tmp_path)
