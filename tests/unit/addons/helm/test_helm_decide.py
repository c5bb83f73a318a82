"""The next step for each history of a release."""

import pytest
from msgspec.structs import replace

from wherry.addons.helm.decide import Step, Wanted, decide, policy_after
from wherry.addons.helm.release import Revision
from wherry.addons.helm.views import Status
from wherry.api.times import format_time

NOW = 1_000_000.0
FAILED = Status(failures=1, attempted_revision=2)
LATER = format_time(NOW + 5)


def step(history, status, policy="reinstall", limit=None, age_s=0):
    """`history` is "STATUS:DIGEST ..."; the wanted digest is "new"."""
    rows = (word.split(":") for word in history.split())
    revisions = [Revision(n, s, d, changed_s=NOW - age_s) for n, (s, d) in enumerate(rows, 1)]
    wanted = Wanted(digest="new", failure_policy=policy, back_off_limit=limit, timeout_s=300)
    return decide(wanted, revisions, status, NOW)


@pytest.mark.parametrize(
    ("history", "status", "expected"),
    [
        ("", Status(), Step.INSTALL),
        ("deployed:new", Status(), Step.DONE),
        ("deployed:new", FAILED, Step.DONE),
        ("deployed:", Status(), Step.UPGRADE),
        ("superseded:old uninstalled:new", Status(), Step.INSTALL),
        # Killed, unlocked, repeated.
        ("pending-install:new", Status(attempted_revision=1), Step.UNLOCK),
        ("failed:new", Status(attempted_revision=1), Step.INSTALL),
        ("deployed:old pending-upgrade:new", Status(attempted_revision=2), Step.UNLOCK),
        ("deployed:old failed:new", Status(attempted_revision=2), Step.UPGRADE),
        ("superseded:old failed:new", Status(attempted_revision=2), Step.UPGRADE),
        ("deployed:new pending-upgrade:new", Status(attempted_revision=1), Step.WAIT_FOR_OTHER),
        # Failed.
        ("failed:new failed:new", FAILED, Step.INSTALL),
        ("", replace(FAILED, retry_after=LATER), Step.BACK_OFF),
        ("deployed:old failed:new", replace(FAILED, retry_after=LATER), Step.ROLLBACK),
        ("superseded:old failed:new deployed:old", replace(FAILED, rollbacks=2), Step.UPGRADE),
        ("superseded:old failed:new deployed:old", replace(FAILED, rollbacks=3), Step.GIVE_UP),
        # An interrupted attempt is repeated, also after one that has failed.
        ("deployed:old failed:new", FAILED, Step.UPGRADE),
        # A rollback that fails before it has made a revision is not repeated at once.
        (
            "deployed:old failed:new",
            Status(failures=2, attempted_revision=3, retry_after=LATER),
            Step.BACK_OFF,
        ),
    ],
)
def test_the_next_step(history, status, expected):
    assert step(history, status) is expected


@pytest.mark.parametrize(
    "status", ["pending-upgrade", "pending-rollback", "uninstalling", "unknown"]
)
def test_the_lock_of_another_helm_ends_with_the_timeout(status):
    assert step(f"{status}:", Status(), age_s=299) is Step.WAIT_FOR_OTHER
    assert step(f"{status}:", Status(), age_s=300) is Step.UNLOCK


@pytest.mark.parametrize(
    ("history", "policy", "limit", "expected"),
    [
        ("deployed:old failed:new", "abort", None, Step.GIVE_UP),
        ("deployed:old failed:new", "retry", None, Step.UPGRADE),
        ("deployed:old failed:new", "retry", 0, Step.GIVE_UP),
        ("failed:new", "reinstall", 1, Step.INSTALL),
        ("failed:new", "reinstall", 0, Step.GIVE_UP),
        ("deployed:old failed:new failed:old", "reinstall", 0, Step.ROLLBACK),
    ],
)
def test_policy_and_limit(history, policy, limit, expected):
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
def test_only_the_owner_rolls_back_after_a_hook(chosen, error, waits, hooks_ran, expected):
    assert policy_after(chosen, error, waits=waits, hooks_ran=hooks_ran) == expected
