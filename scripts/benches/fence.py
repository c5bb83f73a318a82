"""A pod's start beside the most NetworkPolicies that a fence allows, to its start without.

Needs root.

The fenced namespace has all its 30 pods on the lab's one node. It creates policies of one costly
shape until the fence refuses. Each selects other pods, and nearly all name every namespace, so that
the start of another namespace's pod changes their rules.
"""

import argparse
import statistics
import sys
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any

from _bare_cri import COMMAND, IMAGE
from _report import Report, wait_for_quiet

from lablib import bringup, teardown
from lablib.kubectl import has_condition
from lablib.names import Runtime
from lablib.steps import Steps, consoles
from wherry.api import Json
from wherry.api.errors import ForbiddenError
from wherry.api.objects import fence
from wherry.client import Client

LAB = "fencebench"
TENANT = "tenant"
PODS = 30
STARTS = 4
LONGEST_S = 300
POLICIES = f"/apis/networking.k8s.io/v1/namespaces/{TENANT}/networkpolicies"
ANYONE: Json = {"namespaceSelector": {}}
_numbers = count()


def block() -> Json:
    number = next(_numbers)
    return {"ipBlock": {"cidr": f"10.{number // 250 % 90}.{number % 250}.1/32"}}


def port(span: int = 0) -> Json:
    first = 1 + next(_numbers) % 30_000
    return {"port": first, "endPort": first + span}


def overlapping_ranges(side: str) -> list[Json]:
    return [{side: [block()], "ports": [port(30_000)]} for _ in range(55)]


def many_selectors(side: str) -> list[Json]:
    return [{side: [ANYONE, *(block() for _ in range(4))], "ports": [port(9) for _ in range(3)]}]


def many_ports(side: str) -> list[Json]:
    peers = [ANYONE, *(block() for _ in range(100))]
    return [{side: peers, "ports": [port(30_000) for _ in range(397)]}]


def named_ports(side: str) -> list[Json]:
    return [{side: [ANYONE, block()], "ports": [{"port": f"p{n}"} for n in range(24)]}]


Shape = Callable[[str], list[Json]]
SHAPES: tuple[Shape, ...] = (overlapping_ranges, many_selectors, many_ports, named_ports)


def manifest(kind: str, name: str, spec: Json, version: str = "v1", **meta: Any) -> Json:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, **meta}, "spec": spec}


def pod(name: str, containers: int = 1, ports: int = 0) -> Json:
    """Return a pod whose containers have the same names for ports, and other numbers."""
    main, *init = [
        {
            "name": f"c{index}",
            "image": IMAGE,
            "command": ["true"] if index else COMMAND,
            "resources": {"limits": {"memory": "64Mi"}},
            "ports": [{"name": f"p{n}", "containerPort": port()["port"]} for n in range(ports)],
        }
        for index in range(containers)
    ]
    spec = {"terminationGracePeriodSeconds": 1, "containers": [main], "initContainers": init}
    return manifest("Pod", name, spec, labels={"name": name})


def fill_fence(cluster: Client, shape: Shape) -> int:
    """Create policies until the fence refuses one; return their number."""
    for number in count():
        others = sorted({f"p{number % PODS}", f"p{number // PODS}"})
        selector = {"matchExpressions": [{"key": "name", "operator": "NotIn", "values": others}]}
        spec = {"podSelector": selector, "ingress": shape("from"), "egress": shape("to")}
        policy = manifest("NetworkPolicy", f"n{number}", spec, "networking.k8s.io/v1")
        try:
            cluster.create(policy, namespace=TENANT)
        except ForbiddenError:
            if not number:
                raise
            break
    return number


def start_s(cluster: Client) -> float:
    """Return the seconds from a pod's creation until a watch sees it Ready."""
    wait_for_quiet()
    began = time.perf_counter()
    cluster.create(pod("other"))
    events = cluster.watch("pod/other", timeout=LONGEST_S)
    next(each for _, each in events if has_condition(each, "Ready"))
    took_s = time.perf_counter() - began
    cluster.delete("pod/other")
    cluster.wait("pod/other", "delete", timeout=LONGEST_S)
    return took_s


def measure(report: Report, cluster: Client, turns: int) -> None:
    cluster.create(manifest("Namespace", TENANT, {}, labels={fence.LABEL: "true"}))
    cluster.wait(f"quota/{fence.LIMITS}", lambda q: "used" in q.get("status", {}), namespace=TENANT)
    cluster.create([pod(f"p{n}", containers=4, ports=25) for n in range(PODS)], namespace=TENANT)
    cluster.wait("pods", "condition=Ready", namespace=TENANT, timeout=LONGEST_S)
    for shape in SHAPES:
        alone = list[float]()
        beside = list[float]()
        policies = 0
        for _ in range(turns):
            alone += [start_s(cluster) for _ in range(STARTS)]
            policies = fill_fence(cluster, shape)
            beside += [start_s(cluster) for _ in range(STARTS)]
            cluster.request("DELETE", POLICIES)
        name = shape.__name__.replace("_", " ")
        usual_s = statistics.median(alone)
        report.add(f"{name}: policies that the fence allows", policies, "objects")
        report.add(f"{name}: a start without them", usual_s, "s")
        report.add(f"{name}: a start beside them", statistics.median(beside) / usual_s, "x", "<= 2")
        report.add(f"{name}: the slowest start beside them", max(beside) / usual_s, "x")


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/bench fence", description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--turns", type=int, default=2, help=f"each has {STARTS} pairs of starts")
    flags = parser.parse_args()
    if flags.turns < 1:
        parser.error("--turns must be at least 1")
    report = Report("fence")
    layout = bringup.up(LAB, 1, 1, Runtime.CRI, Steps(consoles()[1]))
    try:
        with Client(layout.kubeconfig) as cluster:
            measure(report, cluster, flags.turns)
    finally:
        teardown.destroy(LAB)
    return report.finish(flags.json)


if __name__ == "__main__":
    sys.exit(main())
