"""Software that we did not write goes on when a master is lost, and is left alone when none is."""

import asyncio
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from enum import StrEnum
from functools import partial
from typing import Final

from lablib import bringup, network
from lablib.chaos.applications import Applications
from lablib.chaos.contract import SEEN_S, Clause
from lablib.chaos.experiment import Experiment, aside, restore
from lablib.chaos.scenarios import check_changes
from lablib.chaos.timeline import Kind
from lablib.chaos.watchers import COUNT, LANGUAGES, Watchers
from lablib.errors import LabError
from lablib.etcdctl import leader
from lablib.kubectl import Kubectl
from lablib.names import MASTER_PROCESSES, Host, Role
from lablib.waiting import CLOCK

GIVE_UP_S: Final = 75.0
RETURN_S: Final = 180.0
THAW_S: Final = 10.0
_PROXY_HAS_ACTED_S: Final = 25.0
_ENDED: Final = "is lost: closing"
"""What a proxy logs when it ends connections."""


class Loss(StrEnum):
    """How a master is lost: SIGKILL or SIGSTOP for all its processes, or its cable is pulled."""

    KILL = "kill"
    FREEZE = "freeze"
    CUT = "cut"


async def lose_master(
    experiment: Experiment, losses: Sequence[Loss], rounds: int, *, watchers_only: bool
) -> None:
    """Lose one master of three in each way, `rounds` times, under watchers, Traefik and Patroni."""
    watchers = await _watchers(experiment)
    applications = None if watchers_only else Applications(experiment)
    if applications is not None:
        await applications.install(experiment.namespaced())
    for number, loss in enumerate(loss for loss in losses for _ in range(rounds)):
        with experiment.steps.step("new watchers, and all masters serve"):
            await _all_serve(experiment)
            if applications is not None:
                await applications.settle(experiment.namespaced())
            victim = await aside(_start_with_victim, experiment, watchers, number)
        living = experiment.namespaced(besides=victim)
        leads = victim == await aside(leader, experiment.layout)
        title = f"{loss} {victim.name}" + (", the store's leader" if leads else "")
        if applications is not None:
            await aside(applications.report_connections, living, victim, title)
        lost_at = CLOCK.now()
        experiment.mark(Kind.FAULT, title)
        async with _lost(experiment, victim, loss), asyncio.TaskGroup() as tasks:
            async with experiment.checking(Clause.WATCHES, victim):
                await aside(watchers.change, living)
                experiment.mark(Kind.WRITE, "the watched ConfigMap is changed")
                if applications is not None:
                    tasks.create_task(applications.disturb(living, lost_at, title))
                await _judge_watchers(experiment, watchers, living, lost_at, title)
            await experiment.sabotage_workloads()
            await check_changes(experiment, victim)
        experiment.mark(Kind.RECOVERY, f"{victim.name} is back")
    if applications is not None:
        await _all_serve(experiment)
        await applications.judge_primaries(experiment.namespaced())


async def stall_masters(experiment: Experiment, seconds: float) -> None:
    """Freeze all API servers, then all masters, then restart them in turn: no proxy may act."""
    watchers = await _watchers(experiment)
    kubectl = experiment.namespaced()
    masters = experiment.layout.of(Role.MASTER)

    async def stall(processes: Sequence[str]) -> None:
        try:
            experiment.send_signal(masters, processes, signal.SIGSTOP)
            await asyncio.sleep(seconds)
            for number, host in enumerate(masters):
                await asyncio.sleep(THAW_S / (len(masters) - 1) if number else 0)
                experiment.send_signal([host], processes, signal.SIGCONT)
        finally:
            experiment.send_signal(masters, processes, signal.SIGCONT)

    async def restart() -> None:
        for host in masters:
            for process in reversed(MASTER_PROCESSES):
                await aside(experiment.processes.stop, host, process)
            for process in MASTER_PROCESSES:
                await experiment.start(host, process)
            await aside(bringup.wait_for_apiservers, experiment.layout, experiment.processes)

    faults: dict[str, Callable[[], Awaitable[None]]] = {
        f"all API servers are frozen for {seconds:g} s": partial(stall, ["apiserver"]),
        f"all masters are frozen for {seconds:g} s": partial(stall, MASTER_PROCESSES),
        "the masters restart one after another": restart,
    }
    for title, fault in faults.items():
        with experiment.steps.step(title):
            await _all_serve(experiment)
            await aside(watchers.start, kubectl)
            before = _ended_by_proxies(experiment)
            experiment.mark(Kind.FAULT, title)
            await fault()
            experiment.mark(Kind.RECOVERY, "all masters run again")
            await asyncio.sleep(_PROXY_HAS_ACTED_S)
            await aside(watchers.change, kubectl)
            seen = partial(watchers.all_have_seen, kubectl)
            await experiment.wait(seen, "the change reaching every watcher", timeout_s=GIVE_UP_S)
        acted = _ended_by_proxies(experiment) - before
        ends = [each.ended for each in await aside(watchers.sightings, kubectl) if each.ended]
        resets = sum("reset" in reason for reason in ends)
        experiment.verdict.say(
            f"{title}: proxies ended connections {acted} times; {len(ends)} watches ended, "
            f"{resets} of them by a reset"
        )
        experiment.verdict.demand(not acted, f"a proxy ended connections when {title}")


