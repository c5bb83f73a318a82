"""A fenced namespace gets a ResourceQuota and a LimitRange, and loses them with its fence."""

import pytest

from support.controllers.one_pass import reconcile, summary
from support.objects.claims import manifest
from wherry.api import kinds as k
from wherry.api.objects import fence
from wherry.controllers.policy.fenced_namespace_quota import FenceController

LABELLED = {"labels": {fence.LABEL: "true"}}
FENCED = manifest(k.NAMESPACE, "default", LABELLED)
OPEN = manifest(k.NAMESPACE, "default")
QUOTA = manifest(k.RESOURCE_QUOTA, fence.LIMITS, LABELLED)


@pytest.mark.parametrize(
    ("cached", "live", "actions"),
    [
        ([], None, set()),
        ([FENCED], FENCED, {"create ResourceQuota", "create LimitRange"}),
        ([FENCED, QUOTA], OPEN, {"create LimitRange"}),
        (
            [manifest(k.NAMESPACE, "default", LABELLED | {"deletionTimestamp": "now"})],
            FENCED,
            set(),
        ),
        ([OPEN], OPEN, set()),
        ([OPEN, QUOTA], OPEN, {"delete ResourceQuota"}),
        ([OPEN, QUOTA], FENCED, set()),
        ([OPEN, QUOTA], None, set()),
        ([OPEN, manifest(k.RESOURCE_QUOTA, fence.LIMITS)], OPEN, set()),
    ],
)
def test_limits_follow_the_fence_and_are_deleted_only_after_a_live_read(cached, live, actions):
    assert set(summary(reconcile(FenceController(), "default", *cached, live=[live]))) == actions
    assert not reconcile(FenceController(), "default", *cached, live=[live], current=False).actions
