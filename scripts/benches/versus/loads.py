"""The loads. Both masters run throughout, and get each load one after the other.

A cost is the CPU time of all of a master's processes, from the first request until the work that
it defers is done, less what it uses when idle. It is the mean and not the cheapest of several
rounds, which would leave out garbage collection.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from statistics import quantiles
from typing import Any

import orjson
from _api_load import CONFIG_MAPS, PODS, config_map, pod
from _backlog import NODES, node
from versus.client import (
    JSON,
    Codec,
    Connection,
    Request,
    arrivals,
    connected,
    send_all,
    until_seen,
)
from versus.masters import BACKLOG, USER, Master

from wherry.api.times import parse_time

DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
_BINDINGS = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings"
_WRITES_PER_S = 50
_MARK = "seen-by-a-watcher"


class EventsMissingError(Exception):
    """A server has ended a watch that fell behind; the load's cost would be too low."""


@dataclass(frozen=True)
class Size:
    """How large the loads are."""

    requests: dict[int, int]
    """Writes of each verb, by the number of clients. There are three times as many gets."""
    lists: dict[int, int]
    """Lists, by the number of pods; the last number is the backlog, too."""
    watchers: int
    watched_writes: int
    nodes: int
    replicas: int
    idle_s: float
    definitions: int
    applied: int


WHOLE = Size({1: 1000, 64: 2000}, {1000: 50, 5000: 10}, 200, 200, 100, 1000, 10, 100, 1000)
SMALL = Size({1: 20, 64: 64}, {20: 2, 60: 2}, 5, 10, 2, 20, 2, 2, 30)


async def admit_user(master: Master) -> None:
    """Wait for the controllers' first work, and give `USER` its rights."""
    binding = {
        "metadata": {"name": USER},
        "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": USER}],
    }
    async with connected(master.port, master.admin, 1) as (admin,):
        await admin.ask(JSON.request("POST", _BINDINGS, binding))
    account = JSON.request("GET", "/api/v1/namespaces/default/serviceaccounts/default")
    async with connected(master.port, master.user, 1) as (user,):
        while await user.status(account) != 200:  # noqa: ASYNC110  # another process
            await asyncio.sleep(0.1)


