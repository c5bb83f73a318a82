"""`wherry up`: cold start, memory and idle CPU of one master, 10,000 pods on 1,000 hollow nodes.

The goals for a master's start, memory and idle CPU are in `scripts/bench versus`.
"""

import argparse
import json
import os
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

from _report import Report, cpu_s, rss_mb, wait_until

PORT = 21000
PODS_A_NODE = 10
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
LONGEST_S = 600.0
IDLE_S = 20.0


class Cluster:
    """One `wherry up` on ports of its own."""

    def __init__(self, nodes: int) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="wherry-bench-"))
        self.began = time.perf_counter()
        self.process = subprocess.Popen(
            [
                *(sys.executable, "-m", "wherry.cli", "up", "--runtime", "hollow"),
                *("--nodes", str(nodes), "--ports-from", str(PORT)),
                *("--data-dir", str(self.directory), "--health-port", "0"),
            ],
            stdout=subprocess.DEVNULL,
            stderr=(self.directory / "up.log").open("wb"),
        )
        self._context: ssl.SSLContext | None = None

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """Make one request as administrator."""
        if self._context is None:
            pki = self.directory / "pki"
            context = ssl.create_default_context(cafile=str(pki / "ca.crt"))
            context.load_cert_chain(pki / "admin.crt", pki / "admin.key")
            self._context = context
        request = urllib.request.Request(  # our own server
            f"https://127.0.0.1:{PORT}{path}",
            method=method,
            data=None if body is None else json.dumps(body).encode(),
            headers={"Content-Type": "application/json"},
        )
        with urllib.request.urlopen(request, context=self._context, timeout=60) as answer:  # noqa: S310
            return json.loads(answer.read())

    def ready(self) -> bool:
        """Tell whether /readyz answers 200."""
        try:
            context = ssl.create_default_context(cafile=str(self.directory / "pki" / "ca.crt"))
            with urllib.request.urlopen(
                f"https://127.0.0.1:{PORT}/readyz", context=context, timeout=1
            ) as answer:
                return bool(answer.status == 200)
        except (OSError, urllib.error.URLError):
            return False

    def ready_nodes(self) -> int:
        """Count the nodes that are Ready."""
        return sum(
            condition["type"] == "Ready" and condition["status"] == "True"
            for node in self.call("GET", "/api/v1/nodes")["items"]
            for condition in node["status"].get("conditions", [])
        )

    def children(self) -> dict[str, int]:
        """Return pids by subcommand."""
        found = {}
        for entry in Path("/proc").iterdir():
            if not entry.name.isdigit():
                continue
            try:
                argv = (entry / "cmdline").read_bytes().split(b"\0")
                parent = int((entry / "stat").read_text().rpartition(")")[2].split()[1])
            except OSError:
                continue
            if parent == self.process.pid and b"wherry.cli" in argv:
                found[argv[argv.index(b"wherry.cli") + 1].decode()] = int(entry.name)
        return found

    def stop(self) -> None:
        """Stop and remove everything."""
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(timeout=60)
        shutil.rmtree(self.directory)


def cold_start(report: Report) -> None:
    cluster = Cluster(nodes=1)
    try:
        wait_until(cluster.ready, within_s=60, what="/readyz")
        report.add("cold start to /readyz", time.perf_counter() - cluster.began, "s")
        wait_until(lambda: len(cluster.children()) == 5, within_s=30, what="all processes")
        wait_until(lambda: cluster.ready_nodes() == 1, within_s=60, what="a Ready node")
        report.add("cold start to a Ready node", time.perf_counter() - cluster.began, "s")
        time.sleep(5)  # let start-up work end: idle is measured, not waited for
        pids = cluster.children()
        total = 0.0
        for name, pid in sorted(pids.items()):
            memory = rss_mb(pid)
            if name != "agent":
                total += memory
            report.add(f"RSS of {name}", memory, "MB")
        report.add("RSS of one master's processes", total, "MB")
        idle = idle_percent(pids)
        for name, percent in sorted(idle.items()):
            report.add(f"idle CPU of {name}", percent, "%")
        report.add("idle CPU of the host", sum(idle.values()), "%")
    finally:
        cluster.stop()


def idle_percent(pids: dict[str, int]) -> dict[str, float]:
    """Return the share of a core that each process uses in the next `IDLE_S`."""
    before = {name: cpu_s(pid) for name, pid in pids.items()}
    time.sleep(IDLE_S)
    return {name: (cpu_s(pid) - before[name]) / IDLE_S * 100 for name, pid in pids.items()}


def many(report: Report, nodes: int) -> None:
    """Register nodes, run ten pods on each, rest, and delete the pods."""
    cluster, replicas = Cluster(nodes), nodes * PODS_A_NODE

    def phase(what: str, done: Callable[[], bool], goal: str) -> None:
        pids = cluster.children()
        before = {name: cpu_s(pid) for name, pid in pids.items()}
        took_s = wait_until(done, within_s=LONGEST_S, what=what, every_s=1.0)
        report.add(f"{what} after", took_s, "s", goal)
        for name, pid in sorted(cluster.children().items()):
            report.add(f"{what}: CPU of {name}", cpu_s(pid) - before.get(name, 0.0), "s")

    def available() -> int:
        status = cluster.call("GET", f"{DEPLOYMENTS}/many").get("status", {})
        return int(status.get("availableReplicas", 0))

    try:
        wait_until(cluster.ready, within_s=60, what="/readyz")
        phase(f"{nodes:,} nodes Ready", lambda: cluster.ready_nodes() == nodes, "<= 60")
        cluster.call("POST", DEPLOYMENTS, deployment(replicas))
        phase(f"{replicas:,} pods Running", lambda: available() == replicas, "<= 60")
        time.sleep(IDLE_S)  # events are still being written
        pids = {**cluster.children(), "up": cluster.process.pid}
        idle = idle_percent(pids)
        for name, pid in sorted(pids.items()):
            report.add(f"with these pods: idle CPU of {name}", idle[name], "%")
            report.add(f"with these pods: RSS of {name}", rss_mb(pid), "MB")
        report.add("with these pods: idle CPU", sum(idle.values()), "%", "< 30")
        report.add("with these pods: RSS", sum(map(rss_mb, pids.values())), "MB", "< 1500")
        cluster.call("DELETE", f"{DEPLOYMENTS}/many")
        phase(
            f"{replicas:,} pods deleted",
            lambda: not cluster.call("GET", "/api/v1/pods?limit=1")["items"],
            "<= 90",
        )
    finally:
        cluster.stop()


def deployment(replicas: int) -> dict[str, Any]:
    labels = {"app": "many"}
    spec = {"containers": [{"name": "c", "image": "nginx"}]}
    template = {"metadata": {"labels": labels}, "spec": spec}
    return {
        "metadata": {"name": "many"},
        "spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template},
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--nodes", type=int, default=1000, help="the goals are for 1,000")
    options = parser.parse_args()
    cores = sorted(os.sched_getaffinity(0))[:2]
    os.sched_setaffinity(0, cores)  # the figures are for two cores
    report = Report("up")
    cold_start(report)
    many(report, options.nodes)
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
