"""The controller manager's durations are Go's, or plain seconds."""

import click
import pytest

from wherry.controllers.command import command


def grace_period(text: str) -> float:
    (flag,) = [each for each in command.params if "--node-monitor-grace-period" in each.opts]
    return flag.process_value(click.Context(command), text)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("8760h0m0s", 31_536_000), ("1.5m", 90), ("1500ms", 1.5), ("40", 40), ("0.5", 0.5), ("0", 0)],
)
def test_go_durations_and_plain_seconds_are_accepted(text: str, seconds: float) -> None:
    assert grace_period(text) == seconds


@pytest.mark.parametrize("text", ["nan", "-5", "-5s", "", "5d"])
def test_invalid_durations_are_rejected(text: str) -> None:
    with pytest.raises(click.BadParameter):
        grace_period(text)
