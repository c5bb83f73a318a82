"""The scheduler's decisions alone, a backlog end to end, and the delay of EndpointSlices.

Decisions are made without the API, for pods of many Deployments onto empty nodes.
Every pod has requests and a controller, so that spreading counts. In the second round a fifth
of the pods has a rule: anti-affinity by node, affinity by zone, or a constraint by zone.
"""

import argparse
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from statistics import quantiles
from typing import Any

from _backlog import place
from _report import Report
from _slices import ENDPOINTS, delays_ms
from matplotlib.figure import Figure

from support.objects.scheduling import cluster, node, pod
from wherry.scheduler.cache.node_info import PodInfo
from wherry.scheduler.core import Bind, schedule
from wherry.scheduler.equivalence import EquivalenceCache
from wherry.scheduler.plugins.default import DEFAULT_PROFILE

SIZES = ((100, 1000, ">= 1000"), (1000, 5000, ">= 800"), (5000, 5000, ">= 500"))
"""Nodes, pods of the backlog, and its goal."""
DECISION_GOALS = {1000: (">= 5000", ">= 500")}
PODS, DEPLOYMENTS, ZONES, ROUNDS = 500, 40, 3, 3
ZONE, HOST = "topology.kubernetes.io/zone", "kubernetes.io/hostname"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"


def rule(kind: int, labels: dict[str, str]) -> dict[str, Any]:
    """Return one of three rules about pods with these labels."""
    selector = {"labelSelector": {"matchLabels": labels}}
    if kind == 0:
        terms = {REQUIRED: [{"topologyKey": HOST, **selector}]}
        return {"affinity": {"podAntiAffinity": terms}}
    if kind == 1:
        terms = {REQUIRED: [{"topologyKey": ZONE, **selector}]}
        return {"affinity": {"podAffinity": terms}}
    constraint = {"topologyKey": ZONE, "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}
    return {"topologySpreadConstraints": [constraint | selector]}


def backlog(*, ruled: bool) -> Iterator[PodInfo]:
    """Yield pods as they come when many Deployments are created at once: by turns."""
    serial = 0
    while True:
        for number in range(DEPLOYMENTS):
            serial += 1
            labels = {"app": f"app-{number}", "pod-template-hash": "5d8f"}
            more = rule(number // 5 % 3, labels) if ruled and number % 5 == 0 else {}
            yield pod(
                f"p{serial}",
                cpu="100m",
                memory="128Mi",
                labels=labels,
                owner=f"rs-{number}",
                **more,
            )


def decide(nodes: int, *, ruled: bool) -> float:
    """Return pods a second of CPU time, in the best of several rounds."""
    return max(_round(nodes, ruled=ruled) for _ in range(ROUNDS))


def _round(nodes: int, *, ruled: bool) -> float:
    cache = cluster(
        node(f"n{n:04}", cpu="32", memory="64Gi", labels={ZONE: f"z{n % ZONES}"})
        for n in range(nodes)
    )
    pods = list(islice(backlog(ruled=ruled), PODS))
    start, known = 0, EquivalenceCache()
    began = time.process_time()
    for pick, info in enumerate(pods):
        alike = known.of(info)
        decision = schedule(info, cache, DEFAULT_PROFILE, start=start, pick=pick, alike=alike)
        if not isinstance(decision, Bind):
            raise SystemExit(f"{info.key}: {decision.message}")
        start += decision.examined
        cache.set_pod(info, decision.node)
    return PODS / (time.process_time() - began)


def plot(curves: dict[str, list[float]], file: Path) -> None:
    """Draw each figure over the number of nodes."""
    figure = Figure(figsize=(10, 3), layout="constrained")
    for number, (title, values) in enumerate(curves.items(), 1):
        axes = figure.add_subplot(1, len(curves), number, title=title, xlabel="nodes")
        axes.plot([nodes for nodes, _, _ in SIZES], values, marker="o")
        axes.set_ylim(0, max(values) * 1.1)
    figure.savefig(file)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--plot", type=Path, help="draw time and memory into this PNG or SVG file")
    options = parser.parse_args()
    report = Report("scheduler")
    curves: defaultdict[str, list[float]] = defaultdict(list)
    for nodes, pods, goal in SIZES:
        plain, mixed = DECISION_GOALS.get(nodes, ("", ""))
        decided = decide(nodes, ruled=False)
        report.add(f"decisions on {nodes:,} nodes", decided, "pods/s", plain)
        line = f"the same, a fifth of the pods with rules, {nodes:,} nodes"
        report.add(line, decide(nodes, ruled=True), "pods/s", mixed)
        bound, memory = place(nodes, pods)
        report.add(f"a backlog of {pods:,} pods onto {nodes:,} nodes", bound, "pods/s", goal)
        report.add(f"RSS of the scheduler with {nodes:,} nodes", memory, "MB")
        curves["decision, ms a pod"].append(1000 / decided)
        curves["end to end, ms a pod"].append(1000 / bound)
        curves["scheduler's memory, MB"].append(memory)
    shares = quantiles(delays_ms(), n=100)
    report.add(f"slices of {ENDPOINTS:,} endpoints follow a pod, median", shares[49], "ms")
    report.add(f"slices of {ENDPOINTS:,} endpoints follow a pod, p99", shares[98], "ms", "<= 100")
    if options.plot:
        plot(curves, options.plot)
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
