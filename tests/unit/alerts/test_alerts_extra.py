"""A Wherry without the extra `alerts`."""

import sys

import pytest

from wherry.alerts.destinations import AlertDestination, why_unusable


def test_the_reason_names_the_command_that_adds_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "apprise", None)
    reason = why_unusable(AlertDestination(1, "json://127.0.0.1:1"))
    assert reason.startswith("the extra 'alerts' is missing: run ")
    assert reason.endswith("/scripts/env lab")
