"""The longest stall that one long request causes in the API server, and a Lease's wait under load.

A stall is the CPU time that the API server uses while one GET of another client waits. The GET is
repeated for as long as the long request lasts, and the longest stall counts. Its bound is a ratio
to a floor, a piece of work that cannot be interrupted: Python's `json` decodes and encodes 1 MB.
A maximum varies much, so each figure is the median of several runs with new servers.
"""

import argparse
import asyncio
import itertools
import json
import os
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import orjson
import uvloop
from _api_load import CONFIG_MAPS, PODS, ask, pod
from _api_server import LOCALHOST, Servers
from _report import Report

from wherry.api.errors import UnavailableError
from wherry.api.kinds import LEASE, NAMESPACE
from wherry.http import client

BOUNDS = {
    "definition with 150 CEL rules": 1,
    "its first object": 2.3,
    "definition of 1 MB": 2.3,
    "YAML body of 1 MB": 4.3,
    "apply with 15,000 fields": 2.5,
    "apply with 15,000 conflicts": 3,
    "that object as YAML": 3.7,
    "Lease over gRPC, beside 16 REST and 100 gRPC writers": 28,
    "YAML list of 1,000 Secrets": 0.6,
    "table of 10,000 pods": 0.55,
    "JSON list of 10,000 pods": 0.8,
    "/openapi/v2 with 300 definitions of 100 KB": 13,
    "/openapi/v3 with 300 definitions of 100 KB": 1.8,
    "/apis with 300 definitions of 100 KB": 0.4,
    "/metrics with 300 definitions of 100 KB": 2.9,
}
"""Each figure is a maximum, and the floor differs much between processors, so these are wide."""
CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
SECRETS = "/api/v1/namespaces/default/secrets"
DEFAULT = "/api/v1/namespaces/default"
YAML = "application/yaml"
APPLY = "application/apply-patch+yaml"
TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"
Work = Callable[[], Awaitable[object]]


def definition(group: str, properties: dict[str, Any]) -> dict[str, Any]:
    schema = {"openAPIV3Schema": {"type": "object", "properties": properties}}
    spec = {
        "group": f"{group}.example.com",
        "scope": "Cluster",
        "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    return {"metadata": {"name": f"things.{spec['group']}"}, "spec": spec}


def ruled(count: int) -> dict[str, Any]:
    rule = "self.all(a, a.size() > {} || self.exists_one(b, b == a && b.matches('^[a-z]+$')))"
    words = {"type": "array", "maxItems": 8, "items": {"type": "string", "maxLength": 32}}
    return {
        f"f{n}": words | {"x-kubernetes-validations": [{"rule": rule.format(n)}]}
        for n in range(count)
    }


def described(count: int) -> dict[str, Any]:
    """Return fields of 100 bytes each."""
    return {f"f{n}": {"type": "string", "description": "d" * 60} for n in range(count)}


def floor_s() -> float:
    """Return the CPU seconds in which the standard library decodes and encodes a definition of 1
    MB.
    """
    text = json.dumps(definition("large", described(10_000)))
    took = []
    for _ in range(5):
        began = time.process_time()
        json.dumps(json.loads(text))
        took.append(time.process_time() - began)
    return median(took)


class Stall(NamedTuple):
    """The floor is timed before and after each stall, since a shared processor's speed changes."""

    longest_s: float
    floor_s: float


class Bench:
    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        self.stalls: dict[str, Stall] = {}

    async def send(self, method: str, path: str, body: Any = b"", media: str = "") -> int:
        """Return the status; `media` is the type of the body, or else of the answer."""
        data = body if isinstance(body, bytes) else orjson.dumps(body)
        headers = [("Host", LOCALHOST), ("Content-Length", str(len(data)))]
        headers += [("Content-Type" if data else "Accept", media or "application/json")]
        headers += [("Accept-Encoding", "gzip")]
        streams = await asyncio.open_connection(LOCALHOST, self.servers.port, ssl=self.servers.tls)
        with closing(streams[1]):
            answer = await client.send_request(
                client.ClientConnection(*streams), method, path, headers, data
            )
            async for _ in answer.body():
                pass
        return answer.status

    async def fill(self, requests: Iterable[tuple[Any, ...]], clients: int = 8) -> None:
        left = iter(requests)

        async def one() -> None:
            with closing(self.servers.connection()) as connection:
                for request in left:
                    await ask(connection, *request)

        await asyncio.gather(*(one() for _ in range(clients)))

    async def measure(self, line: str, work: Work, probe: Work) -> None:
        longest_s = 0.0
        floor_before_s = floor_s()
        await probe()
        async with asyncio.TaskGroup() as tasks:
            working = tasks.create_task(work())  # type: ignore[arg-type,var-annotated]  # a coroutine
            while not working.done():
                used_s = self.servers.apiserver_cpu_s()
                await probe()
                longest_s = max(longest_s, self.servers.apiserver_cpu_s() - used_s)
                await asyncio.sleep(0.005)
        self.stalls[line] = Stall(longest_s, (floor_before_s + floor_s()) / 2)

    async def stall(self, line: str, *request: Any, status: int = 200) -> None:
        async def work() -> None:
            if (got := await self.send(*request)) != status:
                raise SystemExit(f"{line}: status {got}")

        with closing(self.servers.connection()) as other:
            await self.measure(line, work, partial(ask, other, "GET", DEFAULT))

    async def served(self, group: str) -> None:
        while await self.send("GET", f"/apis/{group}.example.com/v1/things") != 200:  # noqa: ASYNC110
            await asyncio.sleep(0.05)


async def rules(bench: Bench) -> None:
    await bench.send("POST", CRDS, definition("first", ruled(1)))  # imports the CEL library
    many = definition("rules", ruled(150))
    await bench.stall("definition with 150 CEL rules", "POST", CRDS, many, status=201)
    await bench.served("rules")
    thing = {"metadata": {"name": "a"}} | {name: ["a"] for name in ruled(150)}
    things = "/apis/rules.example.com/v1/things"
    await bench.stall("its first object", "POST", things, thing, status=201)
    large = definition("large", described(10_000))
    await bench.stall("definition of 1 MB", "POST", CRDS, large, status=201)


async def bodies(bench: Bench) -> None:
    lines = "".join(f"  key-{n}: value-{n}\n" for n in range(45_000))
    text = f"metadata:\n  name: yaml\ndata:\n{lines}".encode()
    await bench.stall(
        "YAML body of 1 MB", "POST", f"{CONFIG_MAPS}?dryRun=All", text, YAML, status=201
    )
    path = f"{CONFIG_MAPS}/applied"
    for line, manager, status in (("fields", "a", 201), ("conflicts", "b", 409)):
        data = {f"key-{n}": manager for n in range(15_000)}
        body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "applied"}}
        request = ("PATCH", f"{path}?fieldManager={manager}", body | {"data": data}, APPLY)
        await bench.stall(f"apply with 15,000 {line}", *request, status=status)
    await bench.stall("that object as YAML", "GET", path, b"", YAML)


