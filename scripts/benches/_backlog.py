"""A backlog of pods: scheduler, API server and store (with fsync) on two cores, no agents.

All pods exist when the scheduler starts. The clock runs from its first binding to its last.
"""

import asyncio
import os
import re
import time
import urllib.request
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


async def create(servers: Servers, nodes: int, pods: int) -> None:
    """Create everything, by several clients at once."""
    todo = iter(
        [
            *((NODES, node(number)) for number in range(nodes)),
            *((PODS, pod(number)) for number in range(pods)),
        ]
    )

    async def client() -> None:
        connection = servers.connection()
        for path, body in todo:
            await ask(connection, "POST", path, body)
            if path == NODES:  # admission taints new nodes until they are ready
                await ask(connection, "PUT", f"{NODES}/{body['metadata']['name']}", body)

    async with asyncio.TaskGroup() as group:
        for _ in range(CLIENTS):
            group.create_task(client())


def scheduled(port: int) -> int:
    """Return how many pods the scheduler has bound."""
    try:
        with urllib.request.urlopen(f"http://{LOCALHOST}:{port}/metrics", timeout=10) as answer:
            found = SCHEDULED.search(answer.read().decode())
    except OSError:
        return 0
    return int(float(found[1])) if found else 0


def place(nodes: int, pods: int) -> tuple[float, float]:
    """Return how many pods a second are bound, and the scheduler's memory in MB."""
    servers = Servers(set(sorted(os.sched_getaffinity(0))[:2]))
    try:
        servers.start()
        asyncio.run(create(servers, nodes, pods))
        (port,) = claim(1)
        pid = servers.lead("scheduler", "--health-port", str(port))
        began_s, first = 0.0, 0
        while not first or time.perf_counter() - began_s < LONGEST_S:
            time.sleep(0.1)
            done, now_s = scheduled(port), time.perf_counter()
            if done and not first:
                began_s, first = now_s, done
            if done >= pods:
                return (done - first) / (now_s - began_s), rss_mb(pid)
        raise SystemExit(f"not within {LONGEST_S:.0f} s: {pods} pods bound")
    finally:
        servers.stop()
