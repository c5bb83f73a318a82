"""The node that announces a load balancer's address dies, with masters and without.

Requests come from this machine, which is outside the cluster. The Service has
`externalTrafficPolicy: Local`: with `Cluster`, the new announcer would send some requests to the
dead node's pods until it has left them out, which `kill_host` measures.
"""

import asyncio
import json
from contextlib import closing
from functools import partial
from typing import Final, NamedTuple

from lablib import bringup, demo
from lablib.chaos.experiment import Experiment, aside, pods_on, restore
from lablib.chaos.verdict import Verdict
from lablib.errors import LabError
from lablib.names import MASTER_PROCESSES, Role
from lablib.waiting import CLOCK

TAKE_OVER_S: Final = 3.0
OBSERVE_S: Final = 8.0
INTERVAL_S: Final = 0.02
REQUEST_S: Final = 2.0
READY_S: Final = 90.0


class Request(NamedTuple):
    """One request, and the node of the pod that answered; "" if none did."""

    sent_s: float
    ended_s: float
    node: str


async def kill_announcer(experiment: Experiment) -> None:
    """Cut the announcer off and SIGKILL its proxy; then again while every master is dead."""
    layout = experiment.layout
    kubectl = experiment.kubectl
    name = experiment.namespace
    serving = [h for h in layout.of(Role.NODE) if await aside(pods_on, kubectl, h.name)]
    if len(serving) < 2:
        raise LabError("kill_announcer needs demo pods on two nodes")
    await aside(kubectl, "apply", "-f", "-", stdin=_service(name))
    try:
        path = "jsonpath={.status.loadBalancer.ingress[*].ip}"
        read = partial(kubectl, "get", "service", name, "-n", demo.NAMESPACE, "-o", path)
        address = await experiment.wait(read, "an address of the pool", timeout_s=READY_S)
        await _lose_announcer(experiment, address.strip(), "with masters")
        await _recover(experiment)
        for process in reversed(MASTER_PROCESSES):
            for master in layout.of(Role.MASTER):
                await experiment.kill(master, process)
        await _lose_announcer(experiment, address.strip(), "without masters")
    finally:
        await _recover(experiment)
        await aside(kubectl.attempt, "delete", "service", name, "-n", demo.NAMESPACE)


async def _recover(experiment: Experiment) -> None:
    layout = experiment.layout
    await aside(restore, layout, experiment.processes, experiment.steps)
    await aside(bringup.wait_for_apiservers, layout, experiment.processes)
    for host in layout.of(Role.NODE):
        ready = partial(bringup.ready, layout, host, "proxy")
        await experiment.wait(ready, f"the proxy on {host.name} being ready", timeout_s=READY_S)


async def _lose_announcer(experiment: Experiment, address: str, when: str) -> None:
    requests: list[Request] = []

    def steady() -> str:
        nodes = {each.node for each in requests[-50:]}
        return nodes.pop() if len(requests) >= 50 and len(nodes) == 1 else ""

    async with asyncio.TaskGroup() as tasks:
        load = tasks.create_task(_load(tasks, address, requests))
        victim = await experiment.wait(steady, f"answers from {address}", timeout_s=READY_S)
        host = experiment.node_host(victim)
        began_s = CLOCK.monotonic()
        await experiment.cut(host)
        await experiment.kill(host, "proxy")
        await asyncio.sleep(OBSERVE_S)
        load.cancel()
    judge_take_over(experiment.verdict, requests, victim, began_s, when)


def judge_take_over(
    verdict: Verdict, requests: list[Request], victim: str, began_s: float, when: str
) -> None:
    """Check that another node answered in time, and that no request failed from then on."""
    after = [each for each in requests if each.sent_s >= began_s]
    resumed_s = min((r.ended_s for r in after if r.node not in ("", victim)), default=None)
    if resumed_s is None:
        verdict.demand(holds=False, otherwise=f"{when}: no node took over from {victim}")
        return
    failed = [each for each in after if not each.node]
    took_s = resumed_s - began_s
    late = sum(each.sent_s > resumed_s for each in failed)
    verdict.say(
        f"{when}: requests went on {took_s:.2f} s after the loss of {victim}; "
        f"{len(failed)} of {len(after)} failed"
    )
    verdict.demand(took_s < TAKE_OVER_S, f"{when}: {took_s:.2f} s are not under {TAKE_OVER_S:g} s")
    verdict.demand(not late, f"{when}: {late} requests failed after the take-over")


async def _load(tasks: asyncio.TaskGroup, address: str, requests: list[Request]) -> None:
    while True:
        tasks.create_task(_request(address, requests))
        await asyncio.sleep(INTERVAL_S)


async def _request(address: str, requests: list[Request]) -> None:
    sent_s = CLOCK.monotonic()
    try:
        async with asyncio.timeout(REQUEST_S):
            reader, writer = await asyncio.open_connection(address, 80)
            with closing(writer):
                writer.write(b"GET / HTTP/1.0\r\n\r\n")
                node = json.loads((await reader.read()).partition(b"\r\n\r\n")[2])["node"]
    except (OSError, ValueError):
        node = ""
    requests.append(Request(sent_s, CLOCK.monotonic(), node))


def _service(name: str) -> str:
    spec = {
        "type": "LoadBalancer",
        "loadBalancerClass": "wherry.io/pool",
        "externalTrafficPolicy": "Local",
        "selector": {"app": "echo"},
        "ports": [{"port": 80, "targetPort": demo.PORT}],
    }
    meta = {"name": name, "namespace": demo.NAMESPACE}
    return json.dumps({"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": spec})