class Loads:
    """Each method returns one figure for each master, in seconds."""

    def __init__(self, masters: Sequence[Master], size: Size) -> None:
        self._masters = masters
        self._size = size
        self._idle = dict.fromkeys(masters, 0.0)
        self._pods = 0

    async def idle(self) -> list[float]:
        """Return the CPU time of an idle second, which later costs leave out."""
        before = [master.cpu_s() for master in self._masters]
        await asyncio.sleep(self._size.idle_s)
        for master, used_s in zip(self._masters, before, strict=True):
            self._idle[master] = (master.cpu_s() - used_s) / self._size.idle_s
        return list(self._idle.values())

    async def verb(self, verb: str, clients: int, codec: Codec) -> list[float]:
        """Return the cost of a request for a ConfigMap of 1 KB; they are created first."""
        numbers = range(self._size.requests[clients])
        one = f"{CONFIG_MAPS}/cm-{{}}".format
        make: dict[str, Callable[[int], Request]] = {
            "create": lambda n: codec.request("POST", CONFIG_MAPS, _config_map(n, "first")),
            "get": lambda n: codec.request("GET", one(n)),
            "update": lambda n: codec.request("PUT", one(n), _config_map(n, "second")),
            "delete": lambda n: codec.request("DELETE", one(n)),
        }
        requests = list(map(make[verb], numbers)) * (3 if verb == "get" else 1)
        send = partial(send_all, requests=requests)
        return await self.cost(clients, send, len(requests), writes=verb != "get")

    async def watch(self, codec: Codec) -> tuple[list[float], list[float]]:
        """Return an event's cost for one watcher, with its share of the write, and its p99
        delay.
        """
        watchers = self._size.watchers
        count = self._size.watched_writes
        first = 0 if codec is JSON else count
        writes = [
            codec.request("POST", CONFIG_MAPS, _config_map(first + n, _MARK)) for n in range(count)
        ]
        readers: dict[Connection, Awaitable[list[list[float]]]] = {}
        delays = []

        async def prepare(connections: list[Connection]) -> None:
            version = await _version(connections[0], CONFIG_MAPS)
            path = f"{CONFIG_MAPS}?watch=1&resourceVersion={version}"
            watches = [await each.begin(codec.request("GET", path)) for each in connections[1:]]
            readers[connections[0]] = asyncio.gather(
                *(until_seen(watch, _MARK.encode(), count) for watch in watches)
            )

        async def write(connections: list[Connection]) -> None:
            began = time.perf_counter()
            sent = []
            for number, request in enumerate(writes):
                await asyncio.sleep(began + number / _WRITES_PER_S - time.perf_counter())
                sent.append(time.perf_counter())
                await connections[0].ask(request)
            came = await readers[connections[0]]
            waits = [b - a for times in came for a, b in zip(sent, times, strict=False)]
            if missing := count * watchers - len(waits):
                raise EventsMissingError(f"watches ended early, and {missing} events did not come")
            delays.append(quantiles(waits, n=100, method="inclusive")[98])

        events = count * watchers
        return await self.cost(1 + watchers, write, events, writes=True, prepare=prepare), delays

    async def add_pods(self, total: int) -> list[float]:
        """Create pods that no running scheduler takes, up to `total`; return the cost of one."""
        requests = [JSON.request("POST", PODS, _waiting(n)) for n in range(self._pods, total)]
        self._pods = total
        send = partial(send_all, requests=requests)
        return await self.cost(max(self._size.requests), send, len(requests), writes=True)

    async def list_pods(self, codec: Codec) -> list[float]:
        """Return the cost of a list of all pods."""
        times = self._size.lists[self._pods]
        image = pod(0)["spec"]["containers"][0]["image"].encode()

        async def ask(connections: list[Connection]) -> None:
            for _ in range(times):
                listed = (await connections[0].ask(codec.request("GET", PODS))).count(image)
                if listed != self._pods:
                    raise SystemExit(f"a list has {listed} of {self._pods} pods")

        return await self.cost(1, ask, times, writes=False)

    async def backlog(self) -> list[float]:
        """Start a scheduler for the waiting pods; return the time from first binding to last."""
        nodes = [JSON.request("POST", NODES, node(n)) for n in range(self._size.nodes)]
        took = []
        for master in self._masters:
            async with connected(master.port, master.user, 1) as (connection,):
                await send_all([connection], nodes)
                version = await _version(connection, PODS)
            path = f"{PODS}?fieldSelector=spec.nodeName!%3D"
            with master.second_scheduler():
                bound, resumed = await arrivals(master.port, master.user, path, version, self._pods)
            took.append(await _without_lag(master, bound[-1] - bound[0], resumed))
            await self.until_quiet()
        return took

    async def deployment(self) -> list[float]:
        """Return the time from creating a Deployment until all its pods exist."""
        labels = {"app": "many"}
        template = {"metadata": {"labels": labels}, "spec": _tolerant()}
        spec = {"selector": {"matchLabels": labels}, "template": template}
        body = {"metadata": {"name": "many"}, "spec": spec | {"replicas": self._size.replicas}}
        took = []
        for master in self._masters:
            async with connected(master.port, master.user, 1) as (connection,):
                version = await _version(connection, PODS)
                began = time.perf_counter()
                await connection.ask(JSON.request("POST", DEPLOYMENTS, body))
            path = f"{PODS}?labelSelector=app%3Dmany"
            replicas = self._size.replicas
            made, resumed = await arrivals(master.port, master.user, path, version, replicas)
            if resumed:
                print(f"{master.name} ended the watch of the Deployment's pods {resumed} times")
            took.append(made[-1] - began)
            await self.until_quiet()
        return took

    async def until_quiet(self) -> None:
        """Wait at most 15 s for Events and bindings, which would slow the other master."""
        for _ in range(15):
            before = sum(master.cpu_s() for master in self._masters)
            await asyncio.sleep(1)
            if sum(master.cpu_s() for master in self._masters) - before < 0.25:
                return

    async def cost(
        self,
        clients: int,
        work: Callable[[list[Connection]], Awaitable[None]],
        operations: int,
        *,
        writes: bool,
        prepare: Callable[[list[Connection]], Awaitable[None]] | None = None,
    ) -> list[float]:
        """Return the CPU time of one of the `operations` of `work`."""

        async def total(master: Master, used_s: float, began: float) -> float:
            await asyncio.sleep(master.defers_s if writes else 0)
            idle_s = self._idle[master] * (time.perf_counter() - began)
            return (master.cpu_s() - used_s - idle_s) / operations

        async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
            totals = []
            for master in self._masters:
                opening = connected(master.port, master.user, clients)
                connections = await stack.enter_async_context(opening)
                if prepare:
                    await prepare(connections)
                used_s = master.cpu_s()
                began = time.perf_counter()
                await work(connections)
                totals.append(tasks.create_task(total(master, used_s, began)))
                await asyncio.sleep(0)  # a read's total is taken before the next master's load
        return [each.result() for each in totals]


async def _without_lag(master: Master, watched_s: float, resumed: int) -> float:
    """Return the time of the bindings; a watch that was resumed may have told of the last one late.

    Then it counts for no longer than the times in the pods allow, which are in whole seconds.
    """
    if not resumed:
        return watched_s
    async with connected(master.port, master.user, 1) as (connection,):
        pods = orjson.loads(await connection.ask(JSON.request("GET", PODS)))["items"]
    times = [
        parse_time(condition["lastTransitionTime"])
        for each in pods
        for condition in each["status"]["conditions"]
        if condition["type"] == "PodScheduled"
    ]
    recorded_s = max(times) - min(times)
    print(
        f"{master.name} ended the watch of the backlog {resumed} times; "
        f"it showed {watched_s:.1f} s, the pods record {recorded_s:.0f} s"
    )
    return min(watched_s, recorded_s + 1)


async def _version(connection: Connection, path: str) -> str:
    listed = orjson.loads(await connection.ask(JSON.request("GET", f"{path}?limit=1")))
    return str(listed["metadata"]["resourceVersion"])


def _config_map(number: int, text: str) -> dict[str, Any]:
    made = config_map(number)
    return {"apiVersion": "v1", "kind": "ConfigMap", **made, "data": made["data"] | {"text": text}}


def _tolerant() -> dict[str, Any]:
    """Return a pod's spec for nodes that have no kubelet, and are tainted for that."""
    return {**pod(0)["spec"], "tolerations": [{"operator": "Exists"}]}


def _waiting(number: int) -> dict[str, Any]:
    return pod(number) | {"spec": _tolerant() | {"schedulerName": BACKLOG}}
