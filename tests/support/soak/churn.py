"""`scripts/soak churn`: namespaces, definitions, Jobs, watches and tokens come and go.

One master with hollow nodes on loopback, its store on disk, and a dead webhook. Every name is used
once, so whatever a process keeps for a name shows as growth. The run fails if memory, data
directory or logs are still growing in its last third, a process was restarted, or a leader lost its
Lease.
"""

import argparse
import asyncio
import contextlib
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random
from typing import Any

import orjson

from support.clusters.hollow import READY, HollowCluster, first_port
from support.file_trees import below
from support.waiting import until
from wherry.api import kinds
from wherry.api.errors import NotFoundError
from wherry.client.grpc_api import GrpcApi

ROUND_S = 2.5
SAMPLE_S = 60.0
GROWTH = 1.10
"""By so much the peak of the last third may exceed that of the second, and by `SLACK_MB`."""
SLACK_MB = {"data": 67.2, "logs": 0.1}  # the store's log grows by a segment at a time
Object = dict[str, Any]


class Churn:
    def __init__(self, cluster: HollowCluster, api: GrpcApi) -> None:
        self._cluster = cluster
        self._api = api

    async def _create(
        self, kind: kinds.Kind, name: str, namespace: str = "", **rest: Any
    ) -> Object:
        obj = {
            "apiVersion": kind.api_version,
            "kind": kind.kind,
            "metadata": {"name": name},
            **rest,
        }
        return orjson.loads(await self._api.create(kind, orjson.dumps(obj), namespace))

    async def dead_webhook(self) -> None:
        """Register a webhook for every write, at a port of the cluster's row that nothing uses."""
        everything = {key: ["*"] for key in ("apiGroups", "apiVersions", "operations", "resources")}
        hook = {
            "name": "dead.churn.example",
            "clientConfig": {"url": f"https://127.0.0.1:{self._cluster.ports['dns-health']}/"},
            "rules": [everything],
            "failurePolicy": "Ignore",
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        }
        await self._create(kinds.VALIDATING_WEBHOOK_CONFIGURATION, "dead", webhooks=[hook])

    async def round(self, number: int) -> None:
        api = self._api
        namespace = f"churn-{number}"
        thing = kinds.Kind(f"g{number}.churn.example", "v1", "Thing", "things")
        await self._create(kinds.NAMESPACE, namespace)
        await self._define(thing, number)
        await wait(lambda: exists(api.list(thing, namespace)))
        await wait(lambda: exists(api.get(kinds.SERVICE_ACCOUNT, "default", namespace)))
        async with asyncio.TaskGroup() as tasks:
            watched = (thing, kinds.POD, kinds.JOB, kinds.CONFIG_MAP, kinds.EVENT) * 2
            watches = [tasks.create_task(self._watch(kind, namespace)) for kind in watched]
            for n in range(5):
                await self._create(thing, f"t{n}", namespace, spec={"size": n})
            for n in range(3):
                await self._job(f"job-{number}-{n}", namespace)
            for n in range(10):
                await self._token(f"user-{number}-{n}", namespace)
            for path in (f"/openapi/v3/apis/{thing.api_version}", thing.path(namespace), "/apis"):
                await asyncio.to_thread(self._cluster.ask, path)
            await wait(lambda: self._jobs_done(namespace))
            for watch in watches:
                watch.cancel()
        await api.delete(kinds.NAMESPACE, namespace)
        await api.delete(kinds.CUSTOM_RESOURCE_DEFINITION, thing.qualified)

    async def _define(self, kind: kinds.Kind, number: int) -> None:
        spec = {
            "type": "object",
            "properties": {"size": {"type": "integer"}},
            "x-kubernetes-validations": [{"rule": f"self.size < {number + 100}"}],
        }
        schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}
        definition = {
            "group": kind.group,
            "scope": "Namespaced",
            "names": {"plural": kind.plural, "kind": kind.kind},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        }
        await self._create(kinds.CUSTOM_RESOURCE_DEFINITION, kind.qualified, spec=definition)

    async def _watch(self, kind: kinds.Kind, namespace: str) -> None:
        async for _ in self._api.watch(kind, namespace, revision=0):
            pass

    async def _job(self, name: str, namespace: str) -> None:
        template = {
            "metadata": {"annotations": {"wherry.io/hollow-exit-code": "0"}},
            "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "job:1"}]},
        }
        spec = {"completions": 2, "parallelism": 2, "template": template}
        await self._create(kinds.JOB, name, namespace, spec=spec)

    async def _jobs_done(self, namespace: str) -> bool:
        jobs = map(orjson.loads, (await self._api.list(kinds.JOB, namespace)).items)
        return all(job["status"].get("succeeded") == 2 for job in jobs)

    async def _token(self, account: str, namespace: str) -> None:
        """Make an account and use a token of it."""
        await self._create(kinds.SERVICE_ACCOUNT, account, namespace)
        asked = await self._api.create(
            kinds.SERVICE_ACCOUNT, b'{"spec":{}}', namespace, name=account, subresource="token"
        )
        bearer = {"Authorization": f"Bearer {orjson.loads(asked)['status']['token']}"}
        code, answer = await asyncio.to_thread(self._cluster.ask, "/api", headers=bearer, user=None)
        assert code == 200, answer


