"""The scheduler's decisions alone, a backlog end to end, and the delay of EndpointSlices.

Decisions are made without the API, for pods of many Deployments onto empty nodes.
Every pod has requests and a controller, so that spreading counts. In the second round a fifth
of the pods has a rule: anti-affinity by node, affinity by zone, or a constraint by zone.
A decision's CPU time is compared with that on 100 nodes, and with that of pods without rules.
"""

import argparse
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from itertools import islice, product
from pathlib import Path
from statistics import median, quantiles
from typing import Any

from _backlog import place
from _report import Report
from _slices import ENDPOINTS, delays_s
from matplotlib.figure import Figure

from support.objects.scheduling import cluster, node, pod
from wherry.scheduler.cache.node_info import PodInfo
from wherry.scheduler.core import Bind, schedule
from wherry.scheduler.equivalence import EquivalenceCache
from wherry.scheduler.plugins.default import DEFAULT_PROFILE

SIZES = ((100, 1000), (1000, 5000), (5000, 5000))
"""Nodes, and pods of the backlog."""
GROWTH_BOUNDS = {1000: "<= 1.45", 5000: "<= 2.6"}
RULES_BOUNDS = {100: "<= 2.1", 1000: "<= 4.1", 5000: "<= 3.8"}
BACKLOG_BOUNDS = {100: ">= 1.65", 1000: ">= 1.6", 5000: ">= 1.45"}
SLICES_BOUND = "<= 8"
PODS = 500
DEPLOYMENTS = 40
ZONES = 3
ROUNDS = 9
ZONE = "topology.kubernetes.io/zone"
HOST = "kubernetes.io/hostname"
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


def decision_rates() -> dict[tuple[int, bool], float]:
    """Return the median of pods a second of CPU time, by nodes and by whether pods have rules.

    The cases take turns, because a shared processor's speed changes from second to second.
    """
    rates = defaultdict(list)
    for _, (nodes, _pods), ruled in product(range(ROUNDS), SIZES, (False, True)):
        rates[nodes, ruled].append(_round(nodes, ruled=ruled))
    return {case: median(found) for case, found in rates.items()}


def _round(nodes: int, *, ruled: bool) -> float:
    cache = cluster(
        node(f"n{n:04}", cpu="32", memory="64Gi", labels={ZONE: f"z{n % ZONES}"})
        for n in range(nodes)
    )
    pods = list(islice(backlog(ruled=ruled), PODS))
    start = 0
    known = EquivalenceCache()
    began = time.process_time()
    for pick, info in enumerate(pods):
        alike = known.class_for_pod(info)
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
        axes.plot([nodes for nodes, _ in SIZES], values, marker="o")
        axes.set_ylim(0, max(values) * 1.1)
    figure.savefig(file)


def measure(report: Report) -> dict[str, list[float]]:
    """Report decisions and backlogs; return the curves of the plot."""
    curves: defaultdict[str, list[float]] = defaultdict(list)
    rates = decision_rates()
    for nodes, pods in SIZES:
        decided = rates[nodes, False]
        ruled = rates[nodes, True]
        decision_ms = curves["decision, ms a pod"]
        decision_ms.append(1000 / decided)
        line = f"decisions on {nodes:,} nodes"
        report.add(line, decided, "pods/s")
        if goal := GROWTH_BOUNDS.get(nodes):
            report.add(f"{line}, CPU to 100 nodes", decision_ms[-1] / decision_ms[0], "x", goal)
        report.add(f"{line}, a fifth with rules", ruled, "pods/s")
        report.add(f"{line}, CPU with rules to without", decided / ruled, "x", RULES_BOUNDS[nodes])
        created, bound, memory = place(nodes, pods)
        line = f"a backlog of {pods:,} pods onto {nodes:,} nodes"
        report.add(line, bound, "pods/s")
        report.add(f"{line}, to creation", bound / created, "x", BACKLOG_BOUNDS[nodes])
        report.add(f"RSS of the scheduler with {nodes:,} nodes", memory, "MB")
        curves["end to end, ms a pod"].append(1000 / bound)
        curves["scheduler's memory, MB"].append(memory)
    return curves


def slices(report: Report, changes: int) -> None:
    delays, writes = zip(*delays_s(changes), strict=True)
    p99_s = quantiles(delays, n=100, method="inclusive")[98]
    line = f"slices of {ENDPOINTS:,} endpoints follow a pod"
    report.add(f"{line}, median", median(delays) * 1000, "ms")
    report.add(f"{line}, p99", p99_s * 1000, "ms")
    report.add("the pod's write, median", median(writes) * 1000, "ms")
    report.add(f"{line}, p99 to the write", p99_s / median(writes), "x", SLICES_BOUND)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--plot", type=Path, help="draw time and memory into this PNG or SVG file")
    parser.add_argument("--changes", type=int, default=100, help="of a pod's readiness")
    options = parser.parse_args()
    if not 2 <= options.changes <= ENDPOINTS:
        parser.error(f"--changes must be from 2 to {ENDPOINTS}")
    report = Report("scheduler")
    curves = measure(report)
    slices(report, options.changes)
    if options.plot:
        plot(curves, options.plot)
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
