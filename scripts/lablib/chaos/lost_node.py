"""A node is cut off: its pods leave their Services and are replaced, and its subnet is kept."""

import asyncio
import re
from typing import Any, Final

from lablib import bringup, demo, kubectl, network
from lablib.chaos import pods
from lablib.chaos.contract import Clause
from lablib.chaos.experiment import PATIENCE_S, Experiment, aside, check_traffic, pods_on
from lablib.chaos.timeline import Kind
from lablib.layout import Layout
from lablib.names import Host, Role
from lablib.shell import in_netns, run
from lablib.waiting import CLOCK
from wherry.api.times import parse_time

TOLERATION_S: Final = 10
"""Of the pod that is to be replaced; other pods have the default of five minutes."""
OBSERVE_S: Final = 10.0


async def cut_node(experiment: Experiment, node: str) -> None:
    """Cut a node off until one of its pods has been replaced, then plug it in again.

    In the first seconds, requests that the Service sends to the lost pods fail, which `kill_host`
    judges. Once the masters have noticed, no request and no DNS query from another node may fail.
    """
    host = experiment.node_host(node)
    verdict = experiment.verdict
    addresses = {pod[1] for pod in (await aside(pods_on, experiment.kubectl, node)).values()}
    leases = await aside(subnet_leases, experiment, host)
    await _start_movable_pod(experiment, node)
    cut_at = CLOCK.now()
    await experiment.cut(host)
    await experiment.wait(
        lambda: (
            node not in kubectl.ready_nodes(experiment.layout)
            and not (addresses & _endpoints(experiment))
        ),
        f"the cluster noticing that {node} is gone",
        timeout_s=PATIENCE_S,
    )
    experiment.mark(Kind.RECOVERY, f"{node} is NotReady, and its pods have left the Service")
    await experiment.wait(
        lambda: not (addresses & _balanced(experiment.layout, besides=host)),
        "the other nodes' proxies hearing of it",
        timeout_s=PATIENCE_S,
    )
    noticed_at = CLOCK.now()
    async with experiment.checking(Clause.REPLACEMENT, host):
        await _check_replacement(experiment, node)
    await experiment.sabotage_workloads(besides=host)
    await asyncio.sleep(noticed_at + OBSERVE_S - CLOCK.now())
    healed_at = CLOCK.now()
    async with experiment.checking(Clause.SUBNET, host):
        away = await aside(subnet_leases, experiment, host)
        await aside(network.heal, experiment.layout, host)
        experiment.mark(Kind.RECOVERY, f"healed {node}")
        with experiment.steps.step(f"{node} is Ready again and the demo is whole"):
            await _demo_again(experiment)
        back = await aside(subnet_leases, experiment, host)
        names = [", ".join(each) or "none" for each in (leases, away, back)]
        value = "its lease before: {}, while away: {}, afterwards: {}".format(*names)
        verdict.record(Clause.SUBNET, value, holds=bool(leases) and leases == away == back)
    await check_traffic(experiment, noticed_at, healed_at, besides=node)
    early = [
        r.between(cut_at - 1, noticed_at) for r in experiment.reports.values() if r.node != node
    ]
    failed = sum(second.http_failed for report in early for second in report.seconds)
    verdict.say(
        f"In the {noticed_at - cut_at:.0f} s until the cluster noticed, {failed} requests to the "
        "Service failed; kill_host judges that time."
    )


def subnet_leases(experiment: Experiment, host: Host) -> list[str]:
    address = str(experiment.layout.address(host))
    leases = experiment.kubectl.items("subnetleases")
    return [lease["metadata"]["name"] for lease in leases if lease["PublicIP"] == address]


async def _start_movable_pod(experiment: Experiment, node: str) -> None:
    """Start a Deployment whose one pod prefers `node`."""
    term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}
    preferred = [{"weight": 100, "preference": term}]
    deployment = pods.idle_deployment(
        "movable",
        1,
        affinity={"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}},
        tolerations=[
            {"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": TOLERATION_S}
        ],
    )
    await aside(pods.create, experiment.namespaced(), deployment)
    await experiment.wait(
        lambda: node in _movable_pods(experiment), f"a pod's start on {node}", timeout_s=PATIENCE_S
    )


def _movable_pods(experiment: Experiment) -> dict[str, float]:
    """Return the creation times of the ready ones, by node."""
    return {
        pod["spec"]["nodeName"]: parse_time(pod["metadata"]["creationTimestamp"])
        for pod in experiment.namespaced().items("pods", "-l", "app=movable")
        if kubectl.has_condition(pod, "Ready")
    }


async def _check_replacement(experiment: Experiment, node: str) -> None:
    other, created = await experiment.wait(
        lambda: next((each for each in _movable_pods(experiment).items() if each[0] != node), None),
        "the pod's replacement",
        timeout_s=TOLERATION_S + experiment.timeout_s,
        interval_s=1,
    )
    experiment.mark(Kind.RECOVERY, f"a replacement runs on {other}")
    path = '-o=jsonpath={.spec.taints[?(@.effect=="NoExecute")].timeAdded}'
    tainted = (await aside(experiment.kubectl, "get", "node", node, path)).split()
    after_s = created - min(map(parse_time, tainted), default=created)
    value = f"a pod that tolerates {TOLERATION_S} s was replaced {after_s:.0f} s after the taint"
    experiment.verdict.record(Clause.REPLACEMENT, value, holds=after_s >= TOLERATION_S)


def _endpoints(experiment: Experiment) -> set[str]:
    """The addresses behind the Service that are ready."""
    (endpoints,) = [
        item
        for item in experiment.kubectl.items("endpoints", "-n", demo.NAMESPACE)
        if item["metadata"]["name"] == demo.SERVICE
    ]
    subsets: list[Any] = endpoints.get("subsets") or []
    return {a["ip"] for subset in subsets for a in subset.get("addresses") or []}


def _balanced(layout: Layout, *, besides: Host) -> set[str]:
    """The endpoints in the nodes' rules for a Service, in either proxy mode."""
    tables = [
        run(in_netns(layout.netns(host), listing))
        for listing in (["iptables-save", "-t", "nat"], ["nft", "list", "ruleset", "ip"])
        for host in layout.of(Role.NODE)
        if host != besides
    ]
    endpoint = re.compile(r"(?:--to-destination|dnat to| :) ([0-9.]+)")
    return {found for table in tables for found in endpoint.findall(table)}


async def _demo_again(experiment: Experiment) -> None:
    """Wait until the whole proof of the demo holds again."""
    layout = experiment.layout
    await aside(bringup.wait_for_nodes, layout, experiment.processes)
    await experiment.wait(
        lambda: demo.check(layout), "the demo's proof", timeout_s=PATIENCE_S, interval_s=1
    )
