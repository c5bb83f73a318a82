"""A node with real containers: pod starts against bare CRI calls, CPU and memory. Needs root.

A lab of its own has two equal nodes. The second has no agent, and its containerd is called directly.
"""

import argparse
import json
import os
import statistics
import sys
import time
from collections.abc import Iterable
from pathlib import Path

import grpc
from _bare_cri import COMMAND, IMAGE, BareCri
from _report import Report, cpu_s, rss_mb, wait_until

from lablib import bringup, teardown
from lablib.kubectl import Kubectl, has_condition
from lablib.layout import APISERVER_GRPC_PORT, Layout
from lablib.names import Role, Runtime
from lablib.processes import Processes
from lablib.steps import Steps, consoles
from wherry.wire.v1 import cluster_pb2 as wire
from wherry.wire.v1.cluster_pb2_grpc import ClusterStub

LAB = "nodebench"
SIZES = {1: 5, 10: 2, 30: 1}
"""Pairs in each turn, by replicas: short starts vary more."""
GOALS = {1: 1.39, 10: 1.34, 30: 1.15}
"""The ratios of docs/performance.md, and the 0.1 by which they vary between runs."""
IDLE_S = 20.0
EVENTS_S = 0.8
"""The agent writes the last Events within this time after Ready; their CPU counts too."""
LONGEST_S = 300.0
DEPLOYMENTS = wire.Resource(group="apps", version="v1", plural="deployments")
PODS = wire.Resource(version="v1", plural="pods")


class Deployment:
    """One Deployment, created and deleted again and again."""

    def __init__(self, channel: grpc.Channel) -> None:
        self._api = ClusterStub(channel)

    def start_s(self, replicas: int) -> float:
        """Create it; return the seconds until a watch has seen every pod Ready."""
        labels = {"app": "bench"}
        container = {"name": "main", "image": IMAGE, "command": COMMAND}
        pod = {"terminationGracePeriodSeconds": 1, "containers": [container]}
        template = {"metadata": {"labels": labels}, "spec": pod}
        spec = {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}
        body = json.dumps({"metadata": {"name": "bench"}, "spec": spec}).encode()
        revision = self._api.List(wire.ListRequest(resource=PODS)).revision
        watch = self._api.Watch(
            wire.WatchRequest(resource=PODS, revision=revision), timeout=LONGEST_S
        )
        ready: set[str] = set()
        began = time.perf_counter()
        self._api.Create(wire.CreateRequest(resource=DEPLOYMENTS, namespace="default", object=body))
        for batch in watch:
            pods = [json.loads(event.object) for event in batch.events if event.object]
            ready |= {pod["metadata"]["name"] for pod in pods if has_condition(pod, "Ready")}
            if len(ready) == replicas:
                return time.perf_counter() - began
        raise SystemExit("the watch ended before the pods were ready")

    def delete(self) -> None:
        """Delete it and wait until its pods are gone."""
        self._api.Delete(
            wire.DeleteRequest(resource=DEPLOYMENTS, namespace="default", name="bench")
        )
        wait_until(
            lambda: not self._api.List(wire.ListRequest(resource=PODS)).items,
            within_s=LONGEST_S,
            what="the end of the pods",
            every_s=0.3,
        )


def own_pids(layout: Layout, role: Role) -> dict[str, int]:
    """Return the pids of Wherry's own processes on the first host of a role."""
    host = layout.of(role)[0]
    found = {name: Processes(layout).state(host, name)[0] for name in host.processes(Runtime.CRI)}
    return {name: pid for name, pid in found.items() if pid and name != "containerd"}


def idle_percent(pids: Iterable[int]) -> float:
    before = {pid: cpu_s(pid) for pid in pids}
    time.sleep(IDLE_S)
    return 100 * sum(cpu_s(pid) - used for pid, used in before.items()) / IDLE_S


def wait_for_quiet() -> None:
    """Wait at most 5 s for the removal of the last pods, which goes on in agent and kernel."""

    def busy_s() -> float:
        user, nice, system = Path("/proc/stat").read_text().split()[1:4]
        return (int(user) + int(nice) + int(system)) / os.sysconf("SC_CLK_TCK")

    for _ in range(10):
        before_s = busy_s()
        time.sleep(0.5)
        if busy_s() - before_s < 0.15:
            return
    sys.stderr.write("the machine stays busy: this pair is disturbed\n")


def measure(report: Report, layout: Layout, ours: Deployment, bare: BareCri, turns: int) -> None:
    node = own_pids(layout, Role.NODE)
    pids = [*node.values(), *own_pids(layout, Role.MASTER).values()]
    bare.start_s(1)  # the first pod pulls images and makes the bridge
    ours.start_s(1)
    for replicas in SIZES:
        floors, ratios, cpus = [], [], []
        for _ in range(turns * SIZES[replicas]):
            ours.delete()
            wait_for_quiet()
            floors.append(bare.start_s(replicas))
            wait_for_quiet()
            before = sum(map(cpu_s, pids))
            ratios.append(ours.start_s(replicas) / floors[-1])
            time.sleep(EVENTS_S)
            cpus.append((sum(map(cpu_s, pids)) - before) / replicas)
        report.add(f"{replicas} by bare CRI calls", statistics.median(floors), "s")
        goal = f"<= {GOALS[replicas]}"
        report.add(f"{replicas} ready, to bare CRI calls", statistics.median(ratios), "x", goal)
        if replicas == max(SIZES):
            report.add("CPU of master and node for a pod", statistics.median(cpus), "s", "<= 0.06")
    report.add("idle node with 30 pods", idle_percent(node.values()), "% of core", "< 2")
    report.add("agent with 30 pods", rss_mb(node["agent"]), "MB", "< 70")


def run(report: Report, layout: Layout, turns: int) -> None:
    second = layout.of(Role.NODE)[1]
    Kubectl.of(layout)("cordon", second.name)
    Processes(layout).kill(second, "agent")
    files = [(layout.pki / name).read_bytes() for name in ("ca.crt", "admin.key", "admin.crt")]
    master = f"{layout.address(layout.of(Role.MASTER)[0])}:{APISERVER_GRPC_PORT}"
    direct = [("grpc.enable_http_proxy", 0)]
    with (
        grpc.secure_channel(master, grpc.ssl_channel_credentials(*files), direct) as api,
        grpc.insecure_channel(f"unix://{layout.containerd_socket(second)}") as runtime,
    ):
        bare = BareCri(runtime, layout.cgroup(second), layout.data_of(second))
        measure(report, layout, Deployment(api), bare, turns)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/bench node", description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--turns", type=int, default=3, help="the median of all pairs counts")
    flags = parser.parse_args()
    if flags.turns < 1:
        parser.error("--turns must be at least 1")
    report = Report("node")
    layout = bringup.up(LAB, 1, 2, Runtime.CRI, Steps(consoles()[1]))
    try:
        run(report, layout, flags.turns)
    finally:
        teardown.destroy(LAB)
    return report.finish(flags.json)


if __name__ == "__main__":
    sys.exit(main())
