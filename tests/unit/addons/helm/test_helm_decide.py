"""The next step for each history of a release."""

import pytest
from msgspec.structs import replace

from wherry.addons.helm.next_operation import (
    DesiredRelease,
    ReleaseStep,
    decide_release_step,
    failure_policy_for,
)
from wherry.addons.helm.release_records import ReleaseRevision
from wherry.addons.helm.views import HelmChartStatus
from wherry.api.times import format_time

NOW = 1_000_000.0
FAILED = HelmChartStatus(failures=1, attempted_revision=2)
LATER = format_time(NOW + 5)


def step(history, status, policy="reinstall", limit=None, age_s=0):
    """`history` is "STATUS:DIGEST ..."; the wanted digest is "new"."""
    rows = (word.split(":") for word in history.split())
    revisions = [
        ReleaseRevision(n, s, d, changed_s=NOW - age_s) for n, (s, d) in enumerate(rows, 1)
    ]
    wanted = DesiredRelease(
        digest="new", failure_policy=policy, back_off_limit=limit, timeout_s=300
    )
    return decide_release_step(wanted, revisions, status, NOW)


@pytest.mark.parametrize(
    ("history", "status", "expected"),
    [
        ("", HelmChartStatus(), ReleaseStep.INSTALL),
        ("deployed:new", HelmChartStatus(), ReleaseStep.DONE),
        ("deployed:new", FAILED, ReleaseStep.DONE),
        ("deployed:", HelmChartStatus(), ReleaseStep.UPGRADE),
        ("superseded:old uninstalled:new", HelmChartStatus(), ReleaseStep.INSTALL),
        # Killed, unlocked, repeated.
        ("pending-install:new", HelmChartStatus(attempted_revision=1), ReleaseStep.UNLOCK),
        ("failed:new", HelmChartStatus(attempted_revision=1), ReleaseStep.INSTALL),
        (
            "deployed:old pending-upgrade:new",
            HelmChartStatus(attempted_revision=2),
            ReleaseStep.UNLOCK,
        ),
        ("deployed:old failed:new", HelmChartStatus(attempted_revision=2), ReleaseStep.UPGRADE),
        ("superseded:old failed:new", HelmChartStatus(attempted_revision=2), ReleaseStep.UPGRADE),
        (
            "deployed:new pending-upgrade:new",
            HelmChartStatus(attempted_revision=1),
            ReleaseStep.WAIT_FOR_OTHER,
        ),
        # Failed.
        ("failed:new failed:new", FAILED, ReleaseStep.INSTALL),
        ("", replace(FAILED, retry_after=LATER), ReleaseStep.BACK_OFF),
        ("deployed:old failed:new", replace(FAILED, retry_after=LATER), ReleaseStep.ROLLBACK),
        (
            "superseded:old failed:new deployed:old",
            replace(FAILED, rollbacks=2),
            ReleaseStep.UPGRADE,
        ),
        (
            "superseded:old failed:new deployed:old",
            replace(FAILED, rollbacks=3),
            ReleaseStep.GIVE_UP,
        ),
        # An interrupted attempt is repeated, also after one that has failed.
        ("deployed:old failed:new", FAILED, ReleaseStep.UPGRADE),
        # A rollback that fails before it has made a revision is not repeated at once.
        (
            "deployed:old failed:new",
            HelmChartStatus(failures=2, attempted_revision=3, retry_after=LATER),
            ReleaseStep.BACK_OFF,
        ),
    ],
)
def test_next_step_follows_from_release_history_and_status(history, status, expected):
    assert step(history, status) is expected


@pytest.mark.parametrize(
    "status", ["pending-upgrade", "pending-rollback", "uninstalling", "unknown"]
)
def test_pending_release_of_another_helm_is_unlocked_after_the_timeout(status):
    assert step(f"{status}:", HelmChartStatus(), age_s=299) is ReleaseStep.WAIT_FOR_OTHER
    assert step(f"{status}:", HelmChartStatus(), age_s=300) is ReleaseStep.UNLOCK


@pytest.mark.parametrize(
    ("history", "policy", "limit", "expected"),
    [
        ("deployed:old failed:new", "abort", None, ReleaseStep.GIVE_UP),
        ("deployed:old failed:new", "retry", None, ReleaseStep.UPGRADE),
        ("deployed:old failed:new", "retry", 0, ReleaseStep.GIVE_UP),
        ("failed:new", "reinstall", 1, ReleaseStep.INSTALL),
        ("failed:new", "reinstall", 0, ReleaseStep.GIVE_UP),
        ("deployed:old failed:new failed:old", "reinstall", 0, ReleaseStep.ROLLBACK),
    ],
)
def test_failure_policy_and_backoff_limit_decide_the_step_after_a_failure(
    history, policy, limit, expected
):
    assert step(history, FAILED, policy, limit) is expected


@pytest.mark.parametrize(
    ("chosen", "error", "waits", "hooks_ran", "expected"),
    [
        ("", "context deadline exceeded", True, True, "reinstall"),
        ("", "port: Invalid value", False, False, "reinstall"),
        ("", "port: Invalid value", False, True, "retry"),
        ("reinstall", "Job Failed", False, True, "reinstall"),
        ("reinstall", "context deadline exceeded", False, True, "retry"),
        ("abort", "Job Failed", False, True, "abort"),
    ],
)
def test_after_a_hook_only_an_explicit_failure_policy_rolls_back(
    chosen, error, waits, hooks_ran, expected
):
    assert failure_policy_for(chosen, error, waits=waits, hooks_ran=hooks_ran) == expected
