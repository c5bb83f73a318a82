"""One experiment: load, a fault, the return to normal, the verdict.

Whatever happens in between, at the end every process of the lab runs again, every cable is
plugged in, and the experiment's namespace is gone.
"""

import asyncio
import contextlib
import secrets
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final, ParamSpec, TypeVar

from lablib import bringup, demo, network
from lablib.chaos import clients, pods
from lablib.chaos.census import Contained
from lablib.chaos.clients import Probe, Report
from lablib.chaos.contract import Clause
from lablib.chaos.timeline import Kind, Moment, parse_elections
from lablib.chaos.verdict import (
    MAX_HANG_S,
    PROBES,
    Fault,
    Verdict,
    Window,
    excuse_names,
    judge_evidence,
    judge_traffic,
    judge_writes,
    resumed_after,
)
from lablib.chaos.writers import WRITERS, Ledger, Writer, read_back
from lablib.errors import LabError
from lablib.kubectl import Kubectl
from lablib.layout import APISERVER_PORT, Layout
from lablib.names import Host, Role
from lablib.processes import Processes, State, is_alive, send
from lablib.steps import Steps
from lablib.waiting import CLOCK, until

WARM_UP_ACKS: Final = 40
WARM_UP_S: Final = 90.0
PATIENCE_S: Final = 180.0
SETTLE_S: Final = 3.0
DROP_S: Final = 4.0
"""How long a sabotage drops packets: longer than a client waits."""
TICK_S: Final = 0.1
BYSTANDER: Final = "bystander"
"""An idle pod on each node, whose death no request would show."""

P = ParamSpec("P")
T = TypeVar("T")


