"""No write leaves an Event that never expires, or an address that no Service has."""

import asyncio
import random
from contextlib import suppress
from typing import Any

import pytest

from support.apiserver.registry_world import World, in_world
from wherry.api import kinds
from wherry.apiserver.registry.registry import Registry
from wherry.apiserver.verbs import ApiRequest, DeleteOptions
from wherry.client.api import PatchType
from wherry.kinds.catalogue import BUILT_IN
from wherry.store.kv import DeleteRange, KeyValue, Put, Range, prefix_end

EVENTS = b"/registry/events/"
RANGES = b"/registry/ranges/"
HOUR_S = 3600


async def stored(w: World, prefix: bytes) -> list[KeyValue]:
    return list((await w.store.range(Range(prefix, prefix_end(prefix)))).kvs)


async def create_event(w: World, name: str, *finalizers: str) -> None:
    involved = {"kind": "Pod", "namespace": "default", "name": "p"}
    metadata = {"name": name, "finalizers": list(finalizers)}
    await w.create(kinds.EVENT, "default", metadata=metadata, involvedObject=involved)


async def create_service(w: World, name: str, *finalizers: str) -> None:
    metadata = {"name": name, "finalizers": list(finalizers)}
    spec = {"type": "NodePort", "ports": [{"port": 80}]}
    await w.create(kinds.SERVICE, "default", metadata=metadata, spec=spec)


async def patch(w: World, kind: kinds.Kind, body: dict[str, Any], subresource: str = "") -> None:
    request = ApiRequest("patch", BUILT_IN[kind], "default", "a", subresource=subresource)
    await w.registry.patch(request, body, PatchType.MERGE)


async def delete(w: World, kind: kinds.Kind) -> None:
    await w.registry.delete(ApiRequest("delete", BUILT_IN[kind], "default", "a"), DeleteOptions())


async def start_another_server(w: World) -> None:
    registry = Registry(w.store, clock=w.clock, rng=random.Random(2))
    with suppress(TimeoutError):
        async with asyncio.timeout(10):
            await registry.run()


@pytest.mark.parametrize("verb", ["patch", "delete"])
def test_event_expires_an_hour_after_its_last_write(verb: str) -> None:
    async def run(w: World) -> None:
        await create_event(w, "a", "example.com/keep")
        await asyncio.sleep(HOUR_S / 2)
        await (patch(w, kinds.EVENT, {"count": 2}) if verb == "patch" else delete(w, kinds.EVENT))
        await asyncio.sleep(HOUR_S - 1)
        assert await w.objects(kinds.EVENT)
        await asyncio.sleep(HOUR_S / 2)
        assert not await w.objects(kinds.EVENT)

    in_world(run)


def test_event_is_created_although_the_shared_lease_is_gone() -> None:
    async def run(w: World) -> None:
        await create_event(w, "a")
        await w.store.lease_revoke((await stored(w, EVENTS))[0].lease)
        await create_event(w, "b")
        assert [bool(kv.lease) for kv in await stored(w, EVENTS)] == [True]

    in_world(run)


@pytest.mark.parametrize("subresource", ["", "status"])
def test_service_frees_its_addresses_with_its_last_finalizer(subresource: str) -> None:
    async def run(w: World) -> None:
        await create_service(w, "a", "example.com/keep")
        await delete(w, kinds.SERVICE)
        assert len(await stored(w, RANGES)) == 2
        await patch(w, kinds.SERVICE, {"metadata": {"finalizers": None}}, subresource)
        assert not await w.objects(kinds.SERVICE)
        assert await stored(w, RANGES) == []

    in_world(run)


def test_starting_server_frees_only_addresses_that_no_service_has() -> None:
    async def run(w: World) -> None:
        for name in ("gone", "made-again"):
            await create_service(w, name)
            key = BUILT_IN[kinds.SERVICE].storage_key("default", name)
            await w.store.txn([], [DeleteRange(key)])
        leaked = await stored(w, RANGES)
        await create_service(w, "made-again")
        await create_service(w, "unreadable")
        unreadable = BUILT_IN[kinds.SERVICE].storage_key("default", "unreadable")
        await w.store.txn([], [Put(unreadable, b"k8s")])
        held = [kv for kv in await stored(w, RANGES) if kv not in leaked]
        await start_another_server(w)
        assert len(held) == 4
        assert await stored(w, RANGES) == held

    in_world(run)


def test_starting_server_lets_events_without_a_lease_expire() -> None:
    async def run(w: World) -> None:
        for name in ("old", "young"):
            await asyncio.sleep(2 * HOUR_S)
            await create_event(w, name)
            await w.store.txn([], [Put(kv.key, kv.value) for kv in await stored(w, EVENTS)])
        await start_another_server(w)
        assert [event["metadata"]["name"] for event in await w.objects(kinds.EVENT)] == ["young"]
        await asyncio.sleep(2 * HOUR_S)
        assert not await w.objects(kinds.EVENT)

    in_world(run)
