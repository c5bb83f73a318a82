"""Controllers and scheduler delete nothing on the word of a cache that is behind.

Time is virtual.
"""

import asyncio
import base64
from random import Random
from typing import Any

import orjson
import pytest

from support.apiserver.registry_world import World
from support.apiserver.widgets import CRD, V1, define, make, patch
from support.controllers.late_cluster import LateApi, with_late_caches
from support.objects.workloads import template
from wherry.api import kinds
from wherry.api.kinds import Kind
from wherry.api.objects.csi import attachment_name
from wherry.api.objects.storage import CSISource
from wherry.api.times import format_time
from wherry.scheduler.component import Scheduler, SchedulerConfig

POD_SPEC = {"containers": [{"name": "c", "image": "i"}]}
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
WORKLOAD = {"selector": {"matchLabels": {"app": "web"}}, "template": template("i")}


async def left(w: World, kind: Kind, namespace: str = "default", after_s: float = 3) -> list[str]:
    """Return the objects that are not being deleted a while later."""
    await asyncio.sleep(after_s)
    found = [each["metadata"] for each in await w.objects(kind, namespace)]
    return [meta["name"] for meta in found if "deletionTimestamp" not in meta]


def owned_by(owner: Any) -> dict[str, Any]:
    ref = {key: (owner | owner["metadata"])[key] for key in ("apiVersion", "kind", "name", "uid")}
    return {"ownerReferences": [ref]}


async def finalize(w: World, name: str) -> None:
    """Let a terminating namespace go, as a former leader's last request or an administrator
    does.
    """
    namespace = await w.get(kinds.NAMESPACE, name) | {"spec": {"finalizers": []}}
    await w.api.update(kinds.NAMESPACE, name, orjson.dumps(namespace), subresource="finalize")


@pytest.mark.parametrize(
    "moment", [("list", kinds.POD), ("list", kinds.SECRET), ("delete", kinds.SECRET)], ids=str
)
def test_recreated_namespace_keeps_its_content(moment: tuple[str, Kind]) -> None:
    async def story(w: World, late: LateApi) -> None:
        async def successor() -> None:
            await w.api.delete(kinds.SECRET, "data", "shop")
            await finalize(w, "shop")
            await w.create(kinds.NAMESPACE, name="shop")
            await w.create(kinds.SECRET, "shop", name="data")

        await w.create(kinds.NAMESPACE, name="shop")
        await w.create(kinds.SECRET, "shop", name="data")
        late.before[moment] = successor
        await w.api.delete(kinds.NAMESPACE, "shop")
        assert await left(w, kinds.SECRET, "shop") == ["data"]
        assert not late.before

    with_late_caches(story, "namespace")


def test_endpoints_that_a_user_wrote_outlive_their_service() -> None:
    async def story(w: World, _late: LateApi) -> None:
        await make(w, "db", kinds.SERVICE, spec={"ports": [{"port": 80}]})
        await make(w, "db", kinds.ENDPOINTS)
        await w.api.delete(kinds.SERVICE, "db", "default")
        assert "db" in await left(w, kinds.ENDPOINTS)

    with_late_caches(story, "endpoint")


def test_dependents_stay_when_the_crd_finalizer_is_removed() -> None:
    async def story(w: World, _late: LateApi) -> None:
        await define(w)
        owner = await make(w, metadata={"finalizers": ["example.test/backup"]})
        await make(w, "b", kinds.SECRET, metadata=owned_by(owner))
        await w.api.delete(CRD, V1.qualified)
        await asyncio.sleep(1)
        await patch(w, V1.qualified, CRD, metadata={"finalizers": None})
        assert await left(w, kinds.SECRET, after_s=60) == ["b"]
        await define(w)
        assert await left(w, kinds.SECRET) == ["b"]
        await patch(w, metadata={"finalizers": None})
        assert await left(w, kinds.SECRET) == []

    with_late_caches(story, "garbagecollector")