async def aside(call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run a blocking call in a thread, so that the writers go on."""
    return await asyncio.to_thread(call, *args, **kwargs)


def unix_time(monotonic_s: float) -> float:
    return monotonic_s + CLOCK.now() - CLOCK.monotonic()


@dataclass(frozen=True, slots=True)
class Sabotage:
    """Damage that breaks one clause; `text` may name the `{host}`."""

    text: str
    apply: Callable[["Experiment", Host], contextlib.AbstractAsyncContextManager[None]]


@dataclass(slots=True)
class Experiment:
    """What a scenario works with, and what it has measured.

    Attributes:
        timeout_s: How long to wait for something that a clause promises without a time.
        began: The Unix time at which the load ran and nothing was broken yet.
        warm_up_s: How long after that the writers' first writes were acknowledged.
        containers: By pod name, the containers that ran then.
        awake: The seconds in which this process ran on time.
        dns_down: When a node's dns was down, so that its pods could not resolve names.
    """

    layout: Layout
    kubectl: Kubectl
    processes: Processes
    steps: Steps
    clauses: tuple[Clause, ...]
    sabotages: Mapping[Clause, Sabotage]
    timeout_s: float
    namespace: str = field(default_factory=lambda: f"chaos-{secrets.token_hex(3)}")
    ledger: Ledger = field(default_factory=Ledger)
    verdict: Verdict = field(default_factory=Verdict)
    began: float = 0.0
    ended: float = 0.0
    warm_up_s: float = 0.0
    moments: list[Moment] = field(default_factory=list)
    containers: dict[str, Contained] = field(default_factory=dict)
    reports: dict[str, Report] = field(default_factory=dict)
    awake: set[int] = field(default_factory=set)
    dns_down: list[Window] = field(default_factory=list)

    def mark(self, kind: Kind, text: str, at_s: float | None = None) -> None:
        """Print a moment and add it to the timeline; `at_s` is on the monotonic clock."""
        self.moments.append(Moment(CLOCK.now() if at_s is None else unix_time(at_s), kind, text))
        self.steps.note(f"  {text}")

    async def kill(self, host: Host, *processes: str) -> Fault:
        """SIGKILL processes; return when the first one died."""
        before_s = CLOCK.monotonic()
        await aside(self.processes.kill, host, processes[0])
        after_s = CLOCK.monotonic()
        for process in processes[1:]:
            await aside(self.processes.kill, host, process)
        self.mark(Kind.FAULT, f"killed {', '.join(processes)} on {host.name}", before_s)
        return Fault(before_s, after_s)

    async def start(self, host: Host, *processes: str) -> None:
        """Start dead processes."""
        before_s = CLOCK.monotonic()
        for process in processes:
            await aside(bringup.launch, self.layout, self.processes, [host], process)
        self.mark(Kind.RECOVERY, f"started {', '.join(processes)} on {host.name}", before_s)

    async def cut(self, host: Host) -> Fault:
        """Pull a host's cable; return when."""
        before_s = CLOCK.monotonic()
        await aside(network.cut, self.layout, host)
        self.mark(Kind.FAULT, f"cut {host.name}", before_s)
        return Fault(before_s, CLOCK.monotonic())

    def send_signal(
        self, hosts: Sequence[Host], processes: Sequence[str], number: signal.Signals
    ) -> None:
        for host in hosts:
            for process in processes:
                if (identity := self.processes.identity(host, process)) is not None:
                    send(identity, number)

    @contextlib.contextmanager
    def frozen(self, hosts: Sequence[Host], processes: Sequence[str]) -> Iterator[None]:
        try:
            self.send_signal(hosts, processes, signal.SIGSTOP)
            yield
        finally:
            self.send_signal(hosts, processes, signal.SIGCONT)

    @contextlib.asynccontextmanager
    async def checking(self, clause: Clause, host: Host) -> AsyncIterator[None]:
        """Measure a clause, under its sabotage if that was chosen.

        A `LabError` breaks the clause.
        """
        async with contextlib.AsyncExitStack() as stack:
            if (sabotage := self.sabotages.get(clause)) is not None:
                self.mark(Kind.SABOTAGE, "sabotage: " + sabotage.text.format(host=host.name))
                await stack.enter_async_context(sabotage.apply(self, host))
            try:
                yield
            except LabError as error:
                self.verdict.record(clause, error.what, holds=False)

    async def sabotage_workloads(self, besides: Host | None = None) -> None:
        """Apply the chosen sabotages of pods and traffic, once, on a node other than `besides`."""
        nodes = self.layout.of(Role.NODE)
        node = next((host for host in nodes if host != besides), nodes[0])
        chosen = [c for c in (*PROBES, Clause.PODS, Clause.EVIDENCE) if c in self.sabotages]
        async with contextlib.AsyncExitStack() as stack:
            for clause in chosen:
                await stack.enter_async_context(self.checking(clause, node))
            if PROBES.keys() & chosen:
                await asyncio.sleep(DROP_S)
        self.sabotages = {c: each for c, each in self.sabotages.items() if c not in chosen}

    def namespaced(self, besides: Host | None = None) -> Kubectl:
        """Return a kubectl for the experiment's namespace that asks a master other than
        `besides`.
        """
        return self.kubectl_of(next(h for h in self.layout.of(Role.MASTER) if h != besides))

    def kubectl_of(self, master: Host) -> Kubectl:
        """Return a kubectl for the experiment's namespace that asks `master`."""
        server = f"https://{self.layout.address(master)}:{APISERVER_PORT}"
        return replace(self.kubectl, server=server, namespace=self.namespace)

    async def wait(
        self,
        condition: Callable[[], T | None],
        what: str,
        *,
        timeout_s: float,
        interval_s: float = 0.2,
    ) -> T:
        """Wait until `condition` returns something true; see `lablib.waiting.until`.

        Raises:
            LabError: it does not in time.
        """
        return await aside(
            partial(until, condition, what, timeout_s=timeout_s, interval_s=interval_s)
        )

    async def resumption(self, fault: Fault) -> float:
        """Wait for an acknowledged write that was sent after the fault; seconds it took.

        Raises:
            LabError: none came in time.
        """
        deadline = CLOCK.monotonic() + self.timeout_s
        while (took_s := resumed_after(self.ledger.acks, fault)) is None:
            if CLOCK.monotonic() > deadline:
                raise LabError(f"writes did not resume within {self.timeout_s:g} s")
            await asyncio.sleep(0.01)
        self.mark(
            Kind.WRITE, f"first acknowledged write, after {took_s:.2f} s", fault.began_s + took_s
        )
        return took_s

    def node_host(self, name: str) -> Host:
        """The node of that name.

        Raises:
            LabError: there is no such node.
        """
        host = self.layout.host(name)
        if Role.NODE not in host.roles:
            raise LabError(f"{name} is no node")
        return host


Scenario = Callable[[Experiment], Awaitable[None]]


async def run(experiment: Experiment, scenario: Scenario) -> None:
    """Put the lab under load, run the scenario, judge, and restore the lab.

    Writers run only if durability is among the clauses. A scenario that cannot go on fails the
    verdict, which still has what was measured until then.

    Raises:
        LabError: the load could not be started.
    """
    layout = experiment.layout
    verdict = experiment.verdict
    _check_whole(layout, experiment.processes)
    try:
        with experiment.steps.step("load: a client pod on every node"):
            await aside(_start_pods, experiment)
        with _failing_verdict(verdict):
            await _under_load(experiment, scenario)
    finally:
        with _failing_verdict(verdict):
            await aside(restore, layout, experiment.processes, experiment.steps)
        await aside(
            experiment.kubectl.attempt, "delete", "namespace", experiment.namespace, "--wait=false"
        )
    verdict.require(experiment.clauses)
    logs = {
        h.name: layout.log(h, "store").read_text(errors="replace") for h in layout.of(Role.MASTER)
    }
    experiment.moments += parse_elections(logs, experiment.began)
    experiment.ended = experiment.ended or CLOCK.now()


@contextlib.contextmanager
def _failing_verdict(verdict: Verdict) -> Iterator[None]:
    """Turn a `LabError`, also that of a task, into a failure of the verdict."""
    try:
        yield
    except* LabError as group:
        error: Exception = group
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        if isinstance(error, LabError):
            parts = (f"the experiment could not go on: {error.what}", error.details, error.advice)
            verdict.demand(holds=False, otherwise="\n".join(filter(None, parts)))


async def _under_load(experiment: Experiment, scenario: Scenario) -> None:
    layout = experiment.layout
    clauses = experiment.clauses
    experiment.began = CLOCK.now()
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(_record_awake(experiment.awake))]
        if Clause.DURABILITY in clauses:
            for index in range(WRITERS):
                writer = Writer(layout, experiment.namespace, index, experiment.ledger)
                tasks.append(group.create_task(writer.run()))
            await _warm_up(experiment)
        await scenario(experiment)
        await asyncio.sleep(1)  # the aftermath belongs to the samples
        experiment.ended = CLOCK.now()
        for task in tasks:
            task.cancel()
    await aside(bringup.wait_for_apiservers, layout, experiment.processes)
    await _read_reports(experiment, experiment.ended)
    if Clause.EVIDENCE in clauses and not experiment.verdict.has_measured(Clause.EVIDENCE):
        await check_traffic(experiment, experiment.began, experiment.ended)
    if Clause.PODS in clauses:
        _check_containers(experiment)
    if Clause.DURABILITY in clauses:
        async with experiment.checking(Clause.DURABILITY, layout.of(Role.MASTER)[0]):
            kept = await read_back(layout, experiment.namespace)
            judge_writes(experiment.verdict, experiment.ledger, kept.values)


