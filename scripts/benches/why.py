"""`kubectl why` on kube-apiserver with 5,000 pods, 1,000 Deployments and 200 definitions.

The commands reach the API server through a relay that counts their requests, delays each by 50 ms
as a cloud's distance does, and answers for the kubelets' logs. `-A` is compared with
`kubectl get pods -A`, and the CPU for one Deployment with that of release 0.3.0.
"""

import argparse
import asyncio
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from base64 import b64encode
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any
from urllib.request import urlopen

from _report import Report, children_cpu_s

from comparelib import servers
from support import released
from support.clients.kubectl_session import NEWEST, program
from support.controllers.why_questions import made, service, workload
from wherry.api.kinds import KINDS
from wherry.api.times import format_time
from wherry.client.kubeconfig import load
from wherry.client.rest import RestApi
from wherry.testing.credentials import Pki

Json = dict[str, Any]
DELAY_S = 0.05
MAX_REQUESTS = 500
REPLICAS = 5
PER_NAMESPACE = 20
NODES = 50
_KINDS = {kind.kind: kind for kind in KINDS}
MODEL = "model"
_COPIED = ("Secret", "Deployment", "ReplicaSet", "Pod", "EndpointSlice")
_MAX_OPERATIONS = 128
_READY = [{"type": "Ready", "status": "True"}]


async def create(api: RestApi, obj: Json, namespace: str = "", status: Json | None = None) -> Json:
    kind = _KINDS[obj["kind"]]
    stored: Json = json.loads(await api.create(kind, json.dumps(obj).encode(), namespace))
    if status:
        body = json.dumps({"status": status}).encode()
        name = obj["metadata"]["name"]
        await api.patch(kind, name, body, namespace, subresource="status")
    return stored


def owned_by(owner: Json) -> Json:
    names = {key: owner[key] for key in ("apiVersion", "kind")}
    names |= {key: owner["metadata"][key] for key in ("name", "uid")}
    return {"ownerReferences": [names | {"controller": True}]}


async def create_model(api: RestApi) -> list[Json]:
    """Create a healthy Deployment with its Secret, pods and endpoints, and return them as
    stored.
    """
    name = namespace = MODEL
    await create(api, made("Namespace", namespace))
    await create(api, made("ServiceAccount", "default"), namespace)
    await create(api, made("Secret", name, stringData={"PASSWORD": "secret"}), namespace)
    wanted = workload(name, 8080, replicas=REPLICAS)
    wanted["spec"]["template"]["spec"]["containers"][0]["envFrom"] = [{"secretRef": {"name": name}}]
    counts = dict.fromkeys(("replicas", "readyReplicas", "availableReplicas"), REPLICAS)
    deployment = await create(api, wanted, namespace, counts)
    spec = {key: deployment["spec"][key] for key in ("replicas", "selector", "template")}
    replicas = await create(
        api, made("ReplicaSet", name, spec, owned_by(deployment)), namespace, counts
    )
    endpoints = []
    started = format_time(time.time() + 60)  # noqa: TID251  # surely after the Secret
    for index in range(REPLICAS):
        pod = f"{name}-{index}"
        address = f"10.244.0.{index + 1}"
        node = f"node-{index}"
        state = {"ready": True, "state": {"running": {"startedAt": started}}, "restartCount": 0}
        container = {"name": "main", "image": name, "imageID": name, **state}
        status = {"phase": "Running", "podIP": address, "conditions": _READY}
        meta = spec["template"]["metadata"] | owned_by(replicas)
        body = made("Pod", pod, spec["template"]["spec"] | {"nodeName": node}, meta)
        await create(api, body, namespace, status | {"containerStatuses": [container]})
        endpoints.append({"addresses": [address], "targetRef": {"kind": "Pod", "name": pod}})
    labels = {"labels": {"kubernetes.io/service-name": name}}
    one = made("EndpointSlice", name, None, labels, addressType="IPv4", endpoints=endpoints)
    more = {"apiVersion": "discovery.k8s.io/v1", "ports": [{"name": "", "port": 8080}]}
    await create(api, one | more, namespace)
    lists = [await api.list(_KINDS[kind], namespace) for kind in _COPIED]
    return [json.loads(item) for each in lists for item in each.items]


