"""The experiments that kill processes: the leading store, all masters, or one process of a node."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

from lablib import bringup
from lablib.chaos import pods, stores
from lablib.chaos.contract import P50_S, WORST_S, Clause
from lablib.chaos.experiment import PATIENCE_S, Experiment, aside, pods_on
from lablib.chaos.timeline import Kind
from lablib.chaos.verdict import Fault, Window, judge_resumption
from lablib.errors import LabError
from lablib.names import MASTER_PROCESSES, Host, Role
from lablib.waiting import CLOCK
from wherry.host.policy_request import CHECKPOINT


async def kill_leader(
    experiment: Experiment, kills: int, seconds: float, *, whole: bool, freeze: bool
) -> None:
    """SIGKILL or SIGSTOP the store that leads (with `whole`, its whole master), `kills` times."""
    victims = MASTER_PROCESSES if whole else ("store",)
    if not whole:
        experiment.steps.note(
            "  only the store fails; --whole takes the master's other processes too"
        )
    outages_s: list[float] = []
    for _ in range(kills):
        host = await stores.settled_leader(experiment)
        lost = (_frozen if freeze else _killed)(experiment, host, victims)
        async with experiment.checking(Clause.FAILOVER, host), lost as fault:
            outages_s.append(await experiment.resumption(fault))
            await experiment.sabotage_workloads()
            await asyncio.sleep(seconds)
    await stores.settled_leader(experiment)
    judge_resumption(
        experiment.verdict, outages_s, p50_s=WORST_S if freeze else P50_S, worst_s=WORST_S
    )


@asynccontextmanager
async def _killed(
    experiment: Experiment, host: Host, processes: Sequence[str]
) -> AsyncIterator[Fault]:
    fault = await experiment.kill(host, *processes)
    try:
        yield fault
    finally:
        await experiment.start(host, *processes)


@asynccontextmanager
async def _frozen(
    experiment: Experiment, host: Host, processes: Sequence[str]
) -> AsyncIterator[Fault]:
    began_s = CLOCK.monotonic()
    with experiment.frozen([host], processes):
        experiment.mark(Kind.FAULT, f"froze {', '.join(processes)} on {host.name}", began_s)
        yield Fault(began_s, CLOCK.monotonic())
    experiment.mark(Kind.RECOVERY, f"thawed {host.name}")


async def kill_all_masters(experiment: Experiment, seconds: float) -> None:
    """SIGKILL every master, crash a container, wait, start them; then new pods must run."""
    layout = experiment.layout
    namespaced = experiment.namespaced()
    masters = layout.of(Role.MASTER)
    nodes = layout.of(Role.NODE)
    await aside(pods.start, namespaced, [pods.idle_pod("crasher", nodes[0].name)], PATIENCE_S)
    uid = await aside(namespaced, "get", "pod", "crasher", "-o=jsonpath={.metadata.uid}")
    for host in masters:
        await experiment.kill(host, *MASTER_PROCESSES)
    experiment.steps.note(f"  all masters dead for {seconds:g} s")
    return_s = CLOCK.monotonic() + seconds
    await experiment.sabotage_workloads()
    await asyncio.sleep(seconds / 2)
    async with experiment.checking(Clause.RESTARTS, nodes[0]):
        await _check_restart(experiment, uid, nodes[0])
    await asyncio.sleep(return_s - CLOCK.monotonic())
    async with experiment.checking(Clause.RECONNECT, nodes[0]):
        returned_s = CLOCK.monotonic()
        for host in masters:
            await experiment.start(host, *MASTER_PROCESSES)
        await aside(bringup.wait_for_apiservers, layout, experiment.processes)
        await experiment.resumption(Fault(returned_s, returned_s))
        new = [pods.idle_pod(f"after-{host.name}", host.name) for host in nodes]
        await aside(pods.start, namespaced, new, experiment.timeout_s)
        took_s = CLOCK.monotonic() - returned_s
        measured = f"every node ran a new pod {took_s:.1f} s after the masters' start"
        experiment.verdict.record(Clause.RECONNECT, measured)
    await aside(bringup.wait_for_nodes, layout, experiment.processes)
    await new_deployment(experiment)


async def _check_restart(experiment: Experiment, uid: str, host: Host) -> None:
    running = partial(pods.containers, experiment.layout, [uid])
    before = await aside(running)
    if not before:
        raise LabError("the pod crasher had died by itself")
    began_s = CLOCK.monotonic()
    await aside(pods.crash, before[0])
    experiment.mark(Kind.FAULT, f"crashed a container on {host.name}", began_s)
    await experiment.wait(running, "the container's restart", timeout_s=experiment.timeout_s)
    experiment.mark(Kind.RECOVERY, "the agent has restarted it")
    took_s = CLOCK.monotonic() - began_s
    experiment.verdict.record(Clause.RESTARTS, f"a new container ran after {took_s:.1f} s")


async def kill_on_node(experiment: Experiment, process: str, node: str, seconds: float) -> None:
    """SIGKILL a process of a node, wait, start it: it must adopt what is there."""
    host = experiment.node_host(node)
    namespaced = experiment.namespaced()
    guarded = Clause.POLICY_WAIT in experiment.clauses

    def snapshot() -> dict[str, tuple[Any, ...]]:
        return pods_on(experiment.kubectl, node) | pods_on(namespaced, node)

    before = await aside(snapshot)
    if guarded:
        await _create_policy(experiment, host)
    killed_at = CLOCK.now()
    await experiment.kill(host, process)
    await experiment.sabotage_workloads(besides=host)
    if guarded:
        async with experiment.checking(Clause.POLICY_WAIT, host):
            await _check_policy_wait(experiment, host)
    await asyncio.sleep(killed_at + seconds - CLOCK.now())
    await experiment.start(host, process)
    async with experiment.checking(Clause.ADOPTION, host):
        if process != "containerd":
            ready = partial(bringup.ready, experiment.layout, host, process)
            await experiment.wait(ready, f"{process} being ready", timeout_s=experiment.timeout_s)
        if process == "dns":
            experiment.dns_down.append(Window(node, killed_at - 1, CLOCK.now()))
        await aside(pods.start, namespaced, [pods.idle_pod("after", node)], experiment.timeout_s)
        if guarded:
            await aside(pods.wait_until_ready, namespaced, ["guarded"], experiment.timeout_s)
        experiment.mark(Kind.RECOVERY, f"{node} runs a new pod")
        after = await aside(snapshot)
        changed = [name for name in before if after.get(name) != before[name]]
        kept = len(before) - len(changed)
        value = f"{kept} of {len(before)} pods kept uid, address, container and restart count"
        if changed:
            value += f"; changed: {', '.join(changed)}"
        experiment.verdict.record(Clause.ADOPTION, value, holds=not changed)


async def _create_policy(experiment: Experiment, host: Host) -> None:
    policy = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "guarded"},
        "spec": {"podSelector": {"matchLabels": {"app": "guarded"}}},
    }
    await aside(pods.create, experiment.namespaced(), policy)
    checkpoint = experiment.layout.data_of(host) / "proxy" / CHECKPOINT
    await experiment.wait(
        lambda: checkpoint.exists() and experiment.namespace.encode() in checkpoint.read_bytes(),
        "the proxy hearing of the policy",
        timeout_s=PATIENCE_S,
    )


async def _check_policy_wait(experiment: Experiment, host: Host) -> None:
    """Create a pod, and wait until the agent has either started it or said why it does not."""
    namespaced = experiment.namespaced()
    began_s = CLOCK.monotonic()
    await aside(pods.create, namespaced, pods.idle_pod("guarded", host.name))

    def decision() -> str:
        state = namespaced("get", "pod/guarded", "-o=jsonpath={.status.containerStatuses[*].state}")
        return state if "startedAt" in state or "NetworkPolicies" in state else ""

    state = await experiment.wait(
        decision, "the agent's decision", timeout_s=PATIENCE_S, interval_s=1
    )
    waits = "startedAt" not in state
    took_s = CLOCK.monotonic() - began_s
    value = (
        f"after {took_s:.0f} s the pod {'still waited for' if waits else 'ran without'} the proxy"
    )
    experiment.verdict.record(Clause.POLICY_WAIT, value, holds=waits)


async def check_changes(experiment: Experiment, lost: Host) -> None:
    """Check that controllers, scheduler and agents work without the master `lost`."""
    async with experiment.checking(Clause.CHANGES, lost):
        began_s = CLOCK.monotonic()
        await new_deployment(experiment, besides=lost, timeout_s=experiment.timeout_s)
        took_s = CLOCK.monotonic() - began_s
        experiment.verdict.record(Clause.CHANGES, f"a new Deployment ran after {took_s:.1f} s")


async def new_deployment(
    experiment: Experiment, *, besides: Host | None = None, timeout_s: float = PATIENCE_S
) -> None:
    """Create a Deployment, wait until it runs, and delete it."""
    namespaced = experiment.namespaced(besides)
    name = f"after-{secrets.token_hex(2)}"
    with experiment.steps.step("a new Deployment runs"):
        await aside(pods.create, namespaced, pods.idle_deployment(name, 2))
        ready = partial(
            namespaced, "get", "deployment", name, "-o=jsonpath={.status.readyReplicas}"
        )
        await experiment.wait(
            lambda: ready() == "2", "a new Deployment's start", timeout_s=timeout_s, interval_s=0.5
        )
        await aside(namespaced, "delete", "deployment", name, "--wait=false")
