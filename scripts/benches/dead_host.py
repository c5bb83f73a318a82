"""How long a dead host's pods get connections, beside kube-proxy; and what the pings cost.

The first lab has Wherry's proxy on node-1 and kube-proxy on node-2. Its master lives, or kube-proxy
would never hear that node-3 has died. The second lab has ten idle nodes. Needs root.
"""

import argparse
import asyncio
import json
import sys
import time
from pathlib import Path

from _report import Report, fine_cpu_s

from lablib import state
from lablib.chaos import connections, experiment, lost_host
from lablib.errors import LabError
from lablib.kubectl import Kubectl
from lablib.layout import Layout
from lablib.processes import Processes
from lablib.shell import in_netns, run
from lablib.steps import Steps, consoles
from support.clusters.lab import running_lab

DEAD_S = 70
IDLE_NODES = 10
SETTLE_S = 45
IDLE_S = 120
ETHERNET_BYTES = 14
_COUNT_TUNNEL = """
table ip bench {
    counter tunnel {}
    chain in { type filter hook input priority -500; udp dport 8472 counter name tunnel; }
    chain out { type filter hook output priority -500; udp dport 8472 counter name tunnel; }
}
"""


def last_failures_s(layout: Layout) -> dict[str, float]:
    """Kill node-3; return for each way when its last failed connection began."""
    trial = experiment.Experiment(
        layout,
        Kubectl.of(layout),
        Processes(layout),
        Steps(consoles()[1]),
        clauses=(),
        sabotages={},
        timeout_s=experiment.PATIENCE_S,
    )
    found: dict[str, float] = {}

    async def scenario(_: experiment.Experiment) -> None:
        outage = await lost_host.measure_outage(trial, layout.host("node-3"), DEAD_S)
        for way, attempts in outage.ways.items():
            while_dead = [each for each in attempts if each.began_s < outage.healed_s]
            found[way] = connections.last_failure_s(while_dead, outage.died_s)

    asyncio.run(experiment.run(trial, scenario))
    if trial.verdict.broken:
        raise LabError("\n".join(trial.verdict.broken))
    return found


def report_idle_cost(report: Report, layout: Layout) -> None:
    """Report the whole overlay's CPU time on one node, and its tunnel's bytes in and out."""
    host = layout.host("node-1")
    nft = in_netns(layout.netns(host), ["nft"])
    pid = Processes(layout).state(host, "overlay")[0] or 0
    time.sleep(SETTLE_S)
    run([*nft, "-f", "-"], stdin=_COUNT_TUNNEL)
    before_s = fine_cpu_s(pid)
    time.sleep(IDLE_S)
    percent = 100 * (fine_cpu_s(pid) - before_s) / IDLE_S
    listed = json.loads(run([*nft, "--json", "list", "counter", "ip", "bench", "tunnel"]))
    counter = listed["nftables"][-1]["counter"]
    on_wire = counter["bytes"] + ETHERNET_BYTES * counter["packets"]
    peers = IDLE_NODES - 1
    report.add(f"CPU of an idle overlay with {peers} peers", percent, "% of core")
    report.add("traffic for each peer, in and out", on_wire / IDLE_S / peers, "bytes/s")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path)
    options = parser.parse_args()
    report = Report("dead_host")
    with running_lab("--masters=1", "--nodes=3", "--kubelet=node-2", "--no-demo") as (lab, _):
        found = last_failures_s(state.running(lab.name))
    wherry_s = found["ClusterIP on node-1"]
    kube_proxy_s = found["ClusterIP on node-2"]
    report.add("last failed connection after the death: Wherry", wherry_s, "s")
    report.add("last failed connection after the death: kube-proxy", kube_proxy_s, "s")
    report.add("Wherry to kube-proxy", wherry_s / kube_proxy_s, "x", "<= 0.1")
    with running_lab("--masters=1", f"--nodes={IDLE_NODES}", "--no-demo") as (lab, _):
        report_idle_cost(report, state.running(lab.name))
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