def copies(model: Sequence[Json], number: int) -> Iterator[tuple[str, str]]:
    """Yield etcd's key and value for each object of one more application like the model."""
    name = f"app-{number}"
    namespace = f"team-{number // PER_NAMESPACE}"
    for obj in model:
        meta = obj["metadata"] | {"namespace": namespace, "resourceVersion": ""}
        text = json.dumps(obj | {"metadata": meta}).replace(MODEL, name)
        text = re.sub(r'(?<="uid": ")\w{8}', f"{number:08x}", text)
        text = text.replace("10.244.0.", f"10.{100 + number // 250}.{number % 250}.")
        text = re.sub(
            r"node-(\d)", lambda m: f"node-{(number * REPLICAS + int(m[1])) % NODES}", text
        )
        key = (
            f"/registry/{_KINDS[obj['kind']].plural}/{namespace}/"
            f"{meta['name'].replace(MODEL, name)}"
        )
        yield key, text


def put_all(etcd_port: int, entries: Sequence[tuple[str, str]]) -> None:
    """Write to etcd itself, which takes a twentieth of the time that the API server would."""
    for start in range(0, len(entries), _MAX_OPERATIONS):
        puts = [
            {
                "requestPut": {
                    "key": b64encode(k.encode()).decode(),
                    "value": b64encode(v.encode()).decode(),
                }
            }
            for k, v in entries[start : start + _MAX_OPERATIONS]
        ]
        body = json.dumps({"success": puts}).encode()
        urlopen(f"http://127.0.0.1:{etcd_port}/v3/kv/txn", body).close()


