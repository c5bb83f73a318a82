"""The backups of a trial restore never pass for those of the real cluster."""

import pytest

from wherry.addons.backup.backup_runs import ResticSnapshot
from wherry.addons.backup.generations import without_trials
from wherry.api.times import format_time

DAY_S = 86_400
START_S = 1_800_000_000


def history(days):
    """Return a record and its files for each day on which a generation has saved."""
    found = []
    for number, (name, saved) in enumerate(days.items()):
        for day in saved:
            time = format_time(START_S + day * DAY_S + number * 60)
            run = f"run={name}{day}"
            tags = [run, f"generation={name}"] if name != "old" else [run]
            found += [ResticSnapshot(name, time, tags=tags), ResticSnapshot(name, time, tags=[run])]
    return found


@pytest.mark.parametrize(
    ("days", "own", "visible"),
    [
        pytest.param({"a": [1, 2], "b": [3, 4]}, "", "ab", id="an heir"),
        pytest.param({"a": [1, 2, 3], "b": [2]}, "", "a", id="a trial that has ended"),
        pytest.param({"a": [1, 2, 3], "b": [2, 3]}, "", "a", id="a trial that saved last"),
        pytest.param({"a": [1, 2, 3], "b": [2, 3]}, "a", "a", id="as the real cluster sees it"),
        pytest.param({"a": [1, 2, 3], "b": [2, 3]}, "b", "ab", id="as the trial sees it"),
        pytest.param(
            {"a": [1, 3], "b": [2, 9], "c": [4, 9]}, "", "ac", id="an heir beside a trial"
        ),
        pytest.param(
            {"a": [1, 3], "b": [2, 5], "c": [6]}, "c", "abc", id="a master came back once"
        ),
        pytest.param({"a": [1, 99], "b": [2]}, "", "ab", id="a wrong clock"),
        pytest.param({"old": [1, 3], "b": [2]}, "", "bold", id="a rollback"),
    ],
)
def test_only_a_trial_itself_sees_its_backups(days, own, visible):
    seen = without_trials(history(days), own, START_S + 10 * DAY_S)
    assert "".join(sorted({each.id for each in seen})) == visible