async def wait(holds: Callable[[], Awaitable[bool]]) -> None:
    async with asyncio.timeout(300):
        while not await holds():
            await asyncio.sleep(0.1)


async def exists(read: Awaitable[object]) -> bool:
    with contextlib.suppress(NotFoundError):
        await read
        return True
    return False


def processes(pid: int) -> dict[str, int]:
    """Return the pids of `wherry up` and its children, by subcommand."""
    pids = [pid, *map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]
    return {Path(f"/proc/{each}/cmdline").read_text().split("\0")[3]: each for each in pids}


def sample(cluster: HollowCluster, pids: dict[str, int]) -> dict[str, float]:
    """Return in MB each process's resident memory, the data directory without logs, and the
    logs.
    """
    sizes = {
        name: int(Path(f"/proc/{pid}/status").read_text().partition("VmRSS:")[2].split()[0]) * 1024
        for name, pid in pids.items()
    }
    sizes |= {"data": 0, "logs": 0}
    for path in below(cluster.directory):
        with contextlib.suppress(FileNotFoundError):
            sizes["logs" if path.parent.name == "logs" else "data"] += path.stat().st_size
    return {name: size / 1e6 for name, size in sizes.items()}


def growing(samples: list[dict[str, float]]) -> list[str]:
    """Return what has not levelled off; peaks are compared, as compactions make saw teeth."""
    third = len(samples) // 3
    faults = []
    for name in samples[0]:
        before = max(each[name] for each in samples[: 2 * third])
        after = max(each[name] for each in samples[2 * third :])
        if after > before * GROWTH + SLACK_MB.get(name, 0):
            faults.append(f"{name} still grows: from {before:.1f} to {after:.1f} MB")
    return faults


async def soak(cluster: HollowCluster, minutes: int) -> list[str]:
    ca, cert, key = map(cluster.pki, ("ca.crt", "admin.crt", "admin.key"))
    api = GrpcApi([cluster.grpc], ca=ca, cert=cert, key=key, rng=Random(), timeout_s=60)
    churn = Churn(cluster, api)
    pids = processes(cluster.pid)
    samples = []
    await churn.dead_webhook()
    print("minute rounds", *sample(cluster, pids), "(MB)", flush=True)
    began = time.perf_counter()
    rounds = 0
    while len(samples) < minutes:
        await churn.round(rounds)
        rounds += 1
        await asyncio.sleep(began + rounds * ROUND_S - time.perf_counter())
        if time.perf_counter() - began >= (len(samples) + 1) * SAMPLE_S:
            samples.append(sample(cluster, pids))
            print(len(samples), rounds, *(f"{mb:.2f}" for mb in samples[-1].values()), flush=True)
    await api.close()
    faults = growing(samples)
    if processes(cluster.pid) != pids:
        faults.append("a process was restarted")
    for log in (cluster.directory / "logs").iterdir():
        text = log.read_text(errors="replace")
        faults += [f"{log}: {sign}" for sign in ("stopped leading", "Traceback") if sign in text]
    return faults


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/soak churn", description=__doc__)
    parser.add_argument("--minutes", type=int, default=30, help="3 or more")
    minutes = max(3, parser.parse_args().minutes)
    top = Path(tempfile.mkdtemp(prefix="wherry-churn-"))
    port = first_port()
    print(f"data and logs are in {top}, and stay there after a failure", flush=True)
    flags = ("--nodes", "2", "--data-dir", str(top / "data"), "--ports-from", str(port))
    argv = [sys.executable, "-m", "wherry.cli", "up", "--runtime", "hollow", *flags]
    argv.append("--history-max-bytes=2Mi")  # it grows up to its bound
    said = top / "up.log"
    with said.open("wb") as output, subprocess.Popen(argv, stdout=output, stderr=output) as up:
        try:
            until(lambda: READY in said.read_text(), "wherry up")
            faults = asyncio.run(soak(HollowCluster(top / "data", port, up.pid), minutes))
        finally:
            up.terminate()
    print("\n".join(faults) or "holds")
    if not faults:
        shutil.rmtree(top)
    return bool(faults)


if __name__ == "__main__":
    sys.exit(main())
