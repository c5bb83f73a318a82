"""A DaemonSet or StatefulSet is deleted and created again, and restarts no pod. Time is virtual."""

import asyncio

import pytest

from support.apiserver.widgets import make, patch
from support.controllers.late_cluster import with_late_caches
from support.objects.workloads import template
from wherry.api.kinds import CONTROLLER_REVISION, DAEMON_SET, NODE, POD, STATEFUL_SET

SPEC = {"selector": {"matchLabels": {"app": "web"}}, "template": template("i")}
for_both_kinds = pytest.mark.parametrize("kind", [DAEMON_SET, STATEFUL_SET], ids=lambda k: k.kind)


async def add_node(w):
    await w.create(NODE, name="n1")
    await patch(w, "n1", NODE, spec={"taints": None})  # a new Node is tainted as not ready


async def only(w, kind):
    """Return the metadata of the one object of a kind, when the controller has had its time."""
    await asyncio.sleep(3)
    [found] = await w.objects(kind)
    return found["metadata"]


def owners(meta):
    return [ref["uid"] for ref in meta["ownerReferences"]]


@for_both_kinds
def test_orphaned_pods_keep_running_if_the_revision_cache_is_behind(kind):
    async def story(w, late):
        await add_node(w)
        await make(w, "web", kind, spec=SPEC)
        pod = await only(w, POD)
        revision = await only(w, CONTROLLER_REVISION)
        late.frozen.add(CONTROLLER_REVISION)
        await w.api.delete(kind, "web", "default")
        # The garbage collector does this for `--cascade=orphan`.
        await patch(w, pod["name"], POD, metadata={"ownerReferences": None})
        await patch(w, revision["name"], CONTROLLER_REVISION, metadata={"ownerReferences": None})
        successor = (await make(w, "web", kind, spec=SPEC))["metadata"]
        await asyncio.sleep(3)
        late.frozen.clear()
        for dependent, before in ((POD, pod), (CONTROLLER_REVISION, revision)):
            after = await only(w, dependent)
            assert (after["uid"], owners(after)) == (before["uid"], [successor["uid"]])
            assert "deletionTimestamp" not in after

    with_late_caches(story, kind.kind.lower())


@for_both_kinds
def test_revision_is_created_under_the_same_name_when_the_predecessors_is_collected(kind):
    async def story(w, _late):
        await add_node(w)
        await make(w, "web", kind, spec=SPEC)
        old_pod = await only(w, POD)
        revision = await only(w, CONTROLLER_REVISION)
        await w.api.delete(kind, "web", "default")
        await w.api.delete(POD, old_pod["name"], "default")
        successor = (await make(w, "web", kind, spec=SPEC))["metadata"]
        pod = await only(w, POD)
        assert owners(pod) == [successor["uid"]]
        assert await only(w, CONTROLLER_REVISION) == revision
        await w.api.delete(CONTROLLER_REVISION, revision["name"], "default")
        own = await only(w, CONTROLLER_REVISION)
        assert (own["name"], owners(own)) == (revision["name"], [successor["uid"]])
        assert await only(w, POD) == pod

    with_late_caches(story, kind.kind.lower())


@for_both_kinds
def test_predecessors_revision_of_another_template_is_a_collision(kind):
    async def story(w, _late):
        await add_node(w)
        await make(w, "web", kind, spec=SPEC)
        pod = await only(w, POD)
        revision = await only(w, CONTROLLER_REVISION)
        await w.api.delete(kind, "web", "default")
        await w.api.delete(POD, pod["name"], "default")
        await w.api.delete(CONTROLLER_REVISION, revision["name"], "default")
        await make(
            w,
            revision["name"],
            CONTROLLER_REVISION,
            metadata={"ownerReferences": revision["ownerReferences"]},
            data={"spec": {"template": template("other")}},
            revision=1,
        )
        await make(w, "web", kind, spec=SPEC)
        await asyncio.sleep(3)
        [successor] = await w.objects(kind)
        [new_pod] = await w.objects(POD)
        assert successor["status"]["collisionCount"] == 1
        assert new_pod["spec"]["containers"][0]["image"] == "i"

    with_late_caches(story, kind.kind.lower())