def definition(number: int) -> Json:
    group = f"g{number // 10}.example.test"
    schema = {"openAPIV3Schema": {"type": "object"}}
    spec = {
        "group": group,
        "scope": "Namespaced",
        "names": {"kind": f"Thing{number}", "plural": f"things{number}"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    return made("CustomResourceDefinition", f"things{number}.{group}", spec)


async def fill(api: RestApi, etcd_port: int, deployments: int, definitions: int) -> None:
    for number in range(NODES):
        await create(api, made("Node", f"node-{number}"), status={"conditions": _READY})
    for number in range(definitions):
        await create(api, definition(number))
    for number in range(-(-deployments // PER_NAMESPACE)):
        await create(api, made("Namespace", f"team-{number}"))
        await create(api, made("ServiceAccount", "default"), f"team-{number}")

    model = await create_model(api)
    put_all(etcd_port, [each for number in range(deployments) for each in copies(model, number)])

    async def work(numbers: Iterator[int]) -> None:
        for number in numbers:
            namespace = f"team-{number // PER_NAMESPACE}"
            await create(api, service(f"app-{number}", 80, 8080), namespace)

    numbers = iter(range(deployments))
    await asyncio.gather(*(work(numbers) for _ in range(8)))


class Relay:
    """Passes GET requests on to the API server after `DELAY_S`, and counts them."""

    def __init__(self, api: RestApi) -> None:
        self._api = api
        self.requests = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
                accept = dict(each.split(": ", 1) for each in lines if each.startswith("Accept:"))
                status, media, body = await self._answer(first.split()[1], accept)
                head = (
                    f"HTTP/1.1 {status} -\r\nContent-Type: {media}\r\nContent-Length: {len(body)}"
                )
                writer.write(f"{head}\r\n\r\n".encode() + body)
                await writer.drain()
        except (asyncio.IncompleteReadError, ConnectionError):
            pass
        finally:
            writer.close()

    async def _answer(self, path: str, headers: dict[str, str]) -> tuple[int, str, bytes]:
        self.requests += 1
        await asyncio.sleep(DELAY_S)
        if "/log?" in path:
            return 200, "text/plain", b"listening on port 8080\n"
        async with self._api.stream("GET", path, headers=headers, check=False) as response:
            return response.status, response.header("Content-Type"), await response.read(None)


@dataclass(frozen=True)
class Run:
    seconds: float
    cpu_s: float
    requests: int


async def run(argv: Sequence[str | Path], relay: Relay, environment: dict[str, str]) -> Run:
    began_s = time.perf_counter()
    cpu_s = children_cpu_s()
    requests = relay.requests
    await asyncio.to_thread(
        subprocess.run, argv, env=environment, stdout=subprocess.DEVNULL, check=True
    )
    return Run(time.perf_counter() - began_s, children_cpu_s() - cpu_s, relay.requests - requests)


async def measure(
    report: Report, directory: Path, etcd_port: int, options: argparse.Namespace
) -> None:
    old = released.checkout(released.FIFTH, directory / "old").with_name("kubectl-why")
    why = Path(sys.executable).with_name("kubectl-why")
    one = ["deployment/app-0", "-n", "team-0"]
    commands: dict[str, list[str | Path]] = {
        "kubectl get pods -A": [program(NEWEST), "get", "pods", "-A"],
        "why -A": [why, "-A", "--exit-code"],
        "one Deployment": [why, *one],
        "one Deployment, 0.3.0": [old, *one],
    }
    async with RestApi(load(directory / "admin"), timeout_s=300, connect_s=300) as api:
        await fill(api, etcd_port, options.deployments, options.definitions)
        relay = Relay(api)
        async with await asyncio.start_server(relay.serve, "127.0.0.1") as server:
            cluster = {"server": f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"}
            config = {
                "current-context": "relay",
                "contexts": [{"name": "relay", "context": {"cluster": "relay", "user": "relay"}}],
                "clusters": [{"name": "relay", "cluster": cluster}],
                "users": [{"name": "relay", "user": {}}],
            }
            (directory / "relay").write_text(json.dumps(config))
            environment = {"PATH": os.environ["PATH"], "HOME": str(directory)}
            environment["KUBECONFIG"] = str(directory / "relay")
            rounds = [
                {name: await run(argv, relay, environment) for name, argv in commands.items()}
                for _ in range(1 + options.rounds)
            ][1:]  # the first fills caches
    seconds = {name: median(each[name].seconds for each in rounds) for name in commands}
    cpu_s = {name: median(each[name].cpu_s for each in rounds) for name in commands}
    for name in commands:
        report.add(name, seconds[name], "s")
        report.add(f"{name}: CPU", cpu_s[name], "s")
        report.add(f"{name}: requests", rounds[-1][name].requests, "")
    too_many = max(0, rounds[-1]["why -A"].requests - MAX_REQUESTS)
    report.add(f"why -A: requests beyond {MAX_REQUESTS}", too_many, "", "<= 0")
    report.add(
        "why -A / kubectl", seconds["why -A"] / seconds["kubectl get pods -A"], "x", "<= 2.5"
    )
    ratio = cpu_s["one Deployment"] / cpu_s["one Deployment, 0.3.0"]
    report.add("CPU for one Deployment / 0.3.0's", ratio, "x", "<= 0.56")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--deployments", type=int, default=1000, help=f"each of {REPLICAS} pods")
    parser.add_argument("--definitions", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    report = Report("why")
    with tempfile.TemporaryDirectory() as scratch:
        directory = Path(scratch)
        pki = Pki(directory)
        with servers.kubernetes(directory, pki.issue_tls_files("apiserver")) as server:
            admin = pki.issue_user_entry("admin", ("system:masters",))
            (directory / "admin").write_text(pki.kubeconfig(server.port, admin, "default"))
            asyncio.run(measure(report, directory, server.etcd_port or 0, options))
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
