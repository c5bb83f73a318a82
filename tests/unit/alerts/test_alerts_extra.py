"""A Wherry without the extra `alerts`."""

import sys

import pytest

from support import ROOT
from wherry.alerts.destinations import AlertDestination, why_unusable


def test_missing_alerts_extra_error_names_the_install_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "apprise", None)
    monkeypatch.setattr(sys, "prefix", str(ROOT / ".venv"))  # the tests may run in another
    reason = why_unusable(AlertDestination(1, "json://127.0.0.1:1"))
    assert reason.startswith("the extra 'alerts' is missing: run ")
    assert reason.endswith("/scripts/env lab")
