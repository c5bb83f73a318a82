"""A node beside one with the kubelet and kube-proxy, under three masters and with 300 Services.

Wherry's bytes are those of agent, proxy, DNS and overlay. On the other node, DNS and overlay are
stopped.
"""

import json
import secrets
import sys
import time
from collections.abc import Sequence
from functools import partial
from typing import Any

from _report import Report, wait_until
from links import download
from links.pairs import add_counts, add_times, seconds_until, side_by_side

from lablib import bringup, network, teardown
from lablib.chaos import pods
from lablib.kubectl import Kubectl, ready_nodes
from lablib.layout import Layout
from lablib.names import Host, Role, Runtime
from lablib.processes import Processes
from lablib.shell import in_netns, run
from lablib.slow.link import LinkShape
from lablib.steps import Steps, consoles

LAB = "blinks"
PROCESSES = {"node-1": ("proxy", "agent", "dns", "overlay"), "node-2": ("kube-proxy", "kubelet")}
RESTARTS = {
    "1 Mbit/s": LinkShape("1mbit"),
    "2 Mbit/s, 150 ms": LinkShape("2mbit", 75),
    "10 Mbit/s, 300 ms, 1 % loss": LinkShape("10mbit", 150, 1),
    "10 Mbit/s, 150 ms, 5 % loss": LinkShape("10mbit", 75, 5),
}


def _object(kind: str, name: str, **fields: Any) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}


def _service(name: str) -> dict[str, Any]:
    return _object("Service", name, spec={"selector": {"app": "web"}, "ports": [{"port": 80}]})


class Nodes:
    """The two nodes of the lab, Wherry's first."""

    def __init__(self, layout: Layout) -> None:
        self.layout = layout
        self.hosts = layout.of(Role.NODE)
        self.kubectl = Kubectl.of(layout)
        self.processes = Processes(layout)

    def prepare(self) -> None:
        """Pull the image on both nodes, and create the Services."""
        self.start_pods()
        pods.create(self.kubectl, pods.idle_deployment("web", 3))
        self.kubectl("rollout", "status", "deployment/web")
        pods.create(self.kubectl, *(_service(f"web-{number}") for number in range(300)))
        for process in ("dns", "overlay"):
            self.processes.stop(self.hosts[1], process)

    def slow_down(self, shape: LinkShape) -> None:
        for host in self.hosts:
            network.bridge_port(self.layout, host).slow_down(shape)

    def moved_bytes(self, since: Sequence[int] = (0, 0)) -> list[int]:
        """Return what each node has sent and received."""
        totals = []
        for host, before in zip(self.hosts, since, strict=True):
            shown = run(["ip", "-j", "-s", "-n", self.layout.netns(host), "link", "show", "eth0"])
            counters = json.loads(shown)[0]["stats64"]
            totals.append(counters["rx"]["bytes"] + counters["tx"]["bytes"] - before)
        return totals

    def stop(self) -> None:
        for host in self.hosts:
            for process in PROCESSES[host.name]:
                self.processes.stop(host, process)

    def start(self, host: Host) -> None:
        for process in PROCESSES[host.name]:
            bringup.launch(self.layout, self.processes, [host], process)

    def restart(self, shape: LinkShape) -> list[float | None]:
        """Start the stopped nodes in turn; return when each has the rule of a new Service."""
        name = f"new-{secrets.token_hex(3)}"
        pods.create(self.kubectl, _service(name))
        address = self.kubectl("get", "service", name, "-o=jsonpath={.spec.clusterIP}")
        self.slow_down(shape)

        def has_rule(host: Host) -> bool:
            rules = ["iptables", "-w", "-t", "nat", "-S", "KUBE-SERVICES"]
            return f"{address}/32" in run(in_netns(self.layout.netns(host), rules))

        times_s = []
        for host in self.hosts:  # a start takes both cores
            began = time.perf_counter()
            self.start(host)
            times_s.append(seconds_until(partial(has_rule, host), began))
        return times_s

    def start_pods(self, config_maps: Sequence[str] = ()) -> list[float | None]:
        """Return how long a new pod takes to run on each node."""

        def start_pod(host: Host) -> float | None:
            name = f"pod-{secrets.token_hex(3)}"
            began = time.perf_counter()
            pod = pods.idle_pod(name, host.name)
            pod["spec"]["volumes"] = [{"name": n, "configMap": {"name": n}} for n in config_maps]
            mounts = [{"name": n, "mountPath": f"/{n}"} for n in config_maps]
            pod["spec"]["containers"][0]["volumeMounts"] = mounts
            pods.create(self.kubectl, pod)
            wait = ("wait", "--for=condition=Ready", f"pod/{name}")
            return seconds_until(lambda: not self.kubectl.attempt(*wait).returncode, began)

        return side_by_side(self.hosts, start_pod)