async def _record_awake(awake: set[int]) -> None:
    """Record each second in which most timers fired; see `verdict.longest_silence`."""
    second = 0
    ticks = 0
    while True:
        await asyncio.sleep(TICK_S)
        now = int(CLOCK.now())
        second, ticks = now, ticks + 1 if now == second else 1
        if ticks * TICK_S > 0.5:
            awake.add(second)


async def _warm_up(experiment: Experiment) -> None:
    """Wait until the load works, so that later failures are caused by the fault."""
    deadline = CLOCK.monotonic() + WARM_UP_S
    while len(experiment.ledger.acks) < WARM_UP_ACKS:
        if CLOCK.monotonic() > deadline or experiment.ledger.refused:
            raise LabError(
                f"only {len(experiment.ledger.acks)} writes were acknowledged in {WARM_UP_S:g} s "
                "before anything was broken",
                details="\n".join(experiment.ledger.refused[:3]),
            )
        await asyncio.sleep(0.05)
    experiment.warm_up_s = CLOCK.now() - experiment.began
    await asyncio.sleep(SETTLE_S)


def _start_pods(experiment: Experiment) -> None:
    """Start the demo, clients and bystanders, and wait until every client gets answers."""
    kubectl = experiment.namespaced()
    namespace = experiment.namespace
    nodes = [host.name for host in experiment.layout.of(Role.NODE)]
    demo.deploy(experiment.kubectl)
    address = demo.cluster_ip(experiment.kubectl)
    servers = demo.pods(experiment.kubectl)
    peers = []
    if Clause.POD_TRAFFIC in experiment.clauses:
        peers = [f"{pod.address}:{demo.PORT}" for pod in servers]
    wanted = [clients.witness(namespace, node, address, peers) for node in nodes]
    if Clause.PODS in experiment.clauses:
        wanted += [pods.idle_pod(f"{BYSTANDER}-{node}", node) for node in nodes]
    kubectl("create", "namespace", namespace)
    pods.start(kubectl, wanted, PATIENCE_S)
    serving = {pod.name for pod in servers}
    names = {
        meta["uid"]: meta["name"]
        for meta in (pod["metadata"] for pod in kubectl.items("pods", "--all-namespaces"))
        if meta["namespace"] == namespace or meta["name"] in serving
    }
    experiment.containers = {names[c.pod_uid]: c for c in pods.containers(experiment.layout, names)}
    if missing := set(names.values()) - experiment.containers.keys():
        raise LabError(f"found no process of the pods {', '.join(sorted(missing))}")

    def is_answered(node: str) -> bool:
        return any(s.http_ok and s.dns_ok for s in clients.read_report(kubectl, node).seconds)

    for node in nodes:
        what = f"an answer to the client on {node}"
        until(partial(is_answered, node), what, timeout_s=PATIENCE_S, interval_s=0.3)