async def _watchers(experiment: Experiment) -> Watchers:
    watchers = Watchers(experiment.layout)
    await aside(watchers.prepare, experiment.namespaced())
    return watchers


async def _all_serve(experiment: Experiment) -> None:
    """Wait until every master is an endpoint of the Service `kubernetes`."""
    await aside(bringup.wait_for_apiservers, experiment.layout, experiment.processes)
    ask = ("get", "endpoints/kubernetes", "-o=jsonpath={.subsets[*].addresses[*].ip}")
    await experiment.wait(
        lambda: len(experiment.kubectl(*ask).split()) == len(experiment.layout.of(Role.MASTER)),
        "every master being in the Service kubernetes",
        timeout_s=RETURN_S,
        interval_s=1,
    )


def _start_with_victim(experiment: Experiment, watchers: Watchers, number: int) -> Host:
    """Start new watchers, and return a master that has watchers of every language."""
    kubectl = experiment.namespaced()
    masters = experiment.layout.of(Role.MASTER)
    while True:
        watchers.start(kubectl)
        counts = watchers.by_master(kubectl)
        if not all(counts):
            raise LabError("conntrack has no connection of the watchers: nothing would be tested")
        if watched := [host for host in masters if all(count[host.name] for count in counts)]:
            return watched[number % len(watched)]


@asynccontextmanager
async def _lost(experiment: Experiment, host: Host, loss: Loss) -> AsyncIterator[None]:
    try:
        match loss:
            case Loss.KILL:
                for process in MASTER_PROCESSES:
                    await aside(experiment.processes.kill, host, process)
            case Loss.FREEZE:
                experiment.send_signal([host], MASTER_PROCESSES, signal.SIGSTOP)
            case Loss.CUT:
                await aside(network.cut, experiment.layout, host)
        yield
    finally:
        experiment.send_signal([host], MASTER_PROCESSES, signal.SIGCONT)
        await aside(restore, experiment.layout, experiment.processes, experiment.steps)


async def _judge_watchers(
    experiment: Experiment, watchers: Watchers, kubectl: Kubectl, lost_at: float, title: str
) -> None:
    with suppress(LabError):  # the verdict names those that have not
        seen = partial(watchers.all_have_seen, kubectl)
        await experiment.wait(seen, "the change", timeout_s=GIVE_UP_S, interval_s=3)
    seen_at = await aside(watchers.seen_at, kubectl)
    ended = {each.watcher for each in await aside(watchers.sightings, kubectl) if each.ended}
    for language in LANGUAGES:
        delays = [at - lost_at for name, at in seen_at.items() if name.startswith(language)]
        hit = sum(name.startswith(language) for name in ended)
        last_s = max(delays, default=0)
        experiment.verdict.record(
            Clause.WATCHES,
            f"{title}: {len(delays)} of {COUNT} {language} watchers saw the change, the last "
            f"after {last_s:.1f} s; {hit} had to watch again",
            holds=len(delays) == COUNT and last_s < SEEN_S,
        )


def _ended_by_proxies(experiment: Experiment) -> int:
    layout = experiment.layout
    logs = (layout.log(host, "proxy") for host in layout.of(Role.NODE))
    return sum(log.read_text(errors="replace").count(_ENDED) for log in logs)