def test_dependents_are_collected_if_crd_deletion_is_seen_before_the_owners() -> None:
    async def story(w: World, late: LateApi) -> None:
        await define(w)
        await make(w, "b", kinds.SECRET, metadata=owned_by(await make(w)))
        await asyncio.sleep(1)
        late.frozen.add(V1)
        await w.api.delete(CRD, V1.qualified)
        await asyncio.sleep(5)
        late.frozen.clear()
        assert await left(w, kinds.SECRET) == []

    with_late_caches(story, "garbagecollector")


def test_dependents_are_collected_even_if_the_owner_was_never_cached() -> None:
    async def story(w: World, late: LateApi) -> None:
        await define(w)
        await asyncio.sleep(1)
        late.frozen.add(V1)
        await make(w, "b", kinds.SECRET, metadata=owned_by(owner := await make(w)))
        assert await left(w, kinds.SECRET) == ["b"]
        await w.api.delete(V1, owner["metadata"]["name"], "default")
        assert await left(w, kinds.SECRET, after_s=60) == []

    with_late_caches(story, "garbagecollector")


def test_dependents_of_a_kind_that_was_just_defined_are_orphaned_too() -> None:
    async def story(w: World, late: LateApi) -> None:
        late.frozen.add(CRD)
        await define(w)
        await make(w, metadata=owned_by(await make(w, "owner", kinds.SECRET)))
        await w.api.delete(kinds.SECRET, "owner", "default", propagation="Orphan")
        await asyncio.sleep(3)
        late.frozen.clear()
        assert await left(w, V1) == ["a"]
        assert not await w.objects(kinds.SECRET)

    with_late_caches(story, "garbagecollector")


def test_pvcs_orphaned_by_a_stateful_set_are_not_readopted() -> None:
    async def story(w: World, late: LateApi) -> None:
        spec = WORKLOAD | {
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": CLAIM}],
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
        }
        await make(w, "db", kinds.STATEFUL_SET, spec=spec)
        assert await left(w, kinds.PERSISTENT_VOLUME_CLAIM) == ["data-db-0"]
        late.frozen.add(kinds.STATEFUL_SET)
        await w.api.delete(kinds.STATEFUL_SET, "db", "default", propagation="Orphan")
        orphaned = {"ownerReferences": None}
        await patch(w, "data-db-0", kinds.PERSISTENT_VOLUME_CLAIM, metadata=orphaned)
        await patch(w, "db-0", kinds.POD, metadata={"labels": {"wake": "up"}})
        await asyncio.sleep(3)
        [claim] = await w.objects(kinds.PERSISTENT_VOLUME_CLAIM)
        assert "ownerReferences" not in claim["metadata"]

    with_late_caches(story, "statefulset")


@pytest.mark.parametrize("kind", [kinds.REPLICA_SET, kinds.STATEFUL_SET], ids=lambda k: k.kind)
def test_pods_are_kept_when_a_scale_down_was_reverted(kind: Kind) -> None:
    async def story(w: World, late: LateApi) -> None:
        await make(w, "web", kind, spec=WORKLOAD)
        await asyncio.sleep(1)
        [before] = await w.objects(kinds.POD)
        await patch(w, "web", kind, spec={"replicas": 0})
        await asyncio.sleep(0.005)  # the event is on its way
        await patch(w, "web", kind, spec={"replicas": 1})
        await asyncio.sleep(3)
        assert await w.objects(kinds.POD) == [before]

    with_late_caches(story, kind.kind.lower())


def test_pods_stay_on_a_node_whose_taint_was_removed() -> None:
    async def story(w: World, late: LateApi) -> None:
        taint = {"key": "repair", "effect": "NoExecute"}
        toleration = taint | {"operator": "Exists", "tolerationSeconds": 10}
        await w.create(kinds.NODE, name="n1", spec={"taints": [taint]})
        await make(
            w, "p", kinds.POD, spec=POD_SPEC | {"nodeName": "n1", "tolerations": [toleration]}
        )
        await asyncio.sleep(1)
        late.frozen.add(kinds.NODE)
        await patch(w, "n1", kinds.NODE, spec={"taints": None})
        assert await left(w, kinds.POD, after_s=20) == ["p"]

    with_late_caches(story, "taint-eviction-controller")


