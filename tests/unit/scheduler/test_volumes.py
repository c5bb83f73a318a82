"""What the volume plugins say about the nodes n1 (zone a) and n2 (zone b)."""

from typing import Any

import pytest

from support.objects.claims import (
    Manifest,
    claim,
    disk,
    fill,
    manifest,
    mounts,
    storage_class,
    volume,
)
from support.objects.scheduling import cluster, node, pod
from wherry.api import kinds
from wherry.api.objects.storage import BIND_COMPLETED, NO_PROVISIONER, SELECTED_NODE
from wherry.scheduler.core import Unschedulable, rejection_on, schedule
from wherry.scheduler.plugins.default import DEFAULT_PROFILE
from wherry.scheduler.plugins.node_volume_limits import TOO_MANY
from wherry.scheduler.plugins.volume_binding import (
    ELSEWHERE,
    NO_SPACE,
    NO_VOLUME,
    UNBOUND,
    VOLUME_GONE,
    VolumeBinding,
)
from wherry.scheduler.plugins.volume_zone import OTHER_ZONE
from wherry.scheduler.preemption import Preemption, preempt

ZONE = "topology.kubernetes.io/zone"
NODES = [node("n1", labels={ZONE: "a"}), node("n2", labels={ZONE: "b"})]
LATE = claim("c", storageClassName="late")
STATIC = storage_class(provisioner=NO_PROVISIONER)
IN_B = [{"matchLabelExpressions": [{"key": ZONE, "values": ["b"]}]}]
COUNTS = manifest(kinds.CSI_DRIVER, "disks.example.com", spec={"storageCapacity": True})
ONE_DISK = manifest(
    kinds.CSI_NODE,
    "n1",
    spec={"drivers": [{"name": "disks.example.com", "allocatable": {"count": 1}}]},
)
ATTACHED = manifest(
    kinds.VOLUME_ATTACHMENT, "a", spec={"nodeName": "n1", "source": {"persistentVolumeName": "x"}}
)


def bound(name: str = "c", to: str = "v", **spec: Any) -> Manifest:
    return claim(name, meta={"annotations": {BIND_COMPLETED: "yes"}}, volumeName=to, **spec)


def free(name: str, where: str, size: str = "1Gi", **spec: Any) -> Manifest:
    return volume(name, size, node=where, storageClassName="late", **spec)


def room(zone: str, **sizes: Any) -> Manifest:
    where = {"matchLabels": {ZONE: zone}}
    return manifest(
        kinds.CSI_STORAGE_CAPACITY, zone, storageClassName="late", nodeTopology=where, **sizes
    )


OTHER_DISK = volume("x", csi=disk("x"))
CASES = {
    "bound": ([bound(), volume("v", node="n1")], "", ELSEWHERE),
    "volume is gone": ([bound()], VOLUME_GONE, VOLUME_GONE),
    "only named": ([claim("c", volumeName="v"), volume("v")], UNBOUND, UNBOUND),
    "too small": ([LATE, STATIC, free("v", "n1", "1Mi"), free("w", "n2")], NO_VOLUME, ""),
    "reserved": (
        [LATE, storage_class(), free("v", "n1", claimRef={"namespace": "default", "name": "c"})],
        "",
        NO_VOLUME,
    ),
    "topology": ([LATE, storage_class(allowedTopologies=IN_B)], NO_VOLUME, ""),
    "selected": (
        [
            claim("c", storageClassName="late", meta={"annotations": {SELECTED_NODE: "n2"}}),
            storage_class(),
        ],
        NO_VOLUME,
        "",
    ),
    "capacity": (
        [
            LATE,
            storage_class(),
            COUNTS,
            room("a", capacity="1Gi"),
            room("b", capacity="9Gi", maximumVolumeSize="1Mi"),
        ],
        "",
        NO_SPACE,
    ),
    "zones": ([bound(), volume("v", meta={"labels": {ZONE: "b__c"}})], OTHER_ZONE, ""),
    "within the limit": ([LATE, storage_class(), ONE_DISK], "", ""),
    "limit, by a pod": (
        [LATE, storage_class(), ONE_DISK, bound("used", "x"), OTHER_DISK],
        TOO_MANY,
        "",
    ),
    "limit, not yet detached": (
        [LATE, storage_class(), ONE_DISK, ATTACHED, OTHER_DISK],
        TOO_MANY,
        "",
    ),
    "limit, the same disk": ([bound("c", "x"), ONE_DISK, ATTACHED, OTHER_DISK], "", ""),
}


@pytest.mark.parametrize(("objects", "n1", "n2"), CASES.values(), ids=list(CASES))
def test_volume_plugins_reject_nodes_with_the_expected_reasons(
    objects: list[Manifest], n1: str, n2: str
) -> None:
    cache = fill(cluster(NODES, {"n1": [pod("other", volumes=mounts("used"))]}), *objects)
    info = pod("p", volumes=mounts("c"))
    said = [rejection_on(each, info, cache, DEFAULT_PROFILE) for each in cache.nodes]
    assert [no.reasons[0] if no else "" for no in said] == [n1, n2]


def test_a_fenced_pvc_gets_a_reserved_volume_and_no_free_one() -> None:
    reserved = free("w", "n2", claimRef={"namespace": "default", "name": "c"})
    for volumes, expected in (([free("v", "n1")], []), ([free("v", "n1"), reserved], ["n2"])):
        cache = fill(cluster(NODES), STATIC, LATE, *volumes)
        cache.set_namespace("default", {"wherry.io/fenced": "true"})
        info = pod("p", volumes=mounts("c"))
        fitting = [n for n in cache.nodes if not rejection_on(n, info, cache, DEFAULT_PROFILE)]
        assert [each.name for each in fitting] == expected


def test_pv_is_reserved_for_only_one_pvc() -> None:
    cache = fill(cluster(NODES), STATIC, LATE, claim("d", storageClassName="late"), free("v", "n1"))

    def fits(*claims: str) -> bool:
        return not rejection_on(
            cache.nodes[0], pod("q", volumes=mounts(*claims)), cache, DEFAULT_PROFILE
        )

    assert not fits("c", "d")
    first = pod("p", volumes=mounts("c"))
    VolumeBinding().reserve(first, NODES[0], cache)
    assert (fits("c"), fits("d")) == (True, False)
    cache.claimable.forget(first.uid)
    assert fits("d")


def test_the_user_of_a_read_write_once_pod_claim_can_be_preempted() -> None:
    holder = pod("holder", volumes=mounts("c"))
    urgent = pod("p", volumes=mounts("c"), priority=9)
    cache = cluster(NODES, {"n1": [pod("a")], "n2": [pod("b"), holder]})
    fill(cache, bound(accessModes=["ReadWriteOncePod"]), volume("v"))
    no = schedule(urgent, cache, DEFAULT_PROFILE)
    assert isinstance(no, Unschedulable)
    assert preempt(urgent, cache, DEFAULT_PROFILE, no.rejections, ()) == Preemption("n2", (holder,))