def measure_bytes(report: Report, nodes: Nodes) -> None:
    nodes.stop()
    before = nodes.moved_bytes()
    add_times(report, "a start on a fast link", nodes.restart(LinkShape()))
    time.sleep(15)  # lists that end after the proxy's first sync belong to the start
    ours, theirs = nodes.moved_bytes(before)
    add_counts(report, "bytes of a start", [ours / 1000, theirs / 1000], "kB")
    report.add("bytes of a start", ours / theirs, "x", "<= 3")
    before = nodes.moved_bytes()
    time.sleep(60)
    add_counts(report, "idle", [each / 60 for each in nodes.moved_bytes(before)], "B/s")


def measure_download(report: Report, nodes: Nodes, queue_s: int) -> None:
    layout = nodes.layout
    master = nodes.layout.of(Role.MASTER)[0]
    program = [sys.executable, "-I", download.__file__]
    address = str(layout.address(master))
    nodes.slow_down(LinkShape("10mbit", queue_ms=1000 * queue_s))
    nodes.processes.start(master, "download", [*program, "serve", address])
    wait_until(
        lambda: bool(network.listener(layout, master, download.PORT)), within_s=30, what="a server"
    )
    for host in nodes.hosts:
        nodes.processes.start(host, "download", [*program, "fetch", address])
    not_ready: set[str] = set()
    for _ in range(20):  # longer than a node's grace period
        time.sleep(3)
        not_ready |= PROCESSES.keys() - ready_nodes(layout)
    line = f"a download with a queue of {queue_s} s"
    counts = [int(name in not_ready) for name in PROCESSES]
    add_counts(report, f"{line}, NotReady", counts, "nodes", "<= 0")
    add_times(report, f"{line}, a pod", nodes.start_pods())
    for host in (*nodes.hosts, master):
        nodes.processes.kill(host, "download")


def measure_narrow_path(report: Report, nodes: Nodes) -> None:
    nodes.stop()
    for host in nodes.layout.hosts:
        run(in_netns(nodes.layout.netns(host), ["sysctl", "-qw", "net.ipv4.tcp_mtu_probing=1"]))
    nodes.slow_down(LinkShape(mtu=1420))
    side_by_side(nodes.hosts, nodes.start)
    add_times(report, "a start and a pod, packets above 1420 lost", nodes.start_pods())


def measure_config_maps(report: Report, nodes: Nodes) -> None:
    names = [f"large-{number}" for number in range(4)]
    for name in names:
        data = {"x": secrets.token_urlsafe(675_000)}
        pods.create(nodes.kubectl, _object("ConfigMap", name, data=data))
    nodes.slow_down(LinkShape("2mbit"))
    add_times(report, "a pod with 3.6 MB of ConfigMaps at 2 Mbit/s", nodes.start_pods(names))


def measure(report: Report) -> None:
    layout = bringup.up(LAB, 3, 2, Runtime.CRI, Steps(consoles()[1]), kubelets=("node-2",))
    try:
        nodes = Nodes(layout)
        nodes.prepare()
        measure_bytes(report, nodes)
        for queue_s in (3, 2):
            measure_download(report, nodes, queue_s)
        for link, shape in RESTARTS.items():
            nodes.stop()
            add_times(report, f"a start at {link}", nodes.restart(shape))
        measure_narrow_path(report, nodes)
        measure_config_maps(report, nodes)
    finally:
        teardown.destroy(LAB)