def test_no_pod_is_removed_by_force_from_a_node_that_is_back_in_service() -> None:
    async def story(w: World, late: LateApi) -> None:
        taint = {"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}
        await w.create(kinds.NODE, name="n1", spec={"taints": [taint]})
        await make(w, "p", kinds.POD, spec=POD_SPEC | {"nodeName": "n1"})
        await asyncio.sleep(1)
        late.frozen.add(kinds.NODE)
        await patch(w, "n1", kinds.NODE, spec={"taints": None})
        await w.api.delete(kinds.POD, "p", "default")
        await asyncio.sleep(45)
        assert len(await w.objects(kinds.POD)) == 1

    with_late_caches(story, "podgc")


def test_bootstrap_token_with_extended_expiration_is_not_deleted() -> None:
    async def story(w: World, late: LateApi) -> None:
        def expiring(in_s: float) -> dict[str, str]:
            date = format_time(w.clock.now() + in_s)
            return {"expiration": base64.b64encode(date.encode()).decode()}

        await w.create(kinds.NAMESPACE, name="kube-system")
        token = {"type": "bootstrap.kubernetes.io/token", "data": expiring(10)}
        await w.create(kinds.SECRET, "kube-system", name="t", **token)
        await asyncio.sleep(1)
        late.frozen.add(kinds.SECRET)
        await w.api.patch(kinds.SECRET, "t", orjson.dumps({"data": expiring(900)}), "kube-system")
        assert await left(w, kinds.SECRET, "kube-system", after_s=20) == ["t"]

    with_late_caches(story, "tokencleaner")


def test_endpoints_stay_when_their_service_is_made_again() -> None:
    async def story(w: World, _late: LateApi) -> None:
        spec = {"ports": [{"port": 80}]}
        await make(w, "web", kinds.SERVICE, spec=spec | {"selector": {"app": "web"}})
        assert await left(w, kinds.ENDPOINTS) == ["web"]
        await w.api.delete(kinds.SERVICE, "web", "default")
        await asyncio.sleep(0.005)  # the event is on its way
        await make(w, "web", kinds.SERVICE, spec=spec)
        assert await left(w, kinds.ENDPOINTS) == ["web"]

    with_late_caches(story, "endpoint")


def test_a_volume_stays_attached_to_a_node_that_has_begun_to_use_it() -> None:
    async def story(w: World, late: LateApi) -> None:
        await w.create(kinds.NODE, name="n1")
        await asyncio.sleep(1)
        late.frozen.add(kinds.NODE)
        await patch(
            w, "n1", kinds.NODE, "status", status={"volumesInUse": ["kubernetes.io/csi/d^h"]}
        )
        csi = {"driver": "d", "volumeHandle": "h"}
        volume = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "csi": csi}
        await w.create(kinds.PERSISTENT_VOLUME, name="v", spec=volume)
        name = attachment_name(CSISource(driver="d", volume_handle="h"), "n1")
        spec = {"attacher": "d", "nodeName": "n1", "source": {"persistentVolumeName": "v"}}
        await w.create(kinds.VOLUME_ATTACHMENT, name=name, spec=spec)
        assert await left(w, kinds.VOLUME_ATTACHMENT, "") == [name]

    with_late_caches(story, "attachdetach")


def test_deleted_pod_does_not_preempt() -> None:
    async def story(w: World, late: LateApi) -> None:
        await w.create(kinds.NAMESPACE, name="kube-system")
        await w.create(kinds.PRIORITY_CLASS, name="high", value=9)
        await w.create(kinds.NODE, name="n1")
        await patch(w, "n1", kinds.NODE, spec={"taints": None})
        await patch(w, "n1", kinds.NODE, "status", status={"allocatable": {"pods": "1"}})
        await make(w, "victim", kinds.POD, spec=POD_SPEC | {"nodeName": "n1"})
        scheduler = Scheduler(SchedulerConfig("s"), late, clock=w.clock, rng=Random(1))
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(scheduler.run())
            await asyncio.sleep(5)
            await make(w, "urgent", kinds.POD, spec=POD_SPEC | {"priorityClassName": "high"})
            await asyncio.sleep(0.005)  # the event is on its way
            await w.api.delete(kinds.POD, "urgent", "default")
            assert await left(w, kinds.POD) == ["victim"]
            running.cancel()

    with_late_caches(story, "podgc")
