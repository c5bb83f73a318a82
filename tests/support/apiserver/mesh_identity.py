"""A registry with the mesh's manifests and its controllers of identity, in virtual time."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import orjson
import yaml

from support.apiserver.registry_world import World
from wherry.addons.mesh.identity.controllers import run_identity_controllers
from wherry.api import kinds
from wherry.apiserver.verbs import ApiRequest, User
from wherry.kinds.catalogue import BUILT_IN
from wherry.machine.addons import installed_addons

ENABLED = {"name": "shop", "labels": {"istio-injection": "enabled"}}


async def _no() -> bool:
    return False


async def prepare(w: World) -> None:
    """Create node n1, the namespace `shop` with injection, and the objects of injection."""
    await w.create(kinds.NODE, name="n1")
    await w.create(kinds.NAMESPACE, name="kube-system")
    await w.create(kinds.NAMESPACE, metadata=dict(ENABLED))
    text = (installed_addons()["mesh"] / "manifests/injection.yaml").read_text()
    for obj in yaml.safe_load_all(text.replace("$image", "envoy")):
        row = w.registry.catalogue.find_by_api_kind(obj["apiVersion"], obj["kind"])
        await w.api.create(row.kind, orjson.dumps(obj), obj["metadata"].get("namespace", ""))


@asynccontextmanager
async def running(*runs: Awaitable[None]) -> AsyncIterator[None]:
    """Run components during the block, which begins when they have settled."""
    tasks = [asyncio.ensure_future(run) for run in runs]
    try:
        await asyncio.sleep(2)
        yield
    finally:
        for task in tasks:
            task.cancel()
        ends = await asyncio.gather(*tasks, return_exceptions=True)
    assert all(isinstance(end, asyncio.CancelledError) for end in ends), ends


def leader(w: World, stands_back: Callable[[], Awaitable[bool]] = _no) -> Awaitable[None]:
    return run_identity_controllers(w.api, w.clock, Random(1), stands_back)


async def create_pod(
    w: World, namespace: str = "shop", meta: Any = None, **spec: Any
) -> tuple[dict[str, Any], list[str]]:
    """Create a pod on n1; return it, and the API server's warnings."""
    request = ApiRequest("create", BUILT_IN[kinds.POD], namespace, user=User("ann"))
    spec = {"nodeName": "n1", "containers": [{"name": "app", "image": "i"}], **spec}
    body = {"metadata": {"generateName": "p-", **(meta or {})}, "spec": spec}
    return orjson.loads((await w.registry.create(request, body)).object), request.warnings


async def reasons(w: World, namespace: str) -> list[str]:
    """The reasons of a namespace's Events."""
    return [event["reason"] for event in await w.objects(kinds.EVENT, namespace)]
