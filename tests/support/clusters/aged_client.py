"""The user of an aged cluster; `aged.py` runs it on a master's machine.

python aged_client.py fill|check|running|restarted|recorded ADDRESS PKI-DIRECTORY SCALE PODS [TIME]

Scale 1 is 30 MB in each of Secrets, pods and a custom kind, and 100 definitions. Every object
follows from its number, so `check` needs no record of what `fill` wrote.
"""

import asyncio
import base64
import http.client
import ssl
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import urlencode

import msgspec
import orjson

from wherry.api import kinds
from wherry.api.errors import NotFoundError
from wherry.api.history import HISTORY, Span
from wherry.api.objects import ObjectMeta
from wherry.client.grpc_api import GrpcApi
from wherry.client.informer import Informer

NAMESPACE = "aged"
REPORT = kinds.Kind("aged.example", "v1", "Report0", "report0s")
WRITERS = 8
SETTINGS = 28_000
"""Variables of 1 KB in all pods together, for each step of the scale."""
Object = dict[str, Any]


def noise(number: int, size: int) -> str:
    return base64.b64encode(Random(number).randbytes(size * 3 // 4)).decode()


def definition(number: int) -> Object:
    field = {"type": "string", "maxLength": 64, "description": "What the field means. " * 10}
    rule = {"rule": f"!has(self.f0) || self.f0 != 'not {number}'"}
    properties = {"text": {"type": "string"}, **{f"f{n}": field for n in range(40)}}
    spec = {"type": "object", "properties": properties, "x-kubernetes-validations": [rule]}
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}
    return {
        "metadata": {"name": f"report{number}s.aged.example"},
        "spec": {
            "group": "aged.example",
            "scope": "Namespaced",
            "names": {"plural": f"report{number}s", "kind": f"Report{number}"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }


def secret(number: int) -> Object:
    """A Helm revision."""
    return {"metadata": {"name": f"s{number}"}, "data": {"release": noise(number, 30_000)}}


def pod(number: int, settings: int) -> Object:
    env = [{"name": f"SETTING_{n}", "value": noise(number + n, 1_000)} for n in range(settings)]
    container = {"name": "app", "image": "app:1", "env": env}
    return {"metadata": {"name": f"p{number}"}, "spec": {"containers": [container]}}


def report(number: int) -> Object:
    return {"metadata": {"name": f"r{number}"}, "spec": {"text": noise(number, 300_000)}}


@dataclass(frozen=True)
class Heap:
    """Objects of one kind; `content` is the part that must come back as it was written."""

    kind: kinds.Kind
    count: int
    make: Callable[[int], Object]
    content: Callable[[Object], Any]

    @property
    def namespace(self) -> str:
        return NAMESPACE if self.kind.namespaced else ""


def heaps(scale: int, pods: int) -> list[Heap]:
    sized_pod = partial(pod, settings=SETTINGS * scale // pods)
    crd = kinds.CUSTOM_RESOURCE_DEFINITION
    return [
        Heap(crd, 100 * scale, definition, lambda obj: obj["spec"]["versions"]),
        Heap(kinds.SECRET, 1_000 * scale, secret, lambda obj: obj["data"]),
        Heap(REPORT, 100 * scale, report, lambda obj: obj["spec"]),
        Heap(kinds.POD, pods, sized_pod, lambda obj: obj["spec"]["containers"][0]["env"]),
    ]


async def fill(api: GrpcApi, scale: int, pods: int) -> None:
    async def write(heap: Heap, numbers: Iterator[int]) -> None:
        for number in numbers:
            typed = {"apiVersion": heap.kind.api_version, "kind": heap.kind.kind}
            await api.create(heap.kind, orjson.dumps(typed | heap.make(number)), heap.namespace)

    await api.create(kinds.NAMESPACE, orjson.dumps({"metadata": {"name": NAMESPACE}}))
    await found(lambda: api.get(kinds.SERVICE_ACCOUNT, "default", NAMESPACE))
    for heap in heaps(scale, pods):
        await found(lambda heap=heap: api.list(heap.kind, heap.namespace, limit=1))
        numbers = iter(range(heap.count))
        async with asyncio.TaskGroup() as writers:
            for _ in range(WRITERS):
                writers.create_task(write(heap, numbers))


async def found(ask: Callable[[], Any]) -> None:
    async with asyncio.timeout(300):
        while True:
            try:
                await ask()
            except NotFoundError:
                await asyncio.sleep(0.1)
            else:
                return


async def running(api: GrpcApi) -> None:
    async with asyncio.timeout(3600):
        while (await api.list(kinds.POD, NAMESPACE, fields="status.phase!=Running", limit=1)).items:
            await asyncio.sleep(0.5)


class Container(msgspec.Struct):
    ready: bool = False
    state: dict[str, Object] = {}


class PodStatus(msgspec.Struct, rename="camel"):
    container_statuses: tuple[Container, ...] = ()


class Pod(msgspec.Struct):
    metadata: ObjectMeta
    status: PodStatus

    def runs_since(self, time: str) -> bool:
        return any(
            each.ready and each.state.get("running", {}).get("startedAt", "") >= time
            for each in self.status.container_statuses
        )


async def restarted(api: GrpcApi, scale: int, count: int, since: str) -> None:
    """Follow the pods, as a controller does, until each has a container started after `since`."""
    pods = Informer(api, kinds.POD, Pod, namespace=NAMESPACE, rng=Random())
    async with asyncio.timeout(300 * scale), asyncio.TaskGroup() as tasks:
        following = tasks.create_task(pods.run())
        await pods.synced.wait()
        while not all(each.runs_since(since) for each in pods.values()):
            await asyncio.sleep(0.2 * scale)
        following.cancel()
    assert len(pods.items) == count


async def recorded(rest: http.client.HTTPSConnection, scale: int) -> None:
    """Wait until the master's history has read all objects, or has found that they do not fit."""
    async with asyncio.timeout(300 * scale):
        while True:
            rest.request("GET", HISTORY)
            problem = msgspec.json.decode(rest.getresponse().read(), type=Span).problem
            if not problem or "--history-max-bytes" in problem:
                return
            await asyncio.sleep(0.5)


async def check(api: GrpcApi, rest: http.client.HTTPSConnection, scale: int, pods: int) -> None:
    """Read everything over gRPC, and in kubectl's pages over REST while the kind is written to."""
    for heap in heaps(scale, pods):
        made = map(heap.make, range(heap.count))
        wanted = {obj["metadata"]["name"]: hash(digest(heap, obj)) for obj in made}
        listed = map(orjson.loads, (await api.list(heap.kind, heap.namespace)).items)
        assert {o["metadata"]["name"]: hash(digest(heap, o)) for o in listed} == wanted, heap.kind
        paged = []
        token = ""
        first = next(iter(wanted))
        limit = min(500, heap.count // 2)
        while True:
            query = urlencode({"limit": limit, "continue": token})
            rest.request("GET", f"{heap.kind.path(heap.namespace)}?{query}")
            answer = rest.getresponse()
            page = orjson.loads(answer.read())
            assert answer.status == 200, page
            paged += [(obj["metadata"]["name"], hash(digest(heap, obj))) for obj in page["items"]]
            if not (token := page["metadata"].get("continue")):
                break
            assert page["metadata"]["remainingItemCount"] == heap.count - len(paged)
            label = {"metadata": {"labels": {"touched": str(time.time_ns())}}}
            await api.patch(heap.kind, first, orjson.dumps(label), heap.namespace)
        assert paged == sorted(wanted.items()), heap.kind
        rest.close()  # the server may close a connection that is idle while the next kind is read


def digest(heap: Heap, obj: Object) -> bytes:
    return orjson.dumps(heap.content(obj), option=orjson.OPT_SORT_KEYS)


async def main(verb: str, address: str, pki: Path, scale: int, pods: int, *more: str) -> None:
    ca = pki / "ca.crt"
    cert = pki / "admin.crt"
    key = pki / "admin.key"
    api = GrpcApi([f"{address}:6444"], ca=ca, cert=cert, key=key, rng=Random(), timeout_s=120)
    tls = ssl.create_default_context(cafile=ca)
    tls.load_cert_chain(cert, key)
    rest = http.client.HTTPSConnection(address, 6443, context=tls)
    try:
        if verb == "fill":
            await fill(api, scale, pods)
        elif verb == "running":
            await running(api)
        elif verb == "restarted":
            await restarted(api, scale, pods, *more)
        elif verb == "recorded":
            await recorded(rest, scale)
        else:
            await check(api, rest, scale, pods)
    finally:
        rest.close()
        await api.close()


if __name__ == "__main__":
    asyncio.run(
        main(sys.argv[1], sys.argv[2], Path(sys.argv[3]), *map(int, sys.argv[4:6]), *sys.argv[6:])
    )