def _check_whole(layout: Layout, processes: Processes) -> None:
    for host in layout.hosts:
        for process in host.processes(layout.runtime):
            processes.check(host, process)


def restore(layout: Layout, processes: Processes, steps: Steps) -> None:
    """Plug in every cable and start every process that is dead."""
    for host in layout.hosts:
        if network.is_cut(layout, host) or network.bridge_port(layout, host).is_slow:
            network.heal(layout, host)
            steps.note(f"  healed {host.name}")
        for process in host.processes(layout.runtime):
            if processes.state(host, process)[1] is not State.RUNNING:
                bringup.launch(layout, processes, [host], process)
                steps.note(f"  started {process} on {host.name}")
    bringup.wait_for_nodes(layout, processes)


def _check_containers(experiment: Experiment) -> None:
    """Ask the kernel, because no status changes while the masters or an agent are dead."""
    total = len(experiment.containers)
    dead = sorted(name for name, c in experiment.containers.items() if not is_alive(c.process))
    value = f"{total - len(dead)} of {total} containers kept their process"
    if dead:
        value += f"; {', '.join(dead)} died"
    experiment.verdict.record(Clause.PODS, value, holds=not dead)


def _probes(experiment: Experiment) -> list[Probe]:
    return list(Probe) if Clause.POD_TRAFFIC in experiment.clauses else [Probe.HTTP, Probe.DNS]


def _client_lives(experiment: Experiment, node: str) -> bool:
    return is_alive(experiment.containers[f"client-{node}"].process)


async def _read_reports(experiment: Experiment, ended: float) -> None:
    """Read each client's log, until it reaches past `ended` or the client is dead."""

    def is_final(node: str) -> bool:
        if experiment.reports.setdefault(node, Report(node)).reaches(ended, _probes(experiment)):
            return True
        with contextlib.suppress(LabError):
            experiment.reports[node] = clients.read_report(experiment.namespaced(), node)
        return not _client_lives(experiment, node)

    for host in experiment.layout.of(Role.NODE):
        with contextlib.suppress(LabError):  # `judge_evidence` names samples that end early
            await experiment.wait(partial(is_final, host.name), "a sample", timeout_s=MAX_HANG_S)


async def check_traffic(
    experiment: Experiment, began: float, ended: float, besides: str = ""
) -> None:
    """Judge the clients' samples between two Unix times, except those of the node `besides`.

    If a scenario does not call this, the whole experiment is judged.
    """
    await _read_reports(experiment, ended)
    verdict = experiment.verdict
    reports = [report for node, report in experiment.reports.items() if node != besides]
    complete = judge_evidence(
        verdict,
        reports,
        _probes(experiment),
        awake=[second for second in experiment.awake if began <= second <= ended],
        ended=ended,
        dead=[each.node for each in reports if not _client_lives(experiment, each.node)],
    )
    judged = excuse_names(verdict, [r.between(began, ended) for r in reports], experiment.dns_down)
    for clause in experiment.clauses:
        if clause in PROBES:
            judge_traffic(verdict, clause, judged, complete=complete)


def pods_on(kubectl: Kubectl, node: str) -> dict[str, tuple[Any, ...]]:
    """Each pod of a node, with the fields that a death of its agent must not change.

    These are the pods in the namespace of `kubectl`, or without one the demo's.
    """
    selection = () if kubectl.namespace else ("-n", demo.NAMESPACE, "-l", "app=echo")
    return {
        item["metadata"]["name"]: (
            item["metadata"]["uid"],
            item["status"].get("podIP"),
            *(
                (status.get("containerID"), status.get("restartCount"))
                for status in item["status"].get("containerStatuses", [])
            ),
        )
        for item in kubectl.items("pods", *selection)
        if item["spec"].get("nodeName") == node
    }