async def lists(bench: Bench) -> None:
    data = {f"key-{n}": "YQ==" for n in range(10)}
    secrets = ({"metadata": {"name": f"s-{n}"}, "data": data} for n in range(1000))
    await bench.fill(("POST", SECRETS, secret) for secret in secrets)
    await bench.stall("YAML list of 1,000 Secrets", "GET", SECRETS, b"", YAML)
    await bench.fill(("POST", PODS, pod(n)) for n in range(10_000))
    await bench.stall("table of 10,000 pods", "GET", PODS, b"", TABLE)
    await bench.stall("JSON list of 10,000 pods", "GET", PODS)


async def documents(bench: Bench) -> None:
    groups = [f"g{n}" for n in range(300)]
    await bench.fill((("POST", CRDS, definition(g, described(1000))) for g in groups), clients=1)
    await bench.served(groups[-1])
    await bench.fill(("GET", f"/apis/{group}.example.com/v1/things") for group in groups)
    for path in ("/openapi/v2", "/openapi/v3", "/apis", "/metrics"):
        await bench.stall(f"{path} with 300 definitions of 100 KB", "GET", path)


async def leases(bench: Bench) -> None:
    api = bench.servers.api()
    lease = orjson.dumps({"metadata": {"name": "bench"}})
    await api.create(LEASE, lease, "default")
    numbers = itertools.count()
    done = asyncio.Event()

    async def renew() -> None:
        change = orjson.dumps({"spec": {"leaseTransitions": next(numbers)}})
        with suppress(UnavailableError):  # the wait until then counts
            await api.patch(LEASE, "bench", change, "default")

    async def patch() -> None:
        while not done.is_set():
            with suppress(UnavailableError):
                await api.patch(NAMESPACE, "default", b"{}")

    async def load() -> None:
        async with asyncio.TaskGroup() as tasks:
            for _ in range(100):
                tasks.create_task(patch())
            await bench.fill((("POST", PODS, pod(-n)) for n in range(1, 1000)), clients=16)
            done.set()

    await bench.fill([("POST", PODS, pod(-1000))])  # compiles the schema
    await bench.measure("Lease over gRPC, beside 16 REST and 100 gRPC writers", load, renew)
    await api.close()


PARTS = {part.__name__: part for part in (rules, bodies, leases, lists, documents)}


def measure_stalls(parts: Iterable[str], source: Path | None) -> dict[str, Stall]:
    servers = Servers(os.sched_getaffinity(0), source=source)
    try:
        servers.start()
        bench = Bench(servers)
        for name in parts:
            uvloop.run(PARTS[name](bench))
    finally:
        servers.stop()
    return bench.stalls


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--source", type=Path, help="another tree, whose servers are measured")
    parser.add_argument("--only", action="append", choices=PARTS)
    parser.add_argument("--runs", type=int, default=5, help="how many runs give each median")
    options = parser.parse_args()
    if options.runs < 1:
        parser.error("--runs must be at least 1")
    report = Report("stalls")
    runs = [measure_stalls(options.only or PARTS, options.source) for _ in range(options.runs)]
    floors_s = [stall.floor_s for run in runs for stall in run.values()]
    report.add("the floor: 1 MB of JSON decoded and encoded", median(floors_s), "s")
    for line in runs[0]:
        ratios = [run[line].longest_s / run[line].floor_s for run in runs]
        report.add(line, median(run[line].longest_s for run in runs), "s")
        report.add(f"{line}, to the floor", median(ratios), "x", f"<= {BOUNDS[line]}")
        report.add(f"{line}, in the worst run", max(ratios), "x")
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
