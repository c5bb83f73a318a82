"""The time from sending a pod's readiness to the watch event of its EndpointSlice.

One Service selects all pods. Its older Endpoints object is kept up to date too.
The floor is the time until the API server has answered that write.
"""

import asyncio
import os
import time

import orjson
from _api_load import pod
from _api_server import Servers

from wherry.api.kinds import ENDPOINT_SLICE, POD, SERVICE
from wherry.client.api import Api, EventType

ENDPOINTS = 1000
APART_S = 0.5
LONGEST_S = 600.0


async def _set_ready(api: Api, number: int, *, ready: bool) -> None:
    status = {
        "podIP": f"10.244.{number // 250}.{number % 250 + 1}",
        "conditions": [{"type": "Ready", "status": str(ready)}],
    }
    body = orjson.dumps({"status": status})
    await api.patch(POD, f"pod-{number}", body, "default", subresource="status")


async def _measure(api: Api, changes: int) -> list[tuple[float, float]]:
    for number in range(ENDPOINTS):
        await api.create(POD, orjson.dumps(pod(number)), "default")
        await _set_ready(api, number, ready=True)
    spec = {"selector": {"app": "bench"}, "ports": [{"port": 80}]}
    revision = (await api.list(ENDPOINT_SLICE, "default")).revision
    await api.create(SERVICE, orjson.dumps({"metadata": {"name": "all"}, "spec": spec}), "default")
    labels = "kubernetes.io/service-name=all"
    batches = api.watch(ENDPOINT_SLICE, "default", labels=labels, revision=revision)
    ready: dict[str, bool] = {}

    async def until_ready(count: int) -> None:
        while sum(ready.values()) != count:
            for event in await anext(batches):
                if event.type is not EventType.BOOKMARK:
                    for endpoint in orjson.loads(event.object)["endpoints"] or ():
                        ready[endpoint["targetRef"]["name"]] = endpoint["conditions"]["ready"]

    await until_ready(ENDPOINTS)
    delays = []
    for number in range(changes):
        await asyncio.sleep(APART_S)
        began = time.perf_counter()
        await _set_ready(api, number, ready=False)
        written_s = time.perf_counter() - began
        await until_ready(ENDPOINTS - number - 1)
        delays.append((time.perf_counter() - began, written_s))
    return delays


def delays_s(changes: int) -> list[tuple[float, float]]:
    """Return the delay of each change, and the time of its write."""
    servers = Servers(set(sorted(os.sched_getaffinity(0))[:2]))

    async def connected() -> list[tuple[float, float]]:
        api = servers.api()
        try:
            return await asyncio.wait_for(_measure(api, changes), LONGEST_S)
        finally:
            await api.close()

    try:
        servers.start()
        servers.lead("controller-manager")
        return asyncio.run(connected())
    finally:
        servers.stop()
