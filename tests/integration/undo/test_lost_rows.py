"""Generated stories of mistakes and their undo lose no row; `support/lost_rows` has the
promises.
"""

from pathlib import Path

import pytest

from support.lost_rows.batch import play

AT_ONCE = 15


def assert_no_row_is_lost(seeds: range, home: Path) -> None:
    failures = play(seeds, home)
    assert not failures, "\n".join(f"=== story {seed}\n{text}" for seed, text in failures.items())


def test_a_few_stories_lose_no_row(tmp_path):
    assert_no_row_is_lost(range(4), tmp_path)


@pytest.mark.release
@pytest.mark.parametrize("first", range(600, 900, AT_ONCE))
def test_300_stories_lose_no_row(tmp_path, first):
    assert_no_row_is_lost(range(first, first + AT_ONCE), tmp_path)
