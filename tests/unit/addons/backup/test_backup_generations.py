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


def archive(generation, hour):
    time = format_time(START_S + hour * 3600)
    return ResticSnapshot(generation, time, tags=[f"generation={generation}"])


@pytest.mark.parametrize(
    ("hours", "visible"),
    [
        pytest.param({"a": [0, 10], "b": [10, 11]}, "ab", id="it begins as the other ends"),
        pytest.param({"a": [0, 10], "b": [5, 45]}, "a", id="35 hours longer"),
        pytest.param({"a": [0, 10], "b": [5, 46]}, "ab", id="36 hours longer"),
        pytest.param(
            {"a": [0, 10], "b": [5, 50], "c": [50]}, "abc", id="it ends as an heir begins"
        ),
    ],
)
def test_archives_are_real_if_their_generation_follows_or_outlives_the_other(hours, visible):
    archives = [archive(name, hour) for name, saved in hours.items() for hour in saved]
    seen = without_trials(archives, "", START_S + 10 * DAY_S)
    assert "".join(sorted({each.id for each in seen})) == visible
