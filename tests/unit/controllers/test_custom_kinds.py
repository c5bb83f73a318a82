"""Controllers learn of a custom kind while they run, within a virtual second."""

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

import pytest

from support.apiserver.registry_world import World, in_world
from support.apiserver.widgets import CRD, SCALE, V1, V2, define, make, patch, version
from wherry.api import kinds
from wherry.api.errors import ForbiddenError
from wherry.controllers.component import ControllerManager
from wherry.controllers.config import ControllerManagerConfig


def controlled(controller: str, story: Callable[[World], Awaitable[None]]) -> None:
    async def main(w: World) -> None:
        config = ControllerManagerConfig(
            identity="test", leader_elect=False, controllers=(controller,)
        )
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(
                ControllerManager(config, w.api, clock=w.clock, rng=Random(1)).run()
            )
            await asyncio.sleep(1)
            await story(w)
            running.cancel()

    in_world(main)


def owned_by(owner: Any) -> dict[str, Any]:
    ref = {key: (owner | owner["metadata"])[key] for key in ("apiVersion", "kind", "name", "uid")}
    return {"ownerReferences": [ref | {"controller": True, "blockOwnerDeletion": True}]}


async def left(w: World, kind: kinds.Kind) -> list[str]:
    await asyncio.sleep(1)
    return [each["metadata"]["name"] for each in await w.objects(kind)]


@pytest.mark.parametrize(
    ("propagation", "stay"), [("Background", []), ("Foreground", []), ("Orphan", ["c"])]
)
def test_garbage_collection_handles_custom_resource_owners_and_dependents(
    propagation: str, stay: list[str]
) -> None:
    async def story(w: World) -> None:
        await define(w)
        between = await make(w, "b", kinds.SECRET, metadata=owned_by(await make(w, "a")))
        await make(w, "c", metadata=owned_by(between))
        await define(w, version(served=False, storage=False), version(name="v2", storage=True))
        assert await left(w, V2) == ["a", "c"]
        await w.api.delete(V2, "a", "default", propagation=propagation)
        assert await left(w, V2) == stay

    controlled("garbagecollector", story)


def test_dependents_are_collected_when_the_crd_is_deleted_not_when_unserved() -> None:
    async def story(w: World) -> None:
        await define(w)
        await make(w, "b", kinds.SECRET, metadata=owned_by(await make(w)))
        await define(w, version(served=False))
        assert await left(w, kinds.SECRET) == ["b"]
        await define(w)
        await w.api.delete(CRD, V1.qualified)
        assert await left(w, kinds.SECRET) == []

    controlled("garbagecollector", story)


def test_owner_counts_as_absent_only_if_the_server_knows_its_kind() -> None:
    async def story(w: World) -> None:
        ghost = {
            "apiVersion": V1.api_version,
            "kind": V1.kind,
            "metadata": {"name": "x", "uid": "1"},
        }
        await make(w, "early", kinds.SECRET, metadata=owned_by(ghost))
        assert await left(w, kinds.SECRET) == ["early"]
        await define(w)
        assert await left(w, kinds.SECRET) == []
        # As on a server that lags.
        w.registry.catalogue.remove(w.registry.catalogue.resource_for(V1))
        ghost["metadata"] = {"name": "y", "uid": "2"}
        await make(w, "late", kinds.SECRET, metadata=owned_by(ghost))
        assert await left(w, kinds.SECRET) == ["late"]

    controlled("garbagecollector", story)


def test_namespace_deletion_waits_for_its_custom_resources() -> None:
    async def story(w: World) -> None:
        await define(w)
        await w.create(kinds.NAMESPACE, name="shop")
        await make(w, metadata={"namespace": "shop", "finalizers": ["example.test/held"]})
        await w.api.delete(kinds.NAMESPACE, "shop")
        assert await left(w, kinds.NAMESPACE) == ["default", "shop"]
        await w.api.patch(V1, "a", b'{"metadata":{"finalizers":null}}', "shop")
        assert await left(w, kinds.NAMESPACE) == ["default"]
        assert await left(w, V1) == []

    controlled("namespace", story)


def test_a_quota_counts_a_kind_that_is_defined_later() -> None:
    async def story(w: World) -> None:
        await make(w, "q", kinds.RESOURCE_QUOTA, spec={"hard": {f"count/{V1.qualified}": "1"}})
        await asyncio.sleep(1)
        await define(w)
        await make(w, "a")
        with pytest.raises(ForbiddenError, match="exceeded quota"):
            await make(w, "b")
        await w.api.delete(V1, "a", "default")
        assert await left(w, V1) == []
        await make(w, "b")

    controlled("resourcequota", story)


def test_pdb_uses_the_scale_subresource_of_a_custom_resource() -> None:
    async def story(w: World) -> None:
        await define(w, version(subresources={"scale": SCALE}))
        spec = {"containers": [{"name": "c", "image": "i"}]}
        await make(w, "p", kinds.POD, metadata=owned_by(await make(w)), spec=spec)
        await make(w, "b", kinds.POD_DISRUPTION_BUDGET, spec={"maxUnavailable": 1, "selector": {}})
        for size in (3, 5):
            await patch(w, spec={"size": size})
            await asyncio.sleep(1)
            budget = await w.get(kinds.POD_DISRUPTION_BUDGET, "b", "default")
            assert budget["status"]["expectedPods"] == size

    controlled("disruption", story)


@pytest.mark.parametrize(
    ("subresources", "why"),
    [({}, "does not implement the scale subresource"), ({"scale": SCALE}, '"gone" not found')],
)
def test_pdb_says_why_a_custom_resource_has_no_scale(subresources, why) -> None:
    async def story(w: World) -> None:
        await define(w, version(subresources=subresources))
        metadata = owned_by(await make(w))
        if subresources:
            metadata["ownerReferences"][0]["name"] = "gone"
        spec = {"containers": [{"name": "c", "image": "i"}]}
        await make(w, "p", kinds.POD, metadata=metadata, spec=spec)
        await make(w, "b", kinds.POD_DISRUPTION_BUDGET, spec={"maxUnavailable": 1, "selector": {}})
        await asyncio.sleep(1)
        budget = await w.get(kinds.POD_DISRUPTION_BUDGET, "b", "default")
        assert budget["status"]["conditions"][0]["message"] == f"{V1.qualified} {why}"

    controlled("disruption", story)


def test_hpa_scales_a_custom_resource_and_reports_an_invalid_selector() -> None:
    async def story(w: World) -> None:
        await define(w, version(subresources={"scale": SCALE}))
        await make(w, spec={"size": 9}, status={"selector": "a b"})
        ref = {"apiVersion": V1.api_version, "kind": V1.kind, "name": "a"}
        kind = kinds.HORIZONTAL_POD_AUTOSCALER
        await make(w, "h", kind, spec={"scaleTargetRef": ref, "maxReplicas": 4})
        await asyncio.sleep(40)
        assert (await w.get(V1, "a", "default"))["spec"] == {"size": 4}
        conditions = (await w.get(kind, "h", "default"))["status"]["conditions"]
        assert "InvalidSelector" in [each["reason"] for each in conditions]

    controlled("horizontalpodautoscaling", story)
