"""The CPU that `Client` takes in the user's process, beside kr8s, lightkube and the official
client.

All use their blocking calls against one hollow cluster. The import counts until the first answer,
since libraries load parts of themselves late. The watches run side by side, and get the same
changes of pods as they happen.
"""

import argparse
import asyncio
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from _client_worker import LIBRARIES
from _report import Report

from support.clusters.hollow import hollow_cluster
from wherry.client import AsyncClient

WRITERS = 20
PEERS = ("kr8s", "lightkube", "official")


def pod(number: int) -> dict[str, Any]:
    """Return a pod that no scheduler takes, so that only this script changes it."""
    container = {
        "name": "web",
        "image": "nginx",
        "ports": [{"containerPort": 80}],
        "env": [{"name": "MODE", "value": "production"}],
        "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
    }
    spec = {"schedulerName": "none", "containers": [container]}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": f"pod-{number}"}, "spec": spec}


async def write(kubeconfig: Path, numbers: range, pods: int) -> None:
    """Create the pods with numbers below `pods`, and change one for each higher number."""

    async def work(share: range) -> None:
        for number in share:
            if number < pods:
                await cluster.create(pod(number))
            else:
                await cluster.annotate(f"pod/pod-{number % pods}", {"change": str(number)})

    async with AsyncClient(kubeconfig) as cluster:
        await cluster.wait("serviceaccount/default")
        await asyncio.gather(*(work(numbers[first::WRITERS]) for first in range(WRITERS)))


def read_line(worker: "subprocess.Popen[bytes]") -> bytes:
    if worker.stdout is None or not (line := worker.stdout.readline()):
        raise SystemExit(f"{worker.args!r} has failed")
    return line


def measure(kubeconfig: Path, requests: int, pods: int, events: int) -> dict[str, list[float]]:
    """Return each library's CPU seconds for import, get, create, list and watch."""
    asyncio.run(write(kubeconfig, range(pods), pods))
    env = os.environ | {"KUBECONFIG": str(kubeconfig), "NO_PROXY": "*", "no_proxy": "*"}
    seconds = {}
    workers = {}
    with ExitStack() as stack:
        for library in LIBRARIES:
            command = [sys.executable, "-m", "_client_worker", library]
            subprocess.check_output([*command, "0", "0", "0"], env=env)  # compiles the imports
            command += map(str, (requests, pods, events))
            worker = stack.enter_context(subprocess.Popen(command, env=env, stdout=subprocess.PIPE))
            stack.callback(worker.kill)
            seconds[library] = [float(read_line(worker)) for _ in range(4)]
            workers[library] = worker
            read_line(worker)  # it watches
        asyncio.run(write(kubeconfig, range(pods, pods + events), pods))
        for library, worker in workers.items():
            seconds[library].append(float(read_line(worker)))
    return seconds


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--quick", action="store_true", help="fewer requests, pods and events")
    options = parser.parse_args()
    requests, pods, events = (100, 200, 500) if options.quick else (300, 1000, 10_000)
    with tempfile.TemporaryDirectory() as directory, hollow_cluster(Path(directory)) as cluster:
        seconds = measure(cluster.kubeconfig, requests, pods, events)
    report = Report("client")
    tasks = (
        "import and first get",
        "get",
        "create",
        f"list of {pods:,} pods",
        f"{events:,} watch events",
    )
    for index, task in enumerate(tasks):
        for library, values in seconds.items():
            report.add(f"{task}: {library}", values[index] * 1000, "ms CPU")
        best = min(seconds[peer][index] for peer in PEERS)
        report.add(f"{task}: Client to the best other", seconds["Client"][index] / best, "x")
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
