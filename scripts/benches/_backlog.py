"""A backlog of pods: scheduler, API server and store (with fsync) on two cores, no agents.

All pods exist when the scheduler starts. The clock runs from its first binding to its last. The
peer is the rate at which 16 clients created these pods in the same API server.
"""

import asyncio
import os
import re
import time
import urllib.request
from collections.abc import Iterable
from typing import Any

from _api_load import PODS, ask, pod
from _api_server import LOCALHOST, Servers
from _report import rss_mb

from support.ports import claim

NODES = "/api/v1/nodes"
CLIENTS = 16
LONGEST_S = 300.0
SCHEDULED = re.compile(r'^scheduler_schedule_attempts_total\{result="scheduled"\} (\S+)', re.M)


def node(number: int) -> dict[str, Any]:
    name = f"node-{number:04}"
    labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": f"z{number % 3}"}
    room = {"cpu": "32", "memory": "64Gi", "pods": "110"}
    status = {"capacity": room, "allocatable": room}
    return {"metadata": {"name": name, "labels": labels}, "status": status}


async def create(servers: Servers, path: str, bodies: Iterable[dict[str, Any]]) -> float:
    """Create objects, by several clients at once; return the seconds that it took."""
    todo = iter(bodies)
    began_s = time.perf_counter()

    async def client() -> None:
        connection = servers.connection()
        for body in todo:
            await ask(connection, "POST", path, body)
            if path == NODES:  # admission taints new nodes until they are ready
                await ask(connection, "PUT", f"{NODES}/{body['metadata']['name']}", body)

    async with asyncio.TaskGroup() as group:
        for _ in range(CLIENTS):
            group.create_task(client())
    return time.perf_counter() - began_s


def scheduled(port: int) -> int:
    """Return how many pods the scheduler has bound."""
    try:
        with urllib.request.urlopen(f"http://{LOCALHOST}:{port}/metrics", timeout=10) as answer:
            found = SCHEDULED.search(answer.read().decode())
    except OSError:
        return 0
    return int(float(found[1])) if found else 0


def place(nodes: int, pods: int) -> tuple[float, float, float]:
    """Return how many pods a second are created, how many are bound, and the scheduler's memory in
    MB.
    """
    servers = Servers(set(sorted(os.sched_getaffinity(0))[:2]))
    try:
        servers.start()
        asyncio.run(create(servers, NODES, map(node, range(nodes))))
        created = pods / asyncio.run(create(servers, PODS, map(pod, range(pods))))
        (port,) = claim(1)
        pid = servers.lead("scheduler", "--health-port", str(port))
        began_s = 0.0
        first = 0
        while not first or time.perf_counter() - began_s < LONGEST_S:
            time.sleep(0.1)
            done = scheduled(port)
            now_s = time.perf_counter()
            if done and not first:
                began_s = now_s
                first = done
            if done >= pods:
                return created, (done - first) / (now_s - began_s), rss_mb(pid)
        raise SystemExit(f"not within {LONGEST_S:.0f} s: {pods} pods bound")
    finally:
        servers.stop()
